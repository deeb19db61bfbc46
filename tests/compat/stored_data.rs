//! The current build opens everything that earlier releases stored: see `tests/released/README.md`.
//!
//! The gate opens the data of the last release of each feature level, and the long tier the rest.

#[allow(clippy::match_bool, reason = "it is as it was when it made the stores")]
#[path = "../released/store/main.rs"]
mod store;

use std::fs;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::support::once::Build;
use crate::support::ports::free_addr;
use crate::support::wait::finish;
use crate::support::webhook::{RATE_LIMITED, Webhook};
use raft_once::{Network, Once, Ticket};
use serde_json::{Map, Value, json};
use store::lab::{Lab, NAMES, until};
use store::{conversion, level_2, level_3, look, reservations, stops, values};
use tempfile::TempDir;

const ONCE: &str = env!("CARGO_BIN_EXE_once");

/// A task that expired a minute after the release was recorded.
const EXPIRED: &str = "forgotten";

/// Task fields that are not stored: only the Raft leader of that time knew the process, and the
/// conditions are derived from the state.
const NOT_STORED: [&str; 3] = ["pid", "command", "conditions"];

/// Returns whether a later release has the same feature level.
fn is_superseded(release: Build) -> bool {
    let mut later = Build::releases()
        .skip_while(|other| *other != release)
        .skip(1);
    later.any(|other| other.level() == release.level())
}

/// Returns the directories of the releases that `is_wanted` selects.
fn directories(is_wanted: impl Fn(Build) -> bool) -> Vec<PathBuf> {
    let wanted = Build::releases().filter(|release| is_wanted(*release));
    let directories: Vec<_> = wanted.map(Build::recording).collect();
    assert!(!directories.is_empty());
    directories
}

/// Returns the directory of the last release of each feature level.
fn last_of_each_level() -> Vec<PathBuf> {
    directories(|release| !is_superseded(release))
}

/// What a release has stored, in a directory of our own.
struct Stored {
    lab: Lab,
    /// That release's output for this data.
    then: Map<String, Value>,
    _dir: TempDir,
}

impl Stored {
    fn unpack(release: &Path, name: &str) -> Self {
        println!("{name} of {}", release.display());
        let dir = tempfile::tempdir().expect("a temporary directory");
        let lab = Lab::new(dir.path(), &[]);
        lab.unpack(&release.join(format!("{name}.tar.gz")));
        // Each user has a directory for outcomes, and root has made these.
        let ours = format!("state/undelivered-{}", nix::unistd::geteuid());
        let _ = fs::rename(lab.path("state/undelivered-0"), lab.path(&ours));
        let then = fs::read(release.join(format!("{name}.json"))).expect("a file");
        Self {
            lab,
            then: serde_json::from_slice(&then).expect("JSON"),
            _dir: dir,
        }
    }

    fn once(&self, line: &str, code: i32) -> String {
        self.lab.once(ONCE, line).expect(code)
    }

    /// Expects no particular proposer of the one cell that a voter has written.
    fn ignore_proposing_voter(&mut self) {
        let cells = self.then["cells --json"].as_array_mut();
        for cell in cells.expect("a list") {
            if cell["id"] == "by-http" {
                cell.as_object_mut().expect("a cell").remove("by");
            }
        }
    }

    /// Compares what `once` prints with what the release printed.
    fn check_output(&self) {
        until_no_difference(|| {
            let now = look(&self.lab, Path::new(ONCE));
            let mut then = self.then.clone();
            then.retain(|line, _| now.contains_key(line));
            difference("", &then.into(), &now.into())
        });
        if let Some(then) = self.then.get(level_2::KEY) {
            let now = level_2::read(&self.lab, Path::new(ONCE));
            // Release 0.1.1 printed the webhook's URL, which is a credential.
            let then = then
                .to_string()
                .replace("example.com/alert", "example.com/***");
            let then = serde_json::from_str(&then).expect("JSON");
            assert_eq!(difference("", &then, &now), None);
        }
        if let Some(then) = self.then.get(level_3::KEY) {
            let read = || level_3::read(&self.lab, Path::new(ONCE));
            until_no_difference(|| difference("", then, &read()));
        }
        if let Some(then) = self.then.get(stops::KEY) {
            let now = stops::read(&self.lab, Path::new(ONCE));
            assert_eq!(difference("", then, &now), None);
        }
    }

