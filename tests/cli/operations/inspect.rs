//! `once inspect`: the verdict on copies and forks of a history, the listing, and bad sources.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use raft_once::{Network, Once, OnceMap, Ticket};
use serde_json::{Value, json};

use crate::support::once::{Cluster, Lab, ended};
use crate::support::wait::until;
use crate::voter::Voter;

const JOB: &str = r#"{"schedule": "0 0 3 1 1 *", "type": "AT_MOST_ONCE", "isRecurring": true,
    "api": "http://127.0.0.1:9/"}"#;

fn run(lab: &Lab, script: &str) -> String {
    lab.script(&format!("set -e; {script}")).expect(0)
}

/// Stops the voter, runs a script that copies or replaces its directory `data`, and starts it.
fn while_stopped(voter: &mut Voter, script: &str) {
    voter.kill();
    run(&voter.lab, script);
    voter.restart_with_new_ticket();
}

fn report(lab: &Lab, sources: &str) -> Value {
    lab.json(&format!("--json inspect {sources}"))
}

/// Returns one field of every source.
fn column(object: &Value, field: &str) -> Value {
    let sources = object["sources"].as_array().unwrap();
    sources.iter().map(|source| source[field].clone()).collect()
}

fn entries(lab: &Lab, arguments: &str) -> Vec<Value> {
    let out = lab
        .once(&format!("inspect --entries {arguments}"))
        .expect(0);
    let lines = out.lines().map(|line| serde_json::from_str(line).unwrap());
    lines.collect()
}

#[track_caller]
fn find<'a>(entries: &'a [Value], field: &str, value: &str) -> &'a Value {
    let found = entries.iter().find(|entry| entry[field] == value);
    found.unwrap_or_else(|| panic!("no {field} is {value}: {entries:#?}"))
}

#[track_caller]
fn assert_newest(report: &Value, path: &str) {
    let verdict = ["conflict", "newest", "recommended"].map(|field| &report[field]);
    assert_eq!(json!(verdict), json!([false, path, path]), "{report:#}");
}

#[track_caller]
fn assert_conflict(report: &Value, recommended: &str) {
    let verdict = ["conflict", "newest", "recommended"].map(|field| &report[field]);
    assert_eq!(
        json!(verdict),
        json!([true, null, recommended]),
        "{report:#}"
    );
}

/// Returns the contents and the modification time of every file below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, std::time::SystemTime)> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(files(&path));
        } else {
            let modified = path.metadata().unwrap().modified().unwrap();
            all.insert(path.clone(), (fs::read(&path).unwrap(), modified));
        }
    }
    all
}

#[tokio::main(flavor = "current_thread")]
async fn with_network(lab: &Lab, work: impl AsyncFnOnce(&Network)) {
    let ticket = fs::read_to_string(lab.path("ticket")).unwrap();
    let network = Network::join(ticket.parse::<Ticket>().unwrap());
    let network = network.await.unwrap();
    work(&network).await;
    network.shutdown().await;
}

