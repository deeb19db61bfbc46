//! Keeps a stopping voter in the quorum while other nodes need it for work that they have begun.
//!
//! If all replicas of a service are stopped together, the idle voters would leave first, and the
//! others could not record their results. A stopping voter therefore polls each connected node,
//! voter or observer, until that has no work left.
//!
//! It also waits for a node that is not stopping, because signals do not arrive at the same moment,
//! and a service may finish its requests before it calls `shutdown`. Such a node may never become
//! idle, so that wait ends with the grace period.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::control::{ControlRequest, ControlResponse, Work};
use super::link::kind;
use super::link::registry::Links;
use crate::backoff::Backoff;
use crate::id::NodeId;

/// How long a node may take to respond before it counts as dead, and so as having no work.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// Waits until no connected node needs this voter. `grace_ends_at` limits the wait for nodes that
/// keep running. The caller must limit the wait for those that are stopping.
pub(crate) async fn wait_for_work_of_peers(links: &Links, grace_ends_at: Instant) {
    let peers = links.peers();
    let waits = peers
        .iter()
        .map(|peer| wait_for_work_of(links, peer.id, grace_ends_at));
    join_all(waits).await;
}

async fn wait_for_work_of(links: &Links, node: NodeId, grace_ends_at: Instant) {
    let mut backoff = POLL_BACKOFF;
    loop {
        let delay = backoff.next_delay();
        let grace_left = || grace_ends_at.saturating_duration_since(Instant::now());

        match request_work(links, node).await {
            Some(Work::Finishing) => sleep(delay).await,
            Some(Work::Running) if !grace_left().is_zero() => sleep(delay.min(grace_left())).await,
            Some(Work::Running | Work::Idle) | None => return,
        }
    }
}

/// Returns `None` if the node has left, is unresponsive or runs a release before 0.1.5.
async fn request_work(links: &Links, node: NodeId) -> Option<Work> {
    let link = links.link(node)?;
    let request = link.request(kind::CONTROL, ControlRequest::Work.encode());
    let response = timeout(RESPONSE_TIMEOUT, request).await.ok()?.ok()?;

    match ControlResponse::decode(&response) {
        Ok(ControlResponse::Work(work)) => Some(work),
        _ => None,
    }
}