    async fn join(&self) -> Network {
        let ticket = self.lab.lines("ticket")[0].parse::<Ticket>();
        let network = Network::join(ticket.expect("a ticket")).await;
        network.expect("a node")
    }

    #[tokio::main]
    async fn check_converted_entries(&self) {
        let network = self.join().await;
        assert_eq!(conversion::read(&network).await, self.then[conversion::KEY]);
        network.shutdown().await;
    }

    #[tokio::main]
    async fn check_reservations(&self, tokens: &Value, started_at: Instant) {
        let network = self.join().await;
        reservations::check(&self.lab, &network, tokens, started_at).await;
        network.shutdown().await;
    }

    /// The node that held a reservation is dead, so another gets the cell.
    #[tokio::main]
    async fn take_over_reservation(&self, token: &Value) {
        let network = self.join().await;
        let reservation = finish("the takeover", reservations::hold_in_library(&network)).await;
        assert!(reservation.token().as_u64() > token.as_u64().expect("a token"));
        assert_eq!(reservation.commit(7).await.expect("a commit"), 7);
        network.shutdown().await;
    }

    /// Reads the stored values through the library, and writes a new one.
    #[tokio::main]
    async fn check_values(&self, new: &str) {
        let network = self.join().await;
        let now = values::read(&network).await;
        assert_eq!(difference("", &self.then["values"], &now), None);
        if let Some(then) = self.then.get(level_2::MAPS_KEY) {
            assert_eq!(*then, level_2::read_maps(&network).await);
        }
        if let Some(then) = self.then.get(level_3::VALUES_KEY) {
            assert_eq!(*then, level_3::read_values(&network).await);
            assert!(level_3::has_overdue_entry_expired(&network).await);
        }
        let count = self.then["acknowledged"].as_u64().expect("a number");
        let numbers = values::read_numbered(&network, count).await;
        assert_eq!(numbers, (0..count).map(Some).collect::<Vec<_>>());
        let cell = Once::<String>::writer(&network, new);
        cell.write(new.into()).await.expect("a write");
        network.shutdown().await;
    }

    fn serve(&mut self) {
        for at in 0..self.lab.voters.len() {
            self.lab.serve(at, ONCE, store::SERVE);
        }
        self.lab.answers(ONCE);
    }

    /// All of a cluster is read, changed, and read again after a restart.
    fn check_cluster(&mut self) {
        let started_at = Instant::now();
        self.serve();
        if let Some(tokens) = self.then.get(reservations::KEY) {
            self.check_reservations(tokens, started_at);
        }
        self.check_output();
        self.check_values("new");

        // The first command has delivered what the release could not.
        self.once("wait late", 6);
        self.once("run succeeded -- exit 9", 0);
        self.once("run forgotten -- exit 9", 9);
        self.once("lock held --no-wait -- exit 9", 75);
        let token = self.once("lock free -- echo $ONCE_VERSION", 0);
        let token: u64 = token.trim().parse().expect("a token");
        assert!(Value::from(token).as_u64() > self.then["token"].as_u64());
        self.once("-n work jobs run-now often", 0);
        let history = "-n work jobs history often --json --limit 100";
        until("the job has run again", || {
            let runs = self.lab.json(ONCE, history);
            let (runs, then) = (runs[0].as_array()?, self.then[history][0].as_array()?);
            (runs.len() == then.len() + 1 && runs[0]["status"] == "SUCCESS").then_some(())
        });
        self.finish_claimed();
        if let Some(token) = self.then.get(reservations::LIBRARY_KEY) {
            self.take_over_reservation(token);
        }
        if self.then.contains_key(stops::KEY) {
            stops::check_completion(&self.lab, Path::new(ONCE));
        }

        (0..self.lab.voters.len()).for_each(|at| self.lab.stop(at));
        self.serve();
        self.check_values("newer");
        self.once("run forgotten -- exit 8", 9);
        self.once("run claimed -- exit 8", 0);
    }

