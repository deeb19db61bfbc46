//! Finalizing an upgrade. Before it each voter can roll back, and afterward none can.

use std::fs::{self, OpenOptions};

use serde_json::Value;

use crate::support::once::Build::{self, Current};
use crate::support::once::{Cluster, NAMES, ended};
use crate::support::output::Finished;
use crate::support::wait::until;

/// The release of feature level 1, which cannot release a claim.
const FIRST: Build = Build::Release("0.1.0");

/// Runs a program whose `exec` fails, because its file is open for writing.
fn run_busy_program(cluster: &Cluster, task: &str) -> Finished {
    let program = cluster.lab.path("busy");
    fs::copy("/bin/true", &program).expect("a program");
    let _writes = OpenOptions::new().append(true).open(&program);
    let mut command = cluster.lab.command(Current.once());
    command.args(["--ticket-file", "ticket", "run", task, "--", "./busy"]);
    ended(command.spawn().expect("once starts"))
}

fn upgrade(cluster: &Cluster) -> Value {
    let stdout = cluster.lab.once("upgrade --json").expect(0);
    serde_json::from_str(&stdout).expect("JSON")
}

fn state(cluster: &Cluster, task: &str) -> Option<String> {
    let output = cluster.lab.once(&format!("get {task} --json"));
    let task: Value = serde_json::from_str(&output.out).ok()?;
    task["status"]["state"].as_str().map(String::from)
}

#[apply(test_case!)]
#[requires(RELEASES)]
fn finalizing_needs_all_voters_and_then_refuses_older_releases() {
    // A release of the current level has nothing to finalize.
    let lower = Build::releases().filter(|old| old.level() < Current.level());
    lower.for_each(finalize_upgrade_from);
}

fn finalize_upgrade_from(old: Build) {
    let mut cluster = Cluster::of([old, old, old]);
    for at in 0..3 {
        let refused = cluster.lab.once("upgrade --finalize");
        assert_eq!(refused.code, Some(1), "{refused:?}");
        assert!(refused.err.contains(NAMES[2]), "{refused:?}");
        cluster.change(at, Current);
    }
    // The voters can still roll back, so they log only what the old release can read.
    let status = upgrade(&cluster);
    assert_eq!(status["level"], old.level());
    assert_eq!(status["canFinalize"], true);
    let not_started = run_busy_program(&cluster, "early");
    assert_eq!(not_started.code, Some(126), "{not_started:?}");
    assert_eq!(
        state(&cluster, "early").as_deref(),
        (old == FIRST).then_some("failed")
    );

    let manifest =
        "{apiVersion: konductor.io/v1, kind: Once, metadata: {name: kept}, spec: {ttl: 9h}}";
    fs::write(cluster.lab.path("ttl.yaml"), manifest).expect("a file");
    cluster.lab.once("run kept -- true").expect(0);
    let too_early = cluster.lab.once("apply -f ttl.yaml");
    assert!(too_early.err.contains("--finalize"), "{too_early:?}");

    // The Raft leader dies during the request. The command retries until it gets a response.
    let leader = cluster.leader();
    let lab = cluster.lab.clone();
    let finalize = std::thread::spawn(move || lab.once("upgrade --finalize"));
    cluster.kill_and_change(leader, Current);
    let finalized = finalize.join().expect("no panic");
    if finalized.code != Some(0) {
        // The new leader responded before the old one was back, and finalizing needs every voter.
        let refusal = format!("these voters do not answer: {}", NAMES[leader]);
        assert!(finalized.err.contains(&refusal), "{finalized:?}");
        cluster.lab.once("upgrade --finalize").expect(0);
    }
    assert_eq!(upgrade(&cluster)["level"], 3);
    cluster.lab.once("apply -f ttl.yaml").expect(0);
    let kept = cluster.lab.using(old).json("get kept -o json");
    assert_eq!(kept["spec"]["ttl"], "9h");

    let not_started = run_busy_program(&cluster, "late");
    assert_eq!(not_started.code, Some(126), "{not_started:?}");
    assert_eq!(state(&cluster, "late"), None);
    cluster.lab.using(old).once("run late -- true").expect(0);

    check_old_voter_is_refused(cluster, old);
}

fn check_old_voter_is_refused(mut cluster: Cluster, old: Build) {
    // The old release refuses the new data, and the others refuse an old voter.
    let out = cluster.follower();
    cluster.lab.once("backup after").expect(0);
    let restored = cluster
        .lab
        .using(old)
        .once("restore after --data-dir other --voter a");
    assert_ne!(restored.code, Some(0), "{restored:?}");
    cluster.stop(out);
    let (name, voters) = (NAMES[out], &cluster.voters);
    let serve = format!(
        "serve --voter {name} --voters {voters} --secret-file secret --data-dir data-{name}"
    );
    let refused = cluster.lab.using(old).once(&serve);
    assert_eq!(refused.code, Some(69), "{refused:?}");
    // It finds the finalization in the log, or in the format of the state.
    let reasons = ["that this build does not know", "format version 3"];
    let has_reason = reasons.iter().any(|reason| refused.err.contains(reason));
    assert!(has_reason, "{refused:?}");
    fs::remove_dir_all(cluster.lab.path(&format!("data-{name}"))).expect("our directory");
    cluster.serve_build(out, old);
    let refused = || {
        cluster
            .lab
            .once("members")
            .out
            .contains("run the newer release")
    };
    until("the old voter is refused", || refused().then_some(()));
    cluster
        .lab
        .using(old)
        .once("run with-two -- true")
        .expect(0);
}