#[apply(test_case!)]
fn newest_copy_of_one_history_loses_nothing() {
    let mut http = Voter::with_http("");
    let lab = http.lab.clone();
    fs::write(lab.path("job.json"), JOB).unwrap();
    let put = |key: &str, ttl: &str, value: &str| {
        let line = format!("PUT /api/expiring-maps/m/{key}?ttl={ttl}");
        http.connect().request(&line, value)
    };

    run(
        &lab,
        "once cell first 1; once jobs create -f job.json > job; once run deleted -- true
         once run reset -- true; once run expired --ttl 1s -- true; once claim finished > claim",
    );
    put("replaced", "1s", "old").expect_text("old");
    lab.once("backup old").expect(0);

    until("the entry is replaced", || {
        put("replaced", "1h", "new").body == "new"
    });
    until("the task is created again", || {
        lab.once("create expired").code == Some(0)
    });
    run(
        &lab,
        "once finish finished --claim $(cat claim); once delete deleted; once reset reset
         once jobs delete $(cat job); once cell second 2",
    );
    http.kill();
    let before = files(&lab.path("data"));

    let compared = report(&lab, "old data");
    assert_newest(&compared, "data");
    assert_eq!(column(&compared, "kind"), json!(["backup", "directory"]));
    assert_eq!(column(&compared, "loses"), json!([5, 0]), "{compared:#}");
    // On a slow machine, the two entries with a TTL are removed before the backup.
    let superseded = compared["sources"][1]["superseded"].as_u64().unwrap();
    assert!((4..=6).contains(&superseded), "{compared:#}");
    assert_newest(&report(&lab, "data old"), "data");

    let text = lab.once("inspect old data");
    assert!(text.err.contains("reading data (2 of 2)"), "{text:?}");
    let text = text.expect(0);
    for expected in [
        "data: data directory of voter a, not retired",
        "would lose: 5 entries (1 cell, 1 map entry, 3 tasks)",
        "No conflict: data is the newest",
    ] {
        assert!(text.contains(expected), "{text}");
    }
    assert!(text.ends_with("\"Disaster recovery\" in docs/recovery.md.\n"));

    let differing = entries(&lab, "old data");
    assert_eq!(differing.len(), 7, "{differing:#?}");
    let deleted = find(&differing, "name", "deleted");
    assert_eq!(column(deleted, "present"), json!([true, false]));
    assert_eq!(column(deleted, "loses"), json!([false, false]));
    assert!(files(&lab.path("data")) == before, "a source has changed");
}

#[apply(test_case!)]
fn two_histories_conflict_and_the_later_term_is_recommended() {
    let mut voter = Voter::start("true", "");
    let lab = voter.lab.clone();
    run(
        &lab,
        "once run deleted -- true; once cell shared 0; once claim finished > claim",
    );
    while_stopped(&mut voter, "cp -a data base");

    run(
        &lab,
        "once cell both left; once cell same 1; once cell a 1; once cell b 1
         once finish finished --claim $(cat claim); once delete deleted",
    );
    while_stopped(&mut voter, "mv data left; cp -a base data");

    // This history gets the higher term, and lacks more entries than the other.
    voter.restart();
    run(
        &lab,
        "once cell c 1; once cell same 1; once cell both right
         for n in 1 2 3; do once lock l -- true; done",
    );
    voter.kill();

    let compared = report(&lab, "base data left");
    assert_conflict(&compared, "data");
    assert_eq!(column(&compared, "loses"), json!([6, 4, 2]));
    assert_eq!(column(&compared, "different"), json!([1, 2, 1]));
    assert_newest(&report(&lab, "base left"), "left");
    let text = lab.once("inspect data left").expect(0);
    assert!(text.contains("The histories conflict"), "{text}");
    assert!(text.contains("You must decide"), "{text}");
    for loss in ["would lose: 4 entries", "would lose: 2 entries"] {
        assert!(text.contains(loss), "{text}");
    }

    let differing = entries(&lab, "data left");
    let mut names: Vec<_> = differing.iter().map(|it| it["name"].as_str()).collect();
    names.sort_unstable();
    let expected = ["a", "b", "both", "c", "deleted", "finished"];
    assert_eq!(names, expected.map(Some));
    let both = find(&differing, "name", "both");
    assert_eq!(column(both, "value"), json!(["right", "left"]));
    assert_eq!(column(both, "loses"), json!([true, true]));
}

/// The second history has only later versions and has removed a task, as a later copy would.
#[apply(test_case!)]
fn task_of_another_history_is_not_taken_for_deleted() {
    let mut voter = Voter::start("true", "");
    let lab = voter.lab.clone();
    while_stopped(&mut voter, "cp -a data base");
    run(&lab, "once run migration -- true");
    while_stopped(&mut voter, "mv data left; cp -a base data");
    run(&lab, "for n in 1 2 3; do once lock l -- true; done");
    while_stopped(&mut voter, "cp -a data idle");
    run(
        &lab,
        "once run other -- true; once create temporary; once delete temporary",
    );
    voter.kill();

    // A history without entries of its own conflicts with nothing, whatever its position.
    assert_newest(&report(&lab, "idle left"), "left");

    let compared = report(&lab, "left data");
    assert_conflict(&compared, "data");
    assert_eq!(column(&compared, "loses"), json!([1, 1]));
}

