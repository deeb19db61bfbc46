//! `once backup`, `once restore` and `once cells`.

use std::os::unix::fs::PermissionsExt;

use raft_once::{Network, Once, Ticket};
use std::fs::File;
use std::time::{Duration, UNIX_EPOCH};

use crate::support::once::Lab;
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;

/// Writes cells as programs do.
#[tokio::main(flavor = "current_thread")]
async fn write_cells(lab: &Lab, cells: u64) {
    let ticket = std::fs::read_to_string(lab.path("ticket")).unwrap();
    let network = Network::join(ticket.parse::<Ticket>().unwrap());
    let network = network.await.unwrap();
    for value in 0..cells {
        let cell = Once::<u64>::writer(&network, format!("cell-{value:03}"));
        cell.write(value).await.unwrap();
    }
    let text = Once::<String>::writer(&network, "cell-000");
    text.write("a text".into()).await.unwrap();
    network.shutdown().await;
}

#[apply(test_case!)]
fn decided_cells_are_listed_and_shown() {
    let voter = Voter::start("true", "");
    let lab = &voter.lab;
    assert_eq!(lab.once("cells").expect(0), "");
    write_cells(lab, 5);
    let all = lab.once("cells --json").expect(0);
    let all: Vec<serde_json::Value> = all
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(all.len(), 6, "{all:?}");
    assert_eq!(
        (&all[2]["id"], &all[2]["type"]),
        (&"cell-001".into(), &"u64".into())
    );
    assert!(lab.once("cells").expect(0).contains("cell-001 (u64)"));
    let shown = lab.once("cells get cell-003").expect(0);
    assert!(shown.contains("1 bytes: \\x03"), "{shown}");
    assert_eq!(lab.once("cells get cell-003 --raw").expect(0), "\u{3}");
    assert!(lab.once("cells get nothing").err.contains("once cells"));
    let two = lab.once("cells get cell-000");
    assert!(
        two.err.contains("--type: alloc::string::String, u64"),
        "{two:?}"
    );
    two.expect(64);
    let text = "cells get cell-000 --type alloc::string::String";
    assert!(lab.once(text).expect(0).contains("a text"));
}

#[apply(test_case!)]
fn restored_backup_bootstraps_a_cluster_with_the_same_data() {
    let mut voter = Voter::start("true", "");
    voter.lab.once("run before -- echo x >> out").expect(0);
    write_cells(&voter.lab, 200);
    std::fs::write(
        voter.lab.path("job.json"),
        r#"{"schedule": "0 0 3 * * *", "type": "AT_LEAST_ONCE", "isRecurring": true,
            "api": "http://127.0.0.1:9/"}"#,
    )
    .unwrap();
    let job = voter.lab.once("jobs create -f job.json").expect(0);
    voter.lab.once(&format!("jobs run-now {job}")).expect(0);
    let saved = voter.lab.once("backup saved").expect(0);
    assert!(
        saved.contains("201 decided values, 1 tasks, 1 jobs"),
        "{saved}"
    );
    voter.lab.once("run after -- echo y >> out").expect(0);
    for n in 0..20 {
        voter.lab.once(&format!("lock l -- echo {n}")).expect(0);
    }
    let token = |lab: &Lab| -> u64 {
        let token = lab.once("lock l -- echo $ONCE_VERSION").expect(0);
        token.trim().parse().unwrap()
    };
    let last = token(&voter.lab);
    // A running voter locks its data directory.
    let output = voter.lab.once("backup stopped --data-dir data");
    assert!(output.err.contains("is in use"), "{output:?}");
    voter.kill();
    // It may have been down for years.
    let then = UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    for file in std::fs::read_dir(voter.lab.path("data/log")).unwrap() {
        let file = File::options().write(true).open(file.unwrap().path());
        file.unwrap().set_modified(then).unwrap();
    }
    let stopped = voter.lab.once("backup stopped --data-dir data").expect(0);
    let contents = "as of 2001-09-09T01:46:40Z: 201 decided values, 2 tasks, 1 jobs";
    assert!(stopped.contains(contents), "{stopped}");
    // That time does not say what the voter has missed, so the messages name the version.
    let summary = voter.lab.json("backup stopped --data-dir data --json");
    let version = summary["version"].as_u64().unwrap();
    for (args, message) in [
        ("backup stopped --data-dir data", "ends at version"),
        ("restore stopped --data-dir new", "changes after version"),
    ] {
        let output = voter.lab.once(args);
        let expected = format!("{message} {version}");
        assert!(output.err.contains(&expected), "{output:?}");
    }

    let output = voter.lab.once("restore saved --data-dir data");
    assert!(
        output.err.contains("restore into an empty directory"),
        "{output:?}"
    );
    std::fs::rename(voter.lab.path("data"), voter.lab.path("old")).unwrap();
    let output = voter.lab.once("restore saved --data-dir data");
    assert!(output.err.contains("are lost"), "{output:?}");
    output.expect(0);
    voter.restart_with_new_ticket();
    let lab = &voter.lab;
    lab.once("run before -- echo x >> out").expect(0);
    assert_eq!(lab.lines("out"), ["x", "y"]);
    let later = lab.json("backup later --json");
    assert!(later["term"].as_u64().unwrap() > summary["term"].as_u64().unwrap());
    assert_eq!(lab.once("cells --json").expect(0).lines().count(), 201);
    assert!(lab.once("cells get cell-199").expect(0).contains("\\xc7"));
    let job = lab.json(&format!("jobs get {job}"));
    assert_eq!(job["state"], "PAUSED", "{job}");
    // A run that was requested before the backup does not start either.
    assert_eq!(job["last"]["status"], "FAILED", "{job}");
    let error = &job["last"]["error"];
    assert!(error.to_string().contains("restored"), "{job}");
    assert!(token(lab) > last, "the fencing token decreased");
    // The backup lacks this task, so it runs again.
    lab.once("run after -- echo z >> out").expect(0);
    assert_eq!(lab.lines("out"), ["x", "y", "z"]);
}