    /// A script claimed it, and ends it only now.
    fn finish_claimed(&self) {
        let claim = self.lab.lines("claim")[0].clone();
        self.once(&format!("finish claimed --claim {claim}"), 0);
        self.once("check claimed", 0);
    }
}

/// Repeats the comparison of an output that says that a job has no worker. That note is absent
/// after every election, while the new Raft leader gives each worker time to send a heartbeat.
fn until_no_difference(compare: impl Fn() -> Option<String>) {
    let mut last = None;
    until("the output matches the release's", || {
        let found = compare();
        if found != last {
            println!("{found:?}");
        }
        last = found;
        last.is_none().then_some(())
    });
}

/// Describes the first value of `then` that `now` lacks or changes. Additions are allowed.
fn difference(path: &str, then: &Value, now: &Value) -> Option<String> {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => then
            .iter()
            .filter(|(name, _)| !(path.ends_with(".status") && NOT_STORED.contains(&name.as_str())))
            .find_map(|(name, then)| {
                let now = now.get(name).unwrap_or(&Value::Null);
                difference(&format!("{path}.{name}"), then, now)
            }),
        (Value::Array(then), Value::Array(now)) => {
            let is_there = |one: &&Value| {
                now.iter()
                    .any(|other| difference(path, one, other).is_none())
            };
            let mut then = then.iter().filter(|one| one["metadata"]["name"] != EXPIRED);
            let lost = then.find(|one| !is_there(one));
            lost.map(|lost| format!("{path}: there is no {lost} in {now:?}"))
        }
        _ => (then != now).then(|| format!("{path}: {then} is {now}")),
    }
}

#[apply(test_case!)]
fn local_tasks_of_a_release_stay_usable() {
    check_local_tasks(last_of_each_level());
}

fn check_local_tasks(releases: Vec<PathBuf>) {
    for release in releases {
        let stored = Stored::unpack(&release, "machine");
        stored.check_output();
        stored.finish_claimed();
        stored.once("run succeeded -- exit 9", 0);
        stored.once("run failed -- exit 9", 3);
        stored.once("run abandoned -- exit 9", 79);
        stored.once("run forgotten -- exit 9", 9);
        stored.once("reset failed", 0);
        stored.once("run failed -- true", 0);
        stored.once("lock deploy -- exit 9", 9);
    }
}

#[apply(test_case!)]
fn voter_and_tickets_of_a_release_stay_usable() {
    check_voter_and_tickets(last_of_each_level());
}

fn check_voter_and_tickets(releases: Vec<PathBuf>) {
    // The tickets contain the voter's address, so only one test at a time can use it.
    let alone = || UdpSocket::bind("127.84.0.1:15001").ok();
    let _alone = until("no other test uses the address", alone);
    for release in releases {
        let mut stored = Stored::unpack(&release, "one");
        let voters = stored.then["voters"].as_array().expect("a list");
        let voters = voters.iter().filter_map(Value::as_str);
        stored.lab.voters = voters.map(String::from).collect();
        stored.check_cluster();
        let shop = "--ticket-file shop.ticket -n shop";
        stored.once(&format!("{shop} run of-shop -- exit 9"), 0);
        stored.once(&format!("{shop} run new -- exit 9"), 9);
    }
}

#[apply(test_case!)]
fn three_voters_of_a_release_restart_at_new_addresses() {
    check_three_voters(last_of_each_level());
}

fn check_three_voters(releases: Vec<PathBuf>) {
    for release in releases {
        let mut stored = Stored::unpack(&release, "three");
        stored.lab.voters = NAMES.map(|name| format!("{name}={}", free_addr())).into();
        stored
            .lab
            .make_ticket(ONCE, "ticket", "--may admin --name operator");
        // `once cells` names a voter only if it has connected to it, and shows its ID otherwise.
        stored.ignore_proposing_voter();
        stored.check_cluster();
    }
}

