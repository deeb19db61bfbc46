//! `examples/service.rs` as three processes that are killed, stopped and started again.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, ExitStatus};

use rustix::process::{Pid, Signal, kill_process};

use super::replica::{self, Replica, voters};
use crate::support::wait::until;

#[path = "../../../examples/service.rs"]
mod example;

const NAMES: [&str; 3] = ["a", "b", "c"];

struct Running {
    replica: Replica,
    addr: String,
}

impl Running {
    fn new(replica: Replica) -> Self {
        let addr = replica.wait_for_line("HTTP at ");
        Self { replica, addr }
    }

    /// Returns the status and the body of the response, or `None` if there is none.
    fn get(&self, path: &str) -> Option<(u16, String)> {
        let mut stream = TcpStream::connect(&self.addr).ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?.parse().ok()?;
        Some((status, body.to_owned()))
    }

    fn shards(&self) -> Vec<u32> {
        let (_, body) = self.get("/shards").unwrap_or_default();
        let shards = body.trim_matches(['[', ']']).split(", ");
        shards.filter_map(|shard| shard.parse().ok()).collect()
    }

    /// Stops the replica gracefully, as Kubernetes does.
    fn stop(mut self) -> ExitStatus {
        let pid = Pid::from_child(&self.replica.process);
        kill_process(pid, Signal::TERM).unwrap();
        self.replica.process.wait().unwrap()
    }
}

/// Each shard has one owner, and each replica a fair part.
fn are_divided(replicas: &[&Running]) -> bool {
    let shards: Vec<_> = replicas.iter().map(|replica| replica.shards()).collect();
    let all: BTreeSet<_> = shards.iter().flatten().collect();
    let fair = 64 / replicas.len();
    let is_fair = |shards: &Vec<u32>| (fair..=fair + 1).contains(&shards.len());
    all.len() == 64 && shards.iter().all(is_fair)
}

/// Runs a script that uses `once` with a ticket for these voters, and returns its output.
fn with_once(dir: &Path, voters: &str, script: &str) -> String {
    let once = env!("CARGO_BIN_EXE_once");
    let script = format!(
        "umask 077; export ONCE_VOTERS={voters} ONCE_SECRET_FILE=secret ONCE_STATE_DIR=state
        \"$ONCE\" ticket --may admin > ticket
        once() {{ \"$ONCE\" --ticket-file ticket -n orders \"$@\"; }}
        {script}"
    );
    let mut shell = Command::new("sh");
    let shell = shell.args(["-c", &script]).env("ONCE", once);
    let ended = shell.current_dir(dir).output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    String::from_utf8_lossy(&ended.stdout).into()
}

#[test]
fn three_replicas_migrate_once_and_share_the_shards() {
    if replica::is_child() {
        return example::main().unwrap();
    }
    let (dir, voters) = (replica::temp_dir(), voters(&NAMES));
    let start = |name: &str| Running::new(Replica::start(name, &voters, dir.path()));
    let [a, b, c] = NAMES.map(start);
    for replica in [&a, &b, &c] {
        assert_eq!(replica.get("/livez").unwrap().0, 200);
        until("the replica is ready", || {
            replica
                .get("/readyz")
                .is_some_and(|(status, _)| status == 200)
        });
    }
    let migrated = |replica: &Running| {
        let lines = replica.replica.new_lines();
        lines
            .iter()
            .filter(|line| line.contains("migrating"))
            .count()
    };
    assert_eq!([&a, &b, &c].map(migrated).iter().sum::<usize>(), 1);
    let listed = with_once(dir.path(), &voters, "once list -o name");
    assert_eq!(listed, "once/migrate to 7\n");
    until("the shards are divided", || are_divided(&[&a, &b, &c]));

    // One dies, and the others take over its shards.
    drop(b);
    until("two have all shards", || are_divided(&[&a, &c]));
    // A graceful shutdown frees the replica's shards immediately.
    assert!(c.stop().success());
    let (b, c) = (start("b"), start("c"));
    until("the shards are divided again", || {
        are_divided(&[&a, &b, &c])
    });
    assert_eq!([&a, &b, &c].map(migrated), [0, 0, 0]);
}

#[test]
fn replica_stays_a_voter_after_a_failed_migration_and_serves_after_the_reset() {
    if replica::is_child() {
        return example::main().unwrap();
    }
    let (dir, voters) = (replica::temp_dir(), voters(&["a"]));
    // As docs/library.md says, `once serve` can stand in for the service.
    let fail = "\"$ONCE\" serve --voter a --data-dir a &
        once run 'migrate to 7' --answer-within 2m -- false
        kill $!; wait";
    with_once(dir.path(), &voters, fail);
    let a = Running::new(Replica::start("a", &voters, dir.path()));
    for _ in 0..2 {
        a.replica
            .wait_for_line("not ready: migrate to 7 has failed");
    }
    assert_eq!(a.get("/readyz").unwrap().0, 503);
    with_once(dir.path(), &voters, "once reset 'migrate to 7'");
    a.replica.wait_for_line("migrating");
    until("it is ready", || a.get("/readyz").unwrap().0 == 200);
}
