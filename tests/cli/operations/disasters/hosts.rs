//! Three hosts with one voter each, and the faults that their disks can suffer.
//!
//! A host is a directory under `hosts/`, which holds the voter's secret, log and data directory.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use futures::future::join_all;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use raft_once::admin::MemberRole;
use raft_once::{Network, Once, Ticket};

use crate::support::once::{Cluster, KillOnDrop, Lab, NAMES, signal, three_voters};
use crate::support::wait::until;

pub const ALL: [usize; 3] = [0, 1, 2];

/// How long a leader without followers gets to append writes to its log.
const APPEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The name of the data directory on each host.
pub const DATA_DIR: &str = "voter";

pub struct Hosts {
    // Before the lab, so that the voters stop before their directories are removed.
    processes: [Option<KillOnDrop>; 3],
    pub lab: Lab,
    /// Each voter as `--voters` names it.
    pub voters: [String; 3],
    /// The value of `--empty-disk` for the voters that start from now on.
    pub empty_disk: &'static str,
    /// The library that is preloaded into the voters that start from now on.
    pub preload: Option<PathBuf>,
    /// Each cell and value that a cluster has acknowledged. All values differ.
    pub acknowledged: Vec<(String, String)>,
    /// The operator's commands with their output, which are printed if the test fails.
    pub transcript: Vec<String>,
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.transcript.join("\n"));
            for at in ALL {
                println!("log of voter {}:\n{}", NAMES[at], self.log(at));
            }
        }
    }
}

impl Hosts {
    /// Creates the hosts, a secret and an admin ticket, but starts no voter.
    pub fn new() -> Self {
        let mut hosts = Self {
            processes: Default::default(),
            lab: Lab::new(),
            voters: three_voters(),
            empty_disk: "bootstrap",
            preload: None,
            acknowledged: Vec::new(),
            transcript: Vec::new(),
        };

        hosts.lab.once("secret --out secret").expect(0);
        for at in ALL {
            fs::create_dir_all(hosts.path(at, "")).unwrap();
            fs::copy(hosts.lab.path("secret"), hosts.path(at, "secret")).unwrap();
        }

        hosts.use_ticket_for(&hosts.voters.join(","));
        hosts
    }

    /// Starts a cluster, and writes a first value.
    pub fn running() -> Self {
        let mut hosts = Self::new();
        ALL.into_iter().for_each(|at| hosts.start(at));

        hosts.write(1);
        hosts.wait_until_healthy();
        hosts
    }

    /// Makes later commands use an admin ticket that names these voters.
    pub fn use_ticket_for(&mut self, list: &str) {
        let line = format!("ticket --may admin --voters {list} --secret-file secret");
        let ticket = self.lab.once(&line).expect(0);

        self.lab.write_private("ticket", &ticket);
        self.lab.ticket = Some(self.lab.path("ticket"));
    }

    pub fn path(&self, at: usize, name: &str) -> PathBuf {
        self.lab.path("hosts").join(NAMES[at]).join(name)
    }

    /// Returns what a voter has logged in all its runs.
    pub fn log(&self, at: usize) -> String {
        fs::read_to_string(self.path(at, "log")).unwrap_or_default()
    }

    pub fn start(&mut self, at: usize) {
        self.start_with_list(at, &self.voters.join(","));
    }

    pub fn start_with_list(&mut self, at: usize, list: &str) {
        assert!(!self.is_running(at), "voter {at} is started twice");

        let name = NAMES[at];
        let args = format!(
            "serve --voter {name} --voters {list} --secret-file secret --data-dir {DATA_DIR}"
        );
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path(at, "log"));