#[apply(test_case!)]
fn backup_of_a_release_is_restored() {
    check_backup(last_of_each_level());
}

fn check_backup(releases: Vec<PathBuf>) {
    for release in releases {
        let mut stored = Stored::unpack(&release, "one");
        fs::remove_dir_all(stored.lab.path("data-a")).expect("our directory");
        let backup = release.join("backup");
        stored.once(
            &format!("restore {} --data-dir data-a", backup.display()),
            0,
        );
        stored.lab.voters = vec![format!("a={}", free_addr())];
        stored
            .lab
            .make_ticket(ONCE, "ticket", "--may admin --name operator");
        stored.serve();
        // Jobs and leases have changed.
        let of_cells = |line: &str| line.contains("list -o") || line.contains("cells");
        stored.then.retain(|line, _| of_cells(line));
        // The restored cluster has new voters, so it shows the old one by its ID instead of `a`.
        stored.ignore_proposing_voter();
        stored.check_output();
    }
}

#[apply(test_case!)]
fn interrupted_state_conversion_loses_nothing() {
    check_conversion(last_of_each_level());
}

fn check_conversion(mut releases: Vec<PathBuf>) {
    releases.retain(|release| release.join("conversion.json").exists());
    assert!(!releases.is_empty());
    for release in releases {
        let mut stored = Stored::unpack(&release, "conversion");
        stored.lab.voters = vec![format!("a={}", free_addr())];
        stored
            .lab
            .make_ticket(ONCE, "ticket", "--may admin --name operator");
        for _restart in 0..2 {
            stored.serve();
            stored.check_converted_entries();
            stored.lab.kill(0);
        }
    }
}

#[apply(test_case!)]
fn data_of_older_releases_of_a_level_stays_usable() {
    for check in [
        check_local_tasks,
        check_voter_and_tickets,
        check_three_voters,
        check_backup,
        check_conversion,
    ] {
        check(directories(is_superseded));
    }
}

/// The stored cluster has feature level 2 until it is finalized, and so no queue.
#[apply(test_case!)]
fn notifications_are_retried_before_and_after_the_upgrade_is_finalized() {
    let release = Build::Release("0.1.1").recording();
    let mut stored = Stored::unpack(&release, "three");
    stored.lab.voters = NAMES.map(|name| format!("{name}={}", free_addr())).into();
    stored
        .lab
        .make_ticket(ONCE, "ticket", "--may admin --name operator");
    let serve = "--jobs alerts --allow-commands --allow-local-calls --job-secrets .";
    (0..3).for_each(|at| stored.lab.serve(at, ONCE, serve));
    stored.lab.answers(ONCE);
    assert_eq!(stored.lab.json(ONCE, "upgrade --json")[0]["level"], 2);
    let apply = |name: &str, api: Value, code| {
        let script = format!("mkdir {name}.ran && sleep 3");
        let job = json!({"schedule": "* * * * * *", "isRecurring": true, "overlap": "skip",
            "type": "AT_MOST_ONCE", "command": ["sh", "-c", script], "onFailure": {"api": api}});
        stored.lab.write(&format!("{name}.json"), &job.to_string());
        stored.once(&format!("-n alerts jobs apply -f {name}.json"), code);
    };
    let until_failure_is_delivered = |webhook: &Webhook| {
        until("the refused notification and the failure arrive", || {
            let received = webhook.received();
            let (refused, accepted) = received.split_first()?;
            let is_retried = accepted.iter().any(|one| one.key == refused.key);
            let has_failed = accepted.iter().any(|one| one.body["status"] == "FAILED");
            (is_retried && has_failed).then_some(())
        });
    };
    let [direct, queued] = [(); 2].map(|()| Webhook::scripted(&[RATE_LIMITED]));
    stored.lab.write("webhook", &queued.url());
    apply("direct", direct.url().into(), 0);
    until_failure_is_delivered(&direct);
    apply("queued", json!({"file": "webhook"}), 64);

    stored.once("upgrade --finalize", 0);
    apply("queued", json!({"file": "webhook"}), 0);
    until_failure_is_delivered(&queued);
}