/// After a restore, tickets list absent voters. A client waits longer for them than one try lasts.
#[apply(test_case!)]
fn status_finds_the_only_voter_of_three_within_a_short_timeout() {
    let voter = Voter::start("true", "");
    let lab = &voter.lab;
    let voters = format!("{},b={},c={}", voter.voters, free_addr(), free_addr());
    let ticket = lab.once(&format!("ticket --may admin {voters} --secret-file secret"));
    lab.write_private("ticket", &ticket.expect(0));
    // A busy machine can miss the timeout, but a single try always does.
    until("the status is healthy", || {
        (lab.once("--answer-within 6s status").code == Some(0)).then_some(())
    });
}

#[apply(test_case!)]
fn second_backup_to_the_same_file_is_refused_until_the_first_has_ended() {
    let voter = Voter::start("true", "");
    let lab = &voter.lab;
    let first = std::fs::File::create(lab.path("saved.new")).unwrap();
    first.lock().unwrap();
    let refused = lab.once("backup saved");
    assert!(
        refused.err.contains("another backup is writing"),
        "{refused:?}"
    );
    refused.expect(1);
    assert!(lab.path("saved.new").exists());
    // A killed process leaves its file, but no lock.
    std::fs::write(lab.path("saved.new"), "half a backup".repeat(100_000)).unwrap();
    drop(first);
    lab.once("backup saved").expect(0);
    assert!(!lab.path("saved.new").exists());
    lab.once("restore saved --data-dir new").expect(0);
}

/// The attack: another user has made the file that a backup is written to first.
#[apply(test_case!)]
fn backup_does_not_write_through_an_existing_link() {
    let voter = Voter::start("true", "");
    let lab = &voter.lab;
    std::fs::write(lab.path("other"), "a text").unwrap();
    std::fs::hard_link(lab.path("other"), lab.path("saved.new")).unwrap();
    lab.once("backup saved").expect(0);
    std::os::unix::fs::symlink("other", lab.path("saved.new")).unwrap();
    lab.once("backup saved").expect(1);
    assert_eq!(lab.lines("other"), ["a text"]);
    let mode = lab.path("saved").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[apply(test_case!)]
fn corruption_anywhere_in_a_backup_is_detected() {
    let voter = Voter::start("true", "");
    let lab = &voter.lab;
    write_cells(lab, 20);
    lab.once("backup saved").expect(0);
    let intact = std::fs::read(lab.path("saved")).unwrap();
    let mut bad = vec![
        Vec::new(),
        intact[..7].to_vec(),
        intact[..intact.len() - 1].to_vec(),
    ];
    for at in (0..intact.len()).step_by(intact.len() / 40) {
        let mut changed = intact.clone();
        changed[at] ^= 1;
        bad.push(changed);
    }
    for bytes in bad {
        std::fs::write(lab.path("bad"), bytes).unwrap();
        let output = lab.once("restore bad --data-dir new");
        assert!(
            output.err.contains("is corrupt or is not a backup"),
            "{output:?}"
        );
        output.expect(1);
        assert!(!lab.path("new").exists());
    }
    lab.once("restore missing --data-dir new").expect(1);
}
