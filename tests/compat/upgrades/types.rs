//! Users' own types before and after the upgrade from the latest release, and after a rollback.

use std::process::Command;

use raft_once::{Network, Once, OnceConfig, OnceError, Ticket};
use tokio::runtime::Runtime;

use crate::support::once::Build::{Current, Released};
use crate::support::once::{Cluster, released_program};

#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
struct Limits {
    min: u32,
    max: u32,
}

/// Runs the program `own_type.rs` of the latest release, and returns the value that it has read.
fn claim_with_old_replica(cluster: &Cluster, cell: &str) -> String {
    let mut command = Command::new(released_program("own_type"));
    let output = command.arg(cluster.lab.path("ticket")).arg(cell).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

/// Checks that replicas of both releases read each other's values, and that a moved type is
/// refused. `stage` keeps the cells of each call apart.
fn check_types(cluster: &Cluster, stage: &str) {
    let runtime = Runtime::new().unwrap();
    let ticket: Ticket = cluster.lab.lines("ticket").concat().parse().unwrap();
    let network = runtime.block_on(Network::join(ticket)).unwrap();
    assert!(runtime.block_on(network.ready()));
    let claim = |id: &str, type_name| {
        let config = OnceConfig::new().type_name(type_name);
        let cell = Once::writer_with_config(&network, id, config);
        let claimed = runtime.block_on(cell.claim(Limits { min: 2, max: 200 }));
        claimed.map(|_| cell.read().unwrap())
    };

    let (by_old, by_new) = (format!("{stage}/old"), format!("{stage}/new"));
    assert_eq!(claim_with_old_replica(cluster, &by_old), "1 100");
    assert_eq!(
        claim(&by_old, "old::Limits"),
        Ok(Limits { min: 1, max: 100 })
    );
    assert_eq!(
        claim(&by_new, "old::Limits"),
        Ok(Limits { min: 2, max: 200 })
    );
    assert_eq!(claim_with_old_replica(cluster, &by_new), "2 200");

    for id in [by_old, by_new] {
        let moved = claim(&id, "new::Limits");
        assert!(
            matches!(moved, Err(OnceError::TypeConflict(_))),
            "{moved:?}"
        );
    }
    runtime.block_on(network.shutdown());
}

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn own_types_work_at_every_stage() {
    let mut cluster = Cluster::of([Released; 3]);
    check_types(&cluster, "old voters");

    (0..3).for_each(|at| cluster.change(at, Current));
    check_types(&cluster, "new voters");

    // This voter replays what the new release has logged.
    cluster.kill_and_change(0, Released);
    check_types(&cluster, "rolled back");
}