        let mut command = self.lab.command(env!("CARGO_BIN_EXE_once"));
        command
            .args(args.split(' '))
            .current_dir(self.path(at, ""))
            .env_remove("ONCE_TICKET_FILE")
            .env("ONCE_EMPTY_DISK", self.empty_disk)
            .envs(self.preload.iter().map(|library| ("LD_PRELOAD", library)))
            .stdout(Stdio::null())
            .stderr(log.unwrap());
        self.processes[at] = Some(KillOnDrop(command.spawn().unwrap()));
    }

    pub fn is_running(&mut self, at: usize) -> bool {
        let process = self.processes[at].as_mut();
        process.is_some_and(|process| process.try_wait().unwrap().is_none())
    }

    /// Stops a voter gracefully, unless it has exited by itself.
    pub fn stop(&mut self, at: usize) {
        if self.is_running(at) {
            self.signal(at, Signal::SIGTERM);
            until("a voter exits", || !self.is_running(at));
        }
    }

    /// Stalls the log of a voter that has `stall_fsync.c` preloaded, until the file is removed.
    pub fn stall(&self, at: usize) -> PathBuf {
        let pid = self.processes[at].as_ref().unwrap().id();
        let marker = self.path(at, &format!("stall-{pid}"));
        fs::write(&marker, "").unwrap();
        marker
    }

    pub fn kill(&mut self, at: usize) {
        self.processes[at] = None;
    }

    pub fn signal(&self, at: usize, sent: Signal) -> Pid {
        let process = self.processes[at].as_ref().unwrap();
        signal(process, sent);
        Pid::from_raw(process.id() as i32)
    }

    pub fn wait_until_healthy(&self) {
        until("all voters are up", || {
            self.lab.once("status").code == Some(0)
        });
    }

    /// Writes to `count` new cells.
    pub fn write(&mut self, count: usize) {
        for _ in 0..count {
            self.write_cell(&format!("cell-{}", self.acknowledged.len()));
        }
    }

    /// Writes a new value to a cell that the cluster takes for empty.
    pub fn write_cell(&mut self, cell: &str) {
        let value = format!("value-{:04}", self.acknowledged.len());

        // A retry exits with 1 if an earlier try has won, so read the result.
        until(format!("{cell} is decided"), || {
            self.lab.once(&format!("cell {cell} {value}")).code == Some(0)
                || self.lab.once(&format!("cell {cell}")).out.trim() == value
        });
        self.acknowledged.push((cell.into(), value));
    }

    /// Kills all voters, so that only the leader's log has `count` new cells, none of which was
    /// acknowledged. Returns that leader.
    pub fn kill_all_during_writes(&mut self, count: usize) -> usize {
        // A leader that notices the loss of its followers in time refuses the writes.
        until("a leader has appended writes without a quorum", || {
            let leader = self.write_without_followers(count);

            let name = NAMES[leader];
            let list = format!("inspect --entries hosts/{name}/{DATA_DIR}");
            let entries = self.lab.once(&list).expect(0);
            if entries.matches("in doubt").count() == count {
                return Some(leader);
            }

            // Without the leader's log, its writes cannot be committed later.
            self.lose_disk(leader);
            ALL.into_iter().for_each(|at| self.start(at));
            let replace = format!("members replace {name}");
            until(&replace, || self.lab.once(&replace).code == Some(0));
            self.wait_until_healthy();
            None
        })
    }

    /// Kills the followers, sends writes to the leader, and kills it too. Returns that leader.
    #[tokio::main(flavor = "current_thread")]
    async fn write_without_followers(&mut self, count: usize) -> usize {
        let ticket = fs::read_to_string(self.lab.path("ticket")).unwrap();
        let network = Network::join(ticket.parse::<Ticket>().unwrap());
        let network = network.await.unwrap();
        assert!(network.ready().await);

        let members = network.members().await.unwrap();
        let leader = members
            .iter()
            .find(|member| member.role == MemberRole::Leader)
            .unwrap();
        let leader = Cluster::at(&leader.name);
        let followers = ALL.into_iter().filter(|at| *at != leader);
        followers.for_each(|at| self.kill(at));

        let write = async |number| {
            let cell = Once::<String>::writer(&network, format!("unacknowledged-{number}"));
            assert!(cell.write("in doubt".to_string()).await.is_err());
        };
        let _ = tokio::time::timeout(APPEND_TIMEOUT, join_all((0..count).map(write))).await;

        self.kill(leader);
        leader
    }

    /// Takes snapshots of these voters' disks, while all of them are frozen.
    pub fn snapshot(&self, group: &[usize]) {
        for &at in group {
            let pid = self.signal(at, Signal::SIGSTOP);
            waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
        }

        for &at in group {
            let name = NAMES[at];
            let copy = format!("cp -a hosts/{name}/{DATA_DIR} snapshot-{name}");
            self.lab.script(&copy).expect(0);
        }

        for &at in group {
            self.signal(at, Signal::SIGCONT);
        }
    }

    pub fn lose_disk(&mut self, at: usize) {
        self.kill(at);
        fs::remove_dir_all(self.path(at, DATA_DIR)).unwrap();
    }

    /// Loses a voter's disk, and puts its snapshot in its place.
    pub fn restore_snapshot(&mut self, at: usize) {
        self.lose_disk(at);

        let snapshot = self.lab.path(&format!("snapshot-{}", NAMES[at]));
        fs::rename(snapshot, self.path(at, DATA_DIR)).unwrap();
    }

    /// Kills a voter, and inverts the last byte that it has written to its log.
    pub fn corrupt_last_record(&mut self, at: usize) {
        self.kill(at);

        let segment = self.path(at, DATA_DIR).join("log/00000001");
        let bytes = fs::read(&segment).unwrap();
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        let file = OpenOptions::new().write(true).open(segment).unwrap();
        file.write_all_at(&[!bytes[last]], last as u64).unwrap();
    }

    /// Returns the acknowledged values that any host's disk has. It searches the raw files, so that
    /// the result does not depend on the code under test.
    pub fn values_on_disk(&self) -> Vec<(String, String)> {
        // Ignore the exit code, because a running voter may rename a file during the search.
        let search = "LC_ALL=C grep -rahoE 'value-[0-9]{4}' hosts";
        let found = self.lab.script(search).out;

        let acknowledged = self.acknowledged.iter().cloned();
        acknowledged
            .filter(|(_, value)| found.contains(value))
            .collect()
    }
}