#[apply(test_case!)]
fn restored_cluster_continues_its_backup_but_not_the_old_cluster() {
    let mut voter = Voter::start("true", "");
    let lab = voter.lab.clone();
    fs::write(lab.path("job.json"), JOB).unwrap();
    run(
        &lab,
        "once cell first 1; once jobs create -f job.json; once run deleted -- true
         once backup saved; once run unsaved --ttl 1h -- true",
    );
    while_stopped(
        &mut voter,
        "mv data old; once restore saved --data-dir data",
    );
    run(&lab, "once delete deleted; once cell second 2");
    voter.kill();

    assert_newest(&report(&lab, "saved data"), "data");
    assert_newest(&report(&lab, "saved old"), "old");

    // The new cluster has a cell, and has paused the job.
    let compared = report(&lab, "old data");
    assert_conflict(&compared, "data");
    assert_eq!(column(&compared, "loses"), json!([2, 1]));
    let text = lab.once("inspect old data").expect(0);
    assert!(text.contains("different clusters"), "{text}");
}

#[apply(test_case!)]
fn smaller_loss_decides_between_clusters() {
    let mut voter = Voter::start("true", "");
    let lab = voter.lab.clone();
    run(&lab, "once backup saved; once cell a 1; once cell b 1");
    while_stopped(
        &mut voter,
        "mv data old; once restore saved --data-dir data",
    );
    run(&lab, "once cell c 1");
    voter.kill();

    // The restored cluster has the higher term and version.
    assert_conflict(&report(&lab, "saved data old"), "old");
}

#[apply(test_case!)]
fn single_source_is_exported_with_its_values() {
    let mut http = Voter::with_http("");
    let lab = http.lab.clone();
    run(
        &lab,
        r"once cell text 'Zoë'; printf '\377\000' | once cell binary - > /dev/null
          printf '\033[2J\342\200\256' | once cell escapes -
          once -n shop run failed -- false || true",
    );
    for line in [
        "PUT /api/maps/orders/7",
        "PUT /api/expiring-maps/e/8?ttl=1h",
    ] {
        http.connect().request(line, "paid").expect_text("paid");
    }
    with_network(&lab, async |network| {
        let number = Once::<u64>::writer(network, "number");
        number.write(0).await.unwrap();
        let shards = OnceMap::<u32, String>::writer(network, "shards");
        let _ = shards.claim(7, "owner".to_string()).await.unwrap();
    });
    lab.once("backup saved").expect(0);
    http.kill();

    let all = entries(&lab, "--name orders --name shop saved");
    assert_eq!(all, entries(&lab, "--name orders --name shop data"));
    assert_eq!(all.len(), 8, "{all:#?}");
    assert_eq!(
        column(&report(&lab, "saved data"), "entries"),
        json!([8, 8])
    );
    assert_newest(&report(&lab, "saved"), "saved");
    assert_eq!(entries(&lab, "saved data").len(), 0);

    let named = |name| find(&all, "name", name);
    assert_eq!(named("text")["value"], "Zoë");
    assert_eq!(named("binary")["base64"], "/wA=");
    assert_eq!(named("escapes")["value"], "\x1b[2J\u{202e}");
    assert_eq!(named("number")["encoded"], "AA==");
    assert_eq!(named("orders")["key"], "7");
    assert_eq!(named("orders")["value"], "paid");
    assert_eq!(named("failed")["namespace"], "shop");
    assert_eq!(named("failed")["status"]["exitCode"], 1);
    assert!(find(&all, "key", "8")["expiresAt"].is_string());
    assert_eq!(find(&all, "encodedKey", "AAAABw==")["value"], "owner");

    // Neither a value nor a path reaches the terminal unescaped.
    fs::rename(lab.path("saved"), lab.path("a\x1b[2J")).unwrap();
    for line in ["inspect a\x1b[2J", "inspect --entries a\x1b[2J"] {
        let output = lab.once(line);
        assert!(!output.err.contains('\x1b'), "{output:?}");
        assert!(!output.expect(0).contains(['\x1b', '\u{202e}']));
    }
}

