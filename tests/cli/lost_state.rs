//! Lost local state is not mistaken for new state.

use std::fs::File;
use std::time::{Duration, Instant, SystemTime};

use crate::support::once::Cluster;
use crate::support::once::{Lab, ended, kill};

/// A copy onto a full disk leaves such a file.
#[apply(test_case!)]
fn empty_state_file_prevents_reruns() {
    let lab = Lab::new();
    let run = "run migrate -- echo x >> out";
    lab.once(run).expect(0);
    let file = File::create(lab.path("state/once.db")).unwrap();
    file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    for line in [run, "check migrate", "list", "claim other", "create other"] {
        let refused = lab.once(line);
        assert!(refused.err.contains("it is empty"), "{line}: {refused:?}");
        refused.expect(69);
    }
    assert_eq!(lab.lines("out").len(), 1);
}

/// A restore may leave it out.
#[apply(test_case!)]
fn missing_state_file_prevents_reruns_until_the_rest_is_deleted() {
    let lab = Lab::new();
    let run = "run migrate -- echo x >> out";
    lab.once(run).expect(0);
    std::fs::remove_file(lab.path("state/once.db")).unwrap();
    for line in [run, "check migrate", "list", "create other"] {
        let refused = lab.once(line);
        assert!(refused.err.contains("it is missing"), "{line}: {refused:?}");
        let advice = "move once.db* and claims out of ";
        assert!(refused.err.contains(advice), "{line}: {refused:?}");
        refused.expect(69);
    }
    assert_eq!(lab.lines("out").len(), 1);
    lab.script("rm -r state/once.db* state/claims").expect(0);
    lab.once(run).expect(0);
    assert_eq!(lab.lines("out").len(), 2);
}

#[apply(test_case!)]
fn empty_outcome_record_is_reported() {
    let cluster = Cluster::start();
    let dir = format!("state/undelivered-{}", nix::unistd::geteuid());
    let record = cluster.lab.path(&dir).join("0".repeat(32));
    std::fs::create_dir_all(record.parent().unwrap()).unwrap();
    File::create(&record).unwrap();
    let listed = cluster.lab.once("list");
    assert!(listed.err.contains("is empty"), "{listed:?}");
    listed.expect(0);
}

#[apply(test_case!)]
fn kill_during_state_creation_leaves_valid_state() {
    const KILLS: u32 = 40;
    let lab = Lab::new();
    let begin = |state: &str| {
        let mut command = lab.command(env!("CARGO_BIN_EXE_once"));
        command.env("ONCE_STATE_DIR", lab.path(state));
        command.args(["run", "a", "--", "true"]).spawn().unwrap()
    };
    let began = Instant::now();
    ended(begin("whole")).expect(0);
    let whole: Duration = began.elapsed();
    for step in 0..KILLS {
        let state = format!("killed-{step}");
        let killed = begin(&state);
        std::thread::sleep(whole * step / KILLS);
        kill(killed);
        let next = ended(begin(&state));
        // 79: it was killed after its claim.
        assert!(matches!(next.code, Some(0 | 79)), "{step}: {next:?}");
    }
}
