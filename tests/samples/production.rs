//! What every service example must survive when it is deployed unchanged. The file of each example
//! has a test for each of these scenarios.

use std::error::Error;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;
use std::{fs, thread};

use raft_once::Secret;
use rustix::process::{Signal, kill_process};
use tempfile::TempDir;

use super::replica;
use super::web::{Server, response, send};
use crate::support::wait::until;

/// The voters of `examples/deploy/service.yaml`.
const NAMES: [&str; 3] = ["orders-0", "orders-1", "orders-2"];

const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

pub struct Example {
    pub main: fn() -> Result<(), Box<dyn Error + Send + Sync>>,
    /// Returns a typical HTTP request, with this idempotency key if it needs one.
    pub request: fn(&str) -> String,
}

struct Deployment {
    dir: TempDir,
    voters: String,
}

impl Deployment {
    /// Starts the voters, and waits until they are ready.
    fn start<const N: usize>(example: &Example) -> (Self, [Server; N]) {
        let deployment = Self {
            dir: replica::temp_dir(),
            voters: replica::voters(&NAMES[..N]),
        };
        let servers = std::array::from_fn(|index| deployment.start_replica(index));

        for server in &servers {
            server.until_ready();
            until("the replica serves", || {
                example.call(&server.addr, "first").0 < 300
            });
        }
        (deployment, servers)
    }

    fn start_replica(&self, index: usize) -> Server {
        Server::start(NAMES[index], &self.voters, self.dir.path())
    }
}

impl Example {
    fn call(&self, addr: &str, key: &str) -> (u16, String) {
        response(send(addr, &(self.request)(key)))
    }

    /// Sends requests to each of `addrs` in turn, until the sender of `stop` is dropped.
    fn load(&self, addrs: &[String], stop: &Receiver<()>) {
        while stop.recv_timeout(REQUEST_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            for addr in addrs {
                let key = rand::random::<u64>().to_string();
                let (status, body) = self.call(addr, &key);
                assert!(status < 300, "{status} from {addr}: {body}");
            }
        }
    }

    /// As with a load balancer, a replica gets no requests from before its stop until it is ready.
    pub fn rolling_restart(&self) {
        if replica::is_child() {
            return (self.main)().unwrap();
        }
        let (deployment, mut servers) = Deployment::start::<3>(self);

        let signals = [Signal::TERM, Signal::INT, Signal::TERM];
        for (index, signal) in signals.into_iter().enumerate() {
            let others = [1, 2].map(|offset| servers[(index + offset) % 3].addr.clone());
            let server = &mut servers[index];

            thread::scope(|scope| {
                let (_loading, stop) = channel();
                scope.spawn(move || self.load(&others, &stop));

                server.signal(signal);
                server.expect_clean_exit();

                *server = deployment.start_replica(index);
                assert_eq!(server.get("/livez").0, 200);
                server.until_ready();
            });
        }
    }

    /// A limit on the size of files stands in for the full disk, because it needs no root.
    #[cfg(target_os = "linux")]
    pub fn full_disk(&self) {
        use std::io::Write;
        use std::net::TcpStream;

        use rustix::process::{Resource, Rlimit, prlimit};

        if replica::is_child() {
            catch_file_size_signal();
            return (self.main)().unwrap();
        }
        let (deployment, [mut server]) = Deployment::start(self);

        let limit = Rlimit {
            current: Some(0),
            maximum: Some(0),
        };
        prlimit(Some(server.pid()), Resource::Fsize, limit).unwrap();

        // A replica that writes in the background may have exited already.
        let _client = TcpStream::connect(&server.addr).and_then(|mut client| {
            client.write_all((self.request)("full").as_bytes())?;
            Ok(client)
        });

        assert!(!server.wait_for_exit().success());
        let cause = server.replica.wait_for_line("this node is stopping");
        assert!(cause.contains("File too large"), "{cause}");

        let server = deployment.start_replica(0);
        server.until_ready();
        assert!(self.call(&server.addr, "freed").0 < 300);
    }

