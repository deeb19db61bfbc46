//! The current build opens everything that earlier releases stored: see `tests/released/README.md`.
//!
//! Each release has its own tests, so that they run in parallel. Only the last test in this file
//! runs a program of a release.

#[allow(clippy::match_bool, reason = "it is as it was when it made the stores")]
#[path = "../released/store/main.rs"]
mod store;

use std::fs;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::same_rows::{Voters, assert_same_rows};
use crate::support::once::Build;
use crate::support::ports::free_addr;
use crate::support::releases::{Release, recording};
use crate::support::wait::{HANG_TIMEOUT, Polling, finish};
use crate::support::webhook::{RATE_LIMITED, Webhook};
use raft_once::{Network, Once, OnceConfig, Ticket};
use serde_json::{Map, Value, json};
use store::lab::{Lab, NAMES, ended, until};
use store::{conversion, level_2, level_3, level_4, look, reservations, stops, values};
use tempfile::TempDir;

const ONCE: &str = env!("CARGO_BIN_EXE_once");

/// A task that expired a minute after the release was recorded.
const EXPIRED: &str = "forgotten";

/// Task fields that are not stored: only the Raft leader of that time knew the process, and the
/// conditions are derived from the state.
const NOT_STORED: [&str; 3] = ["pid", "command", "conditions"];

/// A comparison runs many commands, and without pauses would take the CPU from the other tests.
const COMPARISONS: Polling = Polling {
    interval: Duration::from_secs(2),
    timeout: HANG_TIMEOUT,
};

/// The feature level to which a Raft leader raises every cluster by itself.
const FLOOR: u64 = 4;

/// The releases whose data has no queue of notifications.
const BELOW_LEVEL_3: [&str; 2] = ["0.1.0", "0.1.1"];

/// What a release has stored, in a directory of our own.
struct Stored {
    lab: Lab,
    /// That release's output for this data.
    then: Map<String, Value>,
    _dir: TempDir,
}

