//! Tests of the queries with which watches read only what has changed, and of the watches whose
//! voter has forgotten that.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::machines::{SimCluster, settings};
use crate::engine::node_state::RequestError;
use crate::engine::peer::TicketScope;
use crate::engine::protocol::{AsOf, LeasesResponse, Response, StateQuery};
use crate::engine::state_machine::task::ClaimId;
use crate::id::{GroupId, Version};
use crate::lease::{Change, Leases};
use crate::node::Network;
use crate::task::{TaskChange, Tasks};

/// Shorter than the interval at which a watch of leases reads without a notification.
const SOON: Duration = Duration::from_secs(5);

/// Starts a voter, and an observer with a ticket for `scope`.
async fn start(scope: TicketScope) -> (SimCluster, Network, Network) {
    let mut cluster = SimCluster::new(1);
    let voter = cluster.start_with('a', settings("a")).await.unwrap();
    cluster.ready('a').await;

    let ticket = voter.ticket_for(scope).unwrap();
    let observer = Network::join_simulated(ticket, &cluster.net).await.unwrap();
    (cluster, voter, observer)
}

fn forget_changes(voter: &Network) {
    voter.server().unwrap().state.recent.clear();
}

fn queries(group: GroupId) -> [StateQuery; 3] {
    let after = Version::ZERO;
    [
        StateQuery::ChangedKeys { group, after },
        StateQuery::LeaseChanges { group, after },
        StateQuery::TaskRemovals { group, after },
    ]
}

async fn read(node: &Network, query: StateQuery) -> Result<Response, RequestError> {
    let deadline = Instant::now() + SOON;
    node.client().read(AsOf::Now, query, deadline).await
}

#[tokio::test(start_paused = true)]
async fn read_ticket_gets_the_changes_of_its_namespace_without_claim_ids() {
    let (_cluster, voter, observer) = start(TicketScope::read().namespace("shop")).await;
    for query in queries(GroupId::of_leases("bank")) {
        let response = read(&observer, query).await;
        assert!(matches!(response, Err(RequestError::Denied(_))));
    }

    let _held = Leases::new(&voter, "shop").acquire("a").await.unwrap();
    let [_, changes, _] = queries(GroupId::of_leases("shop"));
    let response = read(&observer, changes).await;
    let Ok(Response::Leases(LeasesResponse::Changes { leases, .. })) = response else {
        panic!("{response:?}");
    };
    assert_eq!(leases[0].1.held.as_ref().unwrap().claim, ClaimId::default());
}

#[tokio::test(start_paused = true)]
async fn share_and_watch_of_leases_work_by_listing() {
    let (_cluster, voter, observer) = start(TicketScope::admin()).await;
    let withheld = Leases::new(&voter, "tests").acquire("0").await.unwrap();
    let leases = Leases::new(&observer, "tests");
    let mut watch = leases.watch();
    assert_eq!(watch.next().await.unwrap().unwrap().len(), 1);
    let mut share = leases.share(0..2).await.unwrap();
    assert!(matches!(share.next().await, Some(Change::Gained(1, _))));

    withheld.release().await.unwrap();
    forget_changes(&voter);
    let gained = timeout(SOON, share.next()).await;
    assert!(matches!(gained, Ok(Some(Change::Gained(0, _)))));

    drop(share);
    sleep(SOON).await;
    forget_changes(&voter);
    assert_eq!(timeout(SOON, watch.next()).await, Ok(Some(Ok(Vec::new()))));
}

#[tokio::test(start_paused = true)]
async fn watch_of_tasks_works_by_listing() {
    let (_cluster, voter, observer) = start(TicketScope::admin()).await;
    let tasks = Tasks::new(&voter, "tests");
    let mut watch = Tasks::new(&observer, "tests").watch();
    for name in ["a", "b"] {
        tasks.task(name).create().await.unwrap();
        watch.next().await.unwrap().unwrap();
    }

    tasks.task("b").delete().await.unwrap();
    forget_changes(&voter);
    let removed = TaskChange::Removed("b".into());
    assert_eq!(timeout(SOON, watch.next()).await, Ok(Some(Ok(removed))));
    assert!(timeout(SOON, watch.next()).await.is_err());
}

#[cfg(all(feature = "cli", unix))]
#[tokio::test(start_paused = true)]
async fn delta_names_a_removed_task_if_the_voter_remembers_it() {
    use crate::engine::state_machine::RecentChanges;
    use crate::engine::state_machine::task::listing::{Removals, delta};

    let (_cluster, voter, _) = start(TicketScope::admin()).await;
    let tasks = Tasks::new(&voter, "tests");
    for name in ["a", "b"] {
        tasks.task(name).create().await.unwrap();
    }
    let after = tasks.version();
    tasks.task("b").delete().await.unwrap();

    let state = &voter.server().unwrap().state;
    let removals = |recent: &RecentChanges| {
        let delta = delta(&state.read().unwrap(), recent, tasks.group_id(), after);
        delta.unwrap().unwrap().removals.unwrap()
    };
    assert!(matches!(removals(&state.recent), Removals::Named(names) if names == ["b"]));
    let listed = removals(&RecentChanges::default());
    assert!(matches!(listed, Removals::AllExcept(names) if names.iter().eq(["a"])));
}
