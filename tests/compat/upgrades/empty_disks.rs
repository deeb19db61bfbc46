//! The setting for an empty disk beside voters of the latest release.

use std::fs;

use crate::support::once::Build::{Current, Released};
use crate::support::once::{Cluster, NAMES};
use crate::support::wait::until;

#[apply(test_case!)]
#[requires(LATEST_RELEASE, PERSISTENT_TMP)]
fn one_guarded_voter_keeps_released_voters_from_bootstrapping_until_init() {
    // The first voter by name proposes the cluster.
    for guarded in [0, 2] {
        let mut cluster = Cluster::prepare("");
        cluster.builds = [Released; 3];
        (0..3)
            .filter(|at| *at != guarded)
            .for_each(|at| cluster.serve(at));
        cluster.more = "--empty-disk wait";
        cluster.serve_build(guarded, Current);

        for at in 0..3 {
            until("the voter waits", || cluster.has_logged(at, "not serving"));
        }
        let identities = |cluster: &Cluster| {
            let path = |name| cluster.lab.path(&format!("data-{name}/identity"));
            NAMES.map(|name| fs::read(path(name)).unwrap())
        };
        let before = identities(&cluster);

        let status = cluster.lab.once("status").expect(69);
        assert!(status.contains("`once init`"), "{status}");
        assert_eq!(identities(&cluster), before);

        cluster.lab.once("init").expect(0);
        cluster.all_up();
    }
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn released_leader_replaces_a_guarded_voter_on_command() {
    let mut cluster = Cluster::of([Released; 3]);
    cluster.kill(2);
    fs::remove_dir_all(cluster.lab.path("data-c")).unwrap();
    cluster.more = "--empty-disk rejoin";
    cluster.serve_build(2, Current);

    until("c names the command", || {
        cluster.has_logged(2, "`once members replace c`")
    });
    cluster.lab.once("members replace c").expect(0);
    cluster.all_up();
}
