//! `examples/service.rs` as three processes that are killed, stopped and started again.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use super::production::Example;
use super::replica::{self, voters};
use super::web::{Server, get_request};
use crate::support::wait::until;

#[path = "../../examples/service.rs"]
mod example;

const NAMES: [&str; 3] = ["a", "b", "c"];

const EXAMPLE: Example = Example {
    main: example::main,
    request: |_| get_request("/shards"),
};

fn shards(server: &Server) -> Vec<u32> {
    let (_, body) = server.get("/shards");
    let shards = body.trim_matches(['[', ']']).split(", ");
    shards.filter_map(|shard| shard.parse().ok()).collect()
}

/// Each shard has one owner, and each replica a fair part.
fn are_divided(replicas: &[&Server]) -> bool {
    let shards: Vec<_> = replicas.iter().map(|replica| shards(replica)).collect();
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
    let start = |name: &str| Server::start(name, &voters, dir.path());
    let [a, b, mut c] = NAMES.map(start);
    for replica in [&a, &b, &c] {
        assert_eq!(replica.get("/livez").0, 200);
        replica.until_ready();
    }
    let migrated = |replica: &Server| {
        let lines = replica.replica.new_lines();
        lines
            .iter()
            .filter(|line| line.contains("migrating"))
            .count()
    };
    let listed = with_once(dir.path(), &voters, "once list -o name");
    assert_eq!(listed, "once/migrate to 7\n");
    until("the shards are divided", || are_divided(&[&a, &b, &c]));

    let migrations = until("the migration is logged", || {
        Some([&a, &b, &c].map(migrated).iter().sum::<usize>()).filter(|count| *count > 0)
    });
    assert_eq!(migrations, 1);

    // One dies, and the others take over its shards.
    drop(b);
    until("two have all shards", || are_divided(&[&a, &c]));
    // A graceful shutdown frees the replica's shards immediately.
    c.signal(Signal::TERM);
    c.expect_clean_exit();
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
    let a = Server::start("a", &voters, dir.path());
    for _ in 0..2 {
        a.replica
            .wait_for_line("not ready: migrate to 7 has failed");
    }
    until("the readiness check names the migration", || {
        a.get("/readyz") == (503, "the migration has not succeeded yet".into())
    });
    with_once(dir.path(), &voters, "once reset 'migrate to 7'");
    a.replica.wait_for_line("migrating");
    a.until_ready();
}

#[test]
fn rolling_restart_under_load_fails_no_request() {
    EXAMPLE.rolling_restart();
}

#[cfg(target_os = "linux")]
#[test]
fn replica_with_a_full_disk_exits_with_an_error() {
    EXAMPLE.full_disk();
}

#[test]
fn replica_with_an_emptied_directory_names_the_command_that_replaces_it() {
    EXAMPLE.emptied_directory();
}

#[test]
fn replica_with_a_wrong_secret_reports_it() {
    EXAMPLE.wrong_secret();
}

#[test]
fn stalled_log_does_not_block_a_replica() {
    EXAMPLE.stalled_log();
}