impl Stored {
    fn unpack(version: &str, name: &str) -> Self {
        println!("{name} of {version}");
        let release = recording(version);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let lab = Lab::new(dir.path(), &[]);
        lab.unpack(&release.join(format!("{name}.tar.gz")));
        // Each user has a directory for outcomes, and root has made these.
        let ours = format!("state/undelivered-{}", nix::unistd::geteuid());
        let _ = fs::rename(lab.path("state/undelivered-0"), lab.path(&ours));
        let then = fs::read_to_string(release.join(format!("{name}.json"))).expect("a file");
        // Releases up to 0.2.0 listed the default content type among a job's headers.
        let then = then.replace(r#""Content-Type":"***","#, "");
        Self {
            lab,
            then: serde_json::from_str(&then).expect("JSON"),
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
        if let Some(then) = self.then.get(level_4::KEY) {
            assert_eq!(*then, level_4::read(&network).await);
        }
        let count = self.then["acknowledged"].as_u64().expect("a number");
        let numbers = values::read_numbered(&network, count).await;
        assert_eq!(numbers, (0..count).map(Some).collect::<Vec<_>>());
        let cell = Once::<String>::writer(&network, new);
        cell.write(new.into()).await.expect("a write");
        network.shutdown().await;
    }

    /// A Raft leader of the latest release cannot check a type until its cluster is finalized.
    #[tokio::main]
    async fn check_refusal_of_own_type(&self) {
        let network = self.join().await;
        let config = OnceConfig::new().type_name("own::Count");
        let cell = Once::<u32>::writer_with_config(&network, "own", config);

        let refusal = cell.claim(7).await.expect_err("a refusal").to_string();
        assert!(refusal.contains("never finalized"), "{refusal}");
        network.shutdown().await;
    }

    /// Gives `count` voters free addresses, and the operator a ticket that names those.
    fn move_voters(&mut self, count: usize) {
        let names = NAMES[..count].iter();
        self.lab.voters = names
            .map(|name| format!("{name}={}", free_addr()))
            .collect();
        let scope = "--may admin --name operator";
        self.lab.make_ticket(ONCE, "ticket", scope);
    }

    fn serve(&mut self) {
        self.serve_with(store::SERVE);
    }

    /// Starts the voters, and waits until the cluster has reached the floor without an operator.
    fn serve_with(&mut self, arguments: &str) {
        for at in 0..self.lab.voters.len() {
            self.lab.serve(at, ONCE, arguments);
        }
        self.lab.answers(ONCE);

        until("the cluster is at the floor or above", || {
            (self.level() >= FLOOR).then_some(())
        });
    }

    fn level(&self) -> u64 {
        until("the cluster reports its feature level", || {
            let status = self.lab.once(ONCE, "upgrade --json");
            serde_json::from_str::<Value>(&status.out).ok()?["level"].as_u64()
        })
    }

    /// Restarts three voters with another build, one at a time.
    fn roll_to(&mut self, build: Build) {
        for at in 0..3 {
            self.lab.stop(at);
            self.lab.serve(at, build.once(), store::SERVE);
            until("all voters are up", || {
                (self.lab.once(ONCE, "status").code == Some(0)).then_some(())
            });
        }
    }

    /// Changes the TTL of a stored task, which needs feature level 3. The TTL counts from the
    /// recording, so it must outlast every build that will open the data.
    fn change_ttl(&self) {
        let manifest = "{apiVersion: konductor.io/v1, kind: Once, \
                        metadata: {name: kept}, spec: {ttl: 470000h}}";
        self.lab.write("ttl.yaml", manifest);
        self.once("apply -f ttl.yaml", 0);

        let task = &self.lab.json(ONCE, "get kept -o json")[0];
        assert_eq!(task["spec"]["ttl"], "470000h");
        assert_eq!(task["status"]["state"], "succeeded");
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
        self.change_ttl();
        level_2::http(&self.lab, "PUT /api/expiring-maps/new/k?ttl=1h", b"new");

        (0..self.lab.voters.len()).for_each(|at| self.lab.stop(at));
        self.serve();
        self.check_values("newer");
        self.once("run forgotten -- exit 8", 9);
        self.once("run claimed -- exit 8", 0);
        let entry = level_2::http(&self.lab, "GET /api/expiring-maps/new/k", b"");
        assert_eq!(entry, b"new");
    }

    /// A script claimed it, and ends it only now.
    fn finish_claimed(&self) {
        let claim = self.lab.lines("claim")[0].clone();
        self.once(&format!("finish claimed --claim {claim}"), 0);
        self.once("check claimed", 0);
    }
}

impl Voters for Stored {
    fn kill_and_back_up(&mut self) -> [PathBuf; 3] {
        (0..3).for_each(|at| self.lab.kill(at));
        NAMES.map(|name| {
            // With a ticket in its environment, the command would ask the cluster.
            let mut backup = self.lab.command(ONCE);
            backup.args(["backup", name, "--data-dir", &format!("data-{name}")]);
            ended(backup.spawn().expect("once starts")).expect(0);
            self.lab.path(name)
        })
    }

    fn restart(&mut self) {
        self.serve();
    }
}

/// Repeats the comparison of an output that says that a job has no worker. That note is absent
/// after every election, while the new Raft leader gives each worker time to send a heartbeat.
fn until_no_difference(compare: impl Fn() -> Option<String>) {
    let mut last = None;
    COMPARISONS.until("the output matches the release's", || {
        let found = compare();
        if found != last {
            println!("{found:?}");
        }
        last = found;
        last.is_none()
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

/// Defines a module of tests for each release, and lists the releases in `TESTED`. After `+`
/// comes the test of a recording that not every release has.
macro_rules! tests_of_releases {
    ($($module:ident: $version:literal $(+ $test:ident)?,)+) => {
        const TESTED: &[&str] = &[$($version),+];

        $(mod $module {
            #[apply(test_case!)]
            fn local_tasks_stay_usable() {
                super::check_local_tasks($version);
            }

            #[apply(test_case!)]
            fn sole_voter_stays_usable() {
                super::check_sole_voter($version);
            }

            #[apply(test_case!)]
            fn three_voters_stay_usable_and_agree_on_every_row() {
                super::check_three_voters($version);
            }

            #[apply(test_case!)]
            fn backup_is_restored() {
                super::check_backup($version);
            }

            $(#[apply(test_case!)]
            fn $test() {
                super::$test($version);
            })?
        })+
    };
}

tests_of_releases! {
    v0_1_0: "0.1.0",
    v0_1_1: "0.1.1",
    v0_1_2: "0.1.2" + interrupted_conversion_loses_nothing,
    v0_1_3: "0.1.3" + interrupted_conversion_loses_nothing,
    v0_1_4: "0.1.4" + interrupted_conversion_loses_nothing,
    v0_1_5: "0.1.5" + interrupted_conversion_loses_nothing,
    v0_1_6: "0.1.6" + interrupted_conversion_loses_nothing,
    v0_1_7: "0.1.7" + interrupted_conversion_loses_nothing,
    v0_1_8: "0.1.8" + interrupted_conversion_loses_nothing,
    v0_2_0: "0.2.0" + interrupted_conversion_loses_nothing,
}

#[apply(test_case!)]
fn every_release_is_tested() {
    let recorded: Vec<_> = Release::all().map(|release| release.version).collect();
    assert_eq!(TESTED, recorded, "add it to `tests_of_releases!`");
}

fn check_local_tasks(version: &str) {
    let stored = Stored::unpack(version, "machine");
    stored.check_output();

    stored.finish_claimed();
    stored.once("run succeeded -- exit 9", 0);
    stored.once("run failed -- exit 9", 3);
    stored.once("run abandoned -- exit 9", 79);
    stored.once("run forgotten -- exit 9", 9);
    stored.once("reset failed", 0);
    stored.once("run failed -- true", 0);
    stored.once("lock deploy -- exit 9", 9);
    stored.change_ttl();
}

fn check_sole_voter(version: &str) {
    let mut stored = Stored::unpack(version, "one");
    stored.move_voters(1);
    stored.check_cluster();
}

fn check_three_voters(version: &str) {
    let mut stored = Stored::unpack(version, "three");
    stored.move_voters(3);
    // `once cells` names a voter only if it has connected to it, and shows its ID otherwise.
    stored.ignore_proposing_voter();

    stored.check_cluster();
    assert_same_rows(&mut stored);
}

fn check_backup(version: &str) {
    let mut stored = Stored::unpack(version, "one");
    fs::remove_dir_all(stored.lab.path("data-a")).expect("our directory");
    let backup = recording(version).join("backup");
    let restore = format!("restore {} --data-dir data-a", backup.display());
    stored.once(&restore, 0);
    stored.move_voters(1);
    stored.serve();

    // Jobs and leases have changed.
    let of_cells = |line: &str| line.contains("list -o") || line.contains("cells");
    stored.then.retain(|line, _| of_cells(line));
    // The restored cluster has new voters, so it shows the old one by its ID instead of `a`.
    stored.ignore_proposing_voter();
    stored.check_output();
}

fn interrupted_conversion_loses_nothing(version: &str) {
    let mut stored = Stored::unpack(version, "conversion");
    stored.move_voters(1);
    for _restart in 0..2 {
        stored.serve();
        stored.check_converted_entries();
        stored.lab.kill(0);
    }
}

/// The recorded tickets of all releases name the same address, so the releases take turns.
#[apply(test_case!)]
fn tickets_of_every_release_stay_valid() {
    let alone = || UdpSocket::bind("127.84.0.1:15001").ok();
    let _alone = until("no other checkout uses the address", alone);

    for release in Release::all() {
        let mut stored = Stored::unpack(release.version, "one");
        let voters = stored.then["voters"].as_array().expect("a list");
        let voters = voters.iter().filter_map(Value::as_str);
        stored.lab.voters = voters.map(String::from).collect();
        stored.serve();

        // The operator's ticket has delivered the outcome that the release could not.
        stored.once("wait late", 6);
        let shop = "--ticket-file shop.ticket -n shop";
        stored.once(&format!("{shop} run of-shop -- exit 9"), 0);
        stored.once(&format!("{shop} run new -- exit 9"), 9);
    }
}

/// The queue of notifications, and a webhook's URL in a file, need feature level 3.
#[apply(test_case!)]
fn notifications_are_retried_in_a_cluster_that_was_below_the_floor() {
    for version in BELOW_LEVEL_3 {
        let mut stored = Stored::unpack(version, "three");
        stored.move_voters(3);
        stored.serve_with("--jobs alerts --allow-commands --allow-local-calls --job-secrets .");

        let webhook = Webhook::scripted(&[RATE_LIMITED]);
        stored.lab.write("webhook", &webhook.url());
        let job = json!({"schedule": "* * * * * *", "isRecurring": true, "overlap": "skip",
            "type": "AT_MOST_ONCE", "command": ["sh", "-c", "mkdir ran && sleep 3"],
            "onFailure": {"api": {"file": "webhook"}}});
        stored.lab.write("queued.json", &job.to_string());
        stored.once("-n alerts jobs apply -f queued.json", 0);

        until("the refused notification and the failure arrive", || {
            let received = webhook.received();
            let (refused, accepted) = received.split_first()?;
            let is_retried = accepted.iter().any(|one| one.key == refused.key);
            let has_failed = accepted.iter().any(|one| one.body["status"] == "FAILED");
            (is_retried && has_failed).then_some(())
        });
    }
}

/// The latest release also runs clusters that were never finalized. The current build raises them
/// during the rolling upgrade, which must not prevent the rollback.
#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn cluster_below_the_floor_is_upgraded_from_the_latest_release_and_rolled_back() {
    let mut stored = Stored::unpack("0.1.8", "three");
    stored.move_voters(3);
    stored.ignore_proposing_voter();
    (0..3).for_each(|at| stored.lab.serve(at, Build::Released.once(), store::SERVE));
    assert_eq!(stored.level(), 3);
    stored.check_refusal_of_own_type();

    stored.roll_to(Build::Current);
    until("the cluster is at the floor", || {
        (stored.level() == FLOOR).then_some(())
    });
    stored.roll_to(Build::Released);

    stored.check_output();
    stored.check_values("new");
    stored.change_ttl();
    assert_same_rows(&mut stored);
}
