//! `once status` of both releases, at voters of both.

use serde_json::Value;

use crate::support::once::Build::{Current, Released};
use crate::support::once::Cluster;
use crate::support::wait::until;

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn status_passes_in_both_directions() {
    let cluster = Cluster::of([Released, Released, Current]);
    let status = until("all voters are measured", || {
        let output = cluster.lab.once("status --json");
        let status: Value = serde_json::from_str(&output.out).ok()?;
        let are_measured = (0..3).all(|at| status["voters"][at]["roundTripMs"].is_number());
        (output.code == Some(0) && are_measured).then_some(status)
    });
    for field in ["lag", "behind", "roundTripMs", "fsyncMs", "diskStalled"] {
        let are_known = (0..3).all(|at| !status["voters"][at][field].is_null());
        assert!(are_known, "{field}: {status}");
    }

    until("the old command passes", || {
        cluster.lab.using(Released).once("status").code == Some(0)
    });
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn upgrade_does_not_take_equal_levels_for_equal_releases() {
    let cluster = Cluster::of([Released, Released, Current]);
    let shown = until("all voters report their level", || {
        let shown = cluster.lab.once("upgrade").out;
        (shown.contains("level of the cluster") && !shown.contains("no answer")).then_some(shown)
    });

    assert!(shown.contains("nothing to finalize"), "{shown}");
    assert!(!shown.contains("up to date"), "{shown}");
}
