//! Tests of the queries with which watches read only what has changed, and of the watches without
//! them.

use std::time::Duration;

use futures::StreamExt;
use tokio::time::{Instant, sleep, timeout};

use super::machines::{SimCluster, settings};
use crate::engine::node_state::RequestError;
use crate::engine::peer::TicketScope;
use crate::engine::protocol::{AsOf, LeasesResponse, Response, StateQuery};
use crate::engine::state_machine::level::{FLOOR, LEVEL};
use crate::engine::state_machine::task::ClaimId;
use crate::id::{GroupId, Version};
use crate::lease::{Change, Leases};
use crate::map::OnceMap;
use crate::node::Network;
use crate::task::{TaskChange, Tasks};

/// Shorter than the interval at which a watch of leases reads without a notification.
const SOON: Duration = Duration::from_secs(5);

/// Starts a voter whose build supports `level`, and an observer with a ticket for `scope`.
async fn start(level: u32, scope: TicketScope) -> (SimCluster, Network, Network) {
    let mut cluster = SimCluster::new(1);
    let mut builder = settings("a");
    builder.level = level;
    let voter = cluster.start_with('a', builder).await.unwrap();
    cluster.ready('a').await;

    let ticket = voter.ticket_for(scope).unwrap();
    let observer = Network::join_simulated(ticket, &cluster.net).await.unwrap();
    (cluster, voter, observer)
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
async fn older_voter_gets_no_query_that_it_cannot_decode() {
    let (_cluster, _voter, observer) = start(FLOOR, TicketScope::admin()).await;
    for query in queries(GroupId::of_leases("tests")) {
        assert_eq!(read(&observer, query).await, Ok(Response::Unavailable));
    }
}

#[tokio::test(start_paused = true)]
async fn older_voter_still_says_whether_a_map_contains_a_key() {
    let (_cluster, voter, observer) = start(FLOOR, TicketScope::admin()).await;
    let open = |node| {
        let expiring = OnceMap::<u8, u8>::expiring(node, "expiring", 100 * SOON);
        [OnceMap::writer(node, "permanent"), expiring]
    };

    for (written, read) in open(&voter).into_iter().zip(open(&observer)) {
        written.write(1, 1).await.unwrap();
        assert_eq!(read.contains_key(&1).await, Ok(true));
        assert_eq!(read.contains_key(&2).await, Ok(false));
    }
}

#[tokio::test(start_paused = true)]
async fn read_ticket_gets_the_changes_of_its_namespace_without_claim_ids() {
    let (_cluster, voter, observer) = start(LEVEL, TicketScope::read().namespace("shop")).await;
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
    let (_cluster, voter, observer) = start(FLOOR, TicketScope::admin()).await;
    let withheld = Leases::new(&voter, "tests").acquire("0").await.unwrap();
    let leases = Leases::new(&observer, "tests");
    let mut watch = leases.watch();
    assert_eq!(watch.next().await.unwrap().unwrap().len(), 1);
    let mut share = leases.share(0..2).await.unwrap();
    assert!(matches!(share.next().await, Some(Change::Gained(1, _))));

    withheld.release().await.unwrap();
    let gained = timeout(SOON, share.next()).await;
    assert!(matches!(gained, Ok(Some(Change::Gained(0, _)))));

    drop(share);
    sleep(SOON).await;
    assert_eq!(timeout(SOON, watch.next()).await, Ok(Some(Ok(Vec::new()))));
}

#[tokio::test(start_paused = true)]
async fn watch_of_tasks_works_by_listing() {
    let (_cluster, voter, observer) = start(FLOOR, TicketScope::admin()).await;
    let tasks = Tasks::new(&voter, "tests");
    let mut watch = Tasks::new(&observer, "tests").watch();
    for name in ["a", "b"] {
        tasks.task(name).create().await.unwrap();
        watch.next().await.unwrap().unwrap();
    }

    tasks.task("b").delete().await.unwrap();
    let removed = TaskChange::Removed("b".into());
    assert_eq!(timeout(SOON, watch.next()).await, Ok(Some(Ok(removed))));
    assert!(timeout(SOON, watch.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn feeds_of_a_map_work_without_its_keys() {
    let (_cluster, voter, observer) = start(FLOOR, TicketScope::admin()).await;
    let remote = OnceMap::<u32, u32>::reader(&observer, "map");
    let feeds = [0, 1].map(|key| tokio::spawn(remote.changes(key..=key).into_future()));
    sleep(SOON).await;

    let map = OnceMap::<u32, u32>::writer(&voter, "map");
    for (key, feed) in (0..).zip(feeds) {
        map.write(key, 7).await.unwrap();
        let (change, _) = timeout(SOON, feed).await.unwrap().unwrap();
        assert_eq!(change.unwrap().unwrap().key, key);
    }
}

#[cfg(all(feature = "cli", unix))]
#[tokio::test(start_paused = true)]
async fn delta_names_a_removed_task_if_the_voter_remembers_it() {
    use crate::engine::state_machine::RecentChanges;
    use crate::engine::state_machine::task::listing::{Removals, delta};

    let (_cluster, voter, _) = start(LEVEL, TicketScope::admin()).await;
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