#[apply(test_case!)]
fn sources_of_many_pages_are_merged_and_a_closed_pipe_is_no_error() {
    let mut voter = Voter::start("true", "");
    let lab = voter.lab.clone();
    let write_cells = |numbers: std::ops::Range<u32>| {
        with_network(&lab, async |network| {
            for number in numbers {
                let cell = Once::<String>::writer(network, format!("cell-{number}"));
                cell.write(format!("{number:-<60000}")).await.unwrap();
            }
        });
    };
    write_cells(0..40);
    lab.once("backup old").expect(0);
    write_cells(40..45);
    voter.kill();

    assert_eq!(column(&report(&lab, "old data"), "loses"), json!([5, 0]));
    let all = entries(&lab, "old");
    assert_eq!(all.len(), 40);
    for number in 0..40 {
        let cell = find(&all, "name", &format!("cell-{number}"));
        assert!(cell["value"] == format!("{number:-<60000}"));
    }

    let mut listing = lab.start_line("inspect --entries old");
    drop(listing.stdout.take());
    let output = ended(listing);
    assert!(!output.err.contains("cannot"), "{output:?}");
    output.expect(0);
}

#[apply(test_case!)]
fn retired_and_torn_directories_are_reported_and_not_recommended() {
    let mut cluster = Cluster::start();
    cluster.kill(2);
    cluster.lab.once("cell first 1").expect(0);
    cluster.kill(1);
    run(&cluster.lab, "cp -a data-b copy");

    // `b` is needed for the next write, so `a` later recognizes its copy as old.
    cluster.serve(1);
    cluster.lab.once("cell second 2").expect(0);
    cluster.kill(1);
    run(&cluster.lab, "mv data-b intact; mv copy data-b");
    let identity = cluster.lab.path("data-b/identity");
    let unretired = fs::read(&identity).unwrap();
    cluster.serve(1);
    until("b has stored its retirement", || {
        fs::read(&identity).unwrap() != unretired
    });
    cluster.kill(1);
    cluster.kill(0);

    let lab = &cluster.lab;
    run(lab, "cp -a data-a torn");
    let segment = lab.path("torn/log/00000001");
    let bytes = fs::read(&segment).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    let file = fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(&[!bytes[end]], end as u64).unwrap();
    let before = files(&lab.path("torn"));

    let compared = report(lab, "torn data-a data-b intact");
    assert_eq!(compared["conflict"], false, "{compared:#}");
    assert_ne!(compared["recommended"], "torn");
    assert_eq!(column(&compared, "voter"), json!(["a", "a", "b", "b"]));
    let retired = json!([null, null, "old-copy", null]);
    assert_eq!(column(&compared, "retired"), retired);
    assert!(compared["sources"][2]["loses"].as_u64() >= Some(1));
    assert_eq!(compared["sources"][0]["tornLog"], true);

    let warning = "incomplete or corrupt";
    assert!(lab.once("inspect torn").expect(0).contains(warning));
    assert!(lab.once("inspect --entries torn").err.contains(warning));
    assert!(files(&lab.path("torn")) == before, "a source has changed");
}

