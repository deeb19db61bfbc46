//! Voters of both releases stop together, and stay for a caller of either.

use std::fs;

use nix::sys::signal::Signal;

use crate::support::once::Build::{Current, Released};
use crate::support::once::{Cluster, ended, signal};
use crate::support::wait::until;

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn outcome_is_recorded_when_a_caller_stops_with_voters_of_both_releases() {
    for (voters, caller) in [
        ([Current, Current, Released], Released),
        ([Current, Released, Released], Current),
    ] {
        let mut cluster = Cluster::of(voters);
        let lab = cluster.lab.clone();
        let script = "trap 'echo > stopping' TERM; echo > started
            for _ in $(seq 2400); do [ -e go ] || sleep 0.05; done; exit 3";
        let caller = cluster.start_connected(caller, &format!("run export -- {script}"));
        lab.until_written("started");
        signal(&caller, Signal::SIGTERM);
        lab.until_written("stopping");

        (0..3).for_each(|at| cluster.terminate(at));
        until("a voter of the current build stays", || {
            let stays = |at| cluster.has_logged(at, "stays for the work of another node");
            stays(0) || stays(1)
        });

        fs::write(lab.path("go"), "").unwrap();
        ended(caller).expect(3);
        for at in 0..3 {
            assert_eq!(cluster.wait_for_exit(at, false), Some(0));
        }
    }
}