    pub fn emptied_directory(&self) {
        if replica::is_child() {
            return (self.main)().unwrap();
        }
        let (deployment, [_first, _second, third]) = Deployment::start(self);

        drop(third);
        fs::remove_dir_all(deployment.dir.path().join(NAMES[2])).unwrap();
        let third = deployment.start_replica(2);
        expect_cause(&third, "once members replace orders-2");

        deployment.follow_manual("members replace");
        third.until_ready();

        let status = deployment.follow_manual("in_pod once status\n");
        assert!(status.contains(NAMES[2]), "{status}");
    }

    pub fn wrong_secret(&self) {
        if replica::is_child() {
            return (self.main)().unwrap();
        }
        let (deployment, [_first, _second, third]) = Deployment::start(self);

        drop(third);
        let secret = deployment.dir.path().join("secret");
        fs::write(secret, Secret::generate().to_hex()).unwrap();

        expect_cause(&deployment.start_replica(2), "the same secret");
    }

    /// The node logs its stop, so a log that blocks would keep it from exiting.
    pub fn stalled_log(&self) {
        if replica::is_child() {
            thread::spawn(stall_log_on_request);
            (self.main)().unwrap();
            // The test harness would print its result.
            std::process::exit(0);
        }
        let (deployment, [mut server]) = Deployment::start(self);

        let dir = deployment.dir.path();
        fs::write(dir.join("stall"), "").unwrap();
        until("the log is stalled", || dir.join("stalled").exists());

        assert!(self.call(&server.addr, "unlogged").0 < 300);
        kill_process(server.pid(), Signal::TERM).unwrap();
        server.expect_clean_exit();
    }
}

impl Deployment {
    /// Runs the block of "Operating a service" that contains `part`, and returns its output. A stub
    /// of `kubectl exec` runs the commands here, with the environment of a replica.
    fn follow_manual(&self, part: &str) -> String {
        let page = include_str!("../../docs/deploy.md");
        let (_, section) = page.split_once("## Operating a service").unwrap();
        let block = |part: &str| {
            let blocks = section.split("```sh\n").skip(1);
            let mut blocks = blocks.filter_map(|rest| rest.split("```").next());
            blocks.find(|block| block.contains(part)).expect(part)
        };

        let programs = PathBuf::from(env!("CARGO_BIN_EXE_once")).with_file_name("");
        let script = format!(
            "PATH='{}':$PATH\nkubectl() {{ shift 3; \"$@\"; }}\n{}{}",
            programs.display(),
            block("in_pod() {"),
            block(part),
        );

        let mut shell = std::process::Command::new("sh");
        shell
            .args(["-ec", &script])
            .current_dir(self.dir.path())
            .env("HOME", self.dir.path())
            .env("RAFT_ONCE_VOTERS", &self.voters)
            .env("RAFT_ONCE_SECRET_FILE", "secret");
        crate::support::output::Finished::run(&mut shell).expect(0)
    }
}

/// Expects a replica that stays alive but unready, and gives `cause` in its log and at `/readyz`.
fn expect_cause(server: &Server, cause: &str) {
    server.replica.wait_for_line(cause);
    until("the readiness check gives the cause", || {
        let (status, body) = server.get("/readyz");
        assert_eq!(status, 503);
        body.contains(cause)
    });

    assert_eq!(server.get("/livez").0, 200);
}

/// Makes a write beyond the limit on file sizes fail instead of killing this process. tokio never
/// removes a signal handler.
#[cfg(target_os = "linux")]
fn catch_file_size_signal() {
    use tokio::signal::unix::{SignalKind, signal};

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _context = runtime.enter();
    drop(signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).unwrap());
}

/// Blocks every write to standard output, as a log collector that has stopped reading does, once
/// the test has created the file `stall`.
fn stall_log_on_request() {
    let data_dir = PathBuf::from(std::env::var("RAFT_ONCE_DATA_DIR").unwrap());
    let stall = data_dir.with_file_name("stall");
    until("the test stalls the log", || stall.exists());

    std::mem::forget(std::io::stdout().lock());
    fs::write(data_dir.with_file_name("stalled"), "").unwrap();
}
