//! Keeps a stopping voter in the quorum while other nodes need it for work that they have begun.
//!
//! If all replicas of a service are stopped together, the idle voters would leave first, and the
//! others could not record their results. A stopping voter therefore polls the connected nodes,
//! voters and observers, until none has work left.
//!
//! It also waits for a node that is not stopping, because signals do not arrive at the same moment,
//! and a service may finish its requests before it calls `shutdown`. Such a node may never become
//! idle, so that wait ends with the grace period.
//!
//! An observer may not be connected to every voter, because it has just started or is backing off
//! after an outage. Each voter therefore also responds for its own observers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::Work;
use super::control::{WORK_TIMEOUT, request_work};
use super::link::registry::Links;
use crate::backoff::Backoff;
use crate::id::NodeId;

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

/// Waits until no connected node needs this voter. `grace_ends_at` limits the wait for nodes that
/// keep running. The caller must limit the wait for those that are stopping.
pub(crate) async fn wait_for_work_of_peers(links: &Links, grace_ends_at: Instant) {
    let mut backoff = POLL_BACKOFF;
    let mut unresponsive = BTreeSet::new();
    loop {
        // Each round includes the nodes that were idle, because they may have begun work since.
        let work = poll_peers(links, &mut unresponsive).await;

        let delay = backoff.next_delay();
        let grace_left = grace_ends_at.saturating_duration_since(Instant::now());
        match work {
            Work::Finishing => sleep(delay).await,
            Work::Running if !grace_left.is_zero() => sleep(delay.min(grace_left)).await,
            Work::Running | Work::Idle => return,
        }
    }
}

/// Returns the greatest `Work` that any connected node reports. A node that does not report its
/// work is added to `unresponsive` and skipped from then on, because it would delay every round.
async fn poll_peers(links: &Links, unresponsive: &mut BTreeSet<NodeId>) -> Work {
    let mut nodes: Vec<NodeId> = links.peers().iter().map(|peer| peer.id).collect();
    nodes.retain(|node| !unresponsive.contains(node));

    let requests = nodes
        .iter()
        .map(|node| request_work(links, *node, WORK_TIMEOUT));
    let responses = join_all(requests).await;

    let mut greatest = Work::Idle;
    for (node, response) in nodes.into_iter().zip(responses) {
        if let Some(work) = response {
            greatest = greatest.max(work);
        } else {
            unresponsive.insert(node);
        }
    }
    greatest
}