#[apply(test_case!)]
fn every_unreadable_source_is_named_with_what_to_do() {
    let mut voter = Voter::start("true", "");
    let lab = voter.lab.clone();
    run(&lab, "once cell first 1; once backup saved");
    while_stopped(
        &mut voter,
        "cp -a data no-log; rm -r no-log/log; cp -a data bad-state; echo x > bad-state/state.head
         cp -a data bad-identity; echo x > bad-identity/identity
         mkdir blank; mkfifo pipe; : > no-bytes; head -c 100 saved > truncated",
    );

    let faults = [
        ("data", "stop that voter"),
        ("missing", "does not exist"),
        ("blank", "no voter's data"),
        ("pipe", "neither a directory nor a regular file"),
        ("no-bytes", "is not a backup"),
        ("truncated", "is corrupt"),
        // The log is missed only if the state has been written, so the cause varies.
        ("no-log", ""),
        ("bad-state", "is corrupt"),
        ("bad-identity", "is corrupt"),
    ];
    let sources = faults.map(|(source, _)| source).join(" ");
    let output = lab.once(&format!("inspect saved {sources}"));
    for (source, expected) in faults {
        let start = format!("cannot inspect {source}: ");
        let line = output.err.lines().find(|line| line.contains(&start));
        let is_explained = |line: &str| line.contains(expected);
        assert!(line.is_some_and(is_explained), "{source}: {output:?}");
    }
    for advice in ["empty", "delete", "remove", "replace"] {
        assert!(!output.err.contains(advice), "{output:?}");
    }
    assert_eq!(output.expect(1), "");
    assert!(!lab.path("missing").exists());

    lab.once(&format!("inspect {}", "saved ".repeat(33)))
        .expect(64);
    lab.once("inspect").expect(64);
}

#[apply(test_case!)]
fn directories_and_backups_of_every_release_are_read() {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let releases = fs::read_dir(released).unwrap().map(|it| it.unwrap().path());
    let releases: Vec<_> = releases.filter(|it| it.join("backup").exists()).collect();
    assert!(releases.len() >= 5);

    for release in releases {
        let lab = Lab::new();
        let script = format!(
            "from='{}'; cp \"$from/backup\" .
             for name in one three conversion; do
               if [ -e \"$from/$name.tar.gz\" ]; then
                 mkdir $name; tar xzf \"$from/$name.tar.gz\" -C $name
               fi
             done",
            release.display()
        );
        run(&lab, &script);

        for sources in [
            "backup one/data-a",
            "three/data-a three/data-b three/data-c",
        ] {
            let compared = report(&lab, sources);
            assert_eq!(compared["conflict"], false, "{release:?}: {compared:#}");
        }
        for source in ["backup", "one/data-a", "conversion/data-a"] {
            if lab.path(source).exists() {
                let listed = entries(&lab, source).len();
                assert!(listed > 0, "{release:?}: {source}");
                assert_eq!(column(&report(&lab, source), "entries"), json!([listed]));
            }
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn create_staging_voter(dir: &Path) {
    let builder = Network::builder("staging").voters([("a", "127.0.0.1:0")]);
    let network = builder.name("a").data_dir(dir).start().await.unwrap();

    assert!(network.ready().await);
    Once::writer(&network, "first").write(2_u8).await.unwrap();
    network.shutdown().await;
}

#[apply(test_case!)]
fn clusters_of_different_names_are_not_compared() {
    let production = Voter::start("true", "");
    run(&production.lab, "once cell first 1; once backup saved");
    create_staging_voter(&production.lab.path("other"));

    let refused = production.lab.once("inspect saved other");
    assert!(
        refused.err.contains("other of the cluster staging"),
        "{refused:?}"
    );
    refused.expect(1);
}

#[apply(test_case!)]
fn identity_file_is_neither_overwritten_nor_overlooked() {
    let mut voter = Voter::start("true", "");
    let lab = voter.lab.clone();
    run(&lab, "once cell first 1");
    voter.kill();

    lab.once("backup --data-dir data data/identity").expect(64);
    assert_eq!(column(&report(&lab, "data"), "cells"), json!([1]));

    run(&lab, "rm data/identity");
    for line in ["inspect data", "backup --data-dir data saved"] {
        let refused = lab.once(line);
        assert!(refused.err.contains("`identity` is missing"), "{refused:?}");
    }
}
