//! `once status` of both releases, at voters of both.

use serde_json::Value;

use crate::support::once::Build::{self, Current};
use crate::support::once::Cluster;
use crate::support::wait::until;

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn status_passes_in_both_directions() {
    check_status(Build::latest_release());
}

#[apply(test_case!)]
#[requires(RELEASES)]
fn status_passes_in_both_directions_with_older_releases() {
    Build::older_releases().for_each(check_status);
}

fn check_status(old: Build) {
    // Voters report their health from release 0.1.2 on.
    let expected = [old, old, Current].map(|build| build.level() >= 3);
    let cluster = Cluster::of([old, old, Current]);
    let status = until("the voters that report are measured", || {
        let output = cluster.lab.once("status --json");
        let status: Value = serde_json::from_str(&output.out).ok()?;
        let is_measured = |at: usize| status["voters"][at]["roundTripMs"].is_number();
        let are_measured = (0..3).all(|at| is_measured(at) || !expected[at]);
        (output.code == Some(0) && are_measured).then_some(status)
    });
    for field in ["lag", "behind", "roundTripMs", "fsyncMs", "diskStalled"] {
        let is_known = [0, 1, 2].map(|at| !status["voters"][at][field].is_null());
        assert_eq!(is_known, expected, "{field}: {status}");
    }
    until("the old command passes", || {
        cluster.lab.using(old).once("status").code == Some(0)
    });
}
