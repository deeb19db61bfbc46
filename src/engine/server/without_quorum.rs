//! Serves decided values while no read barrier passes (guarantee P13).
//!
//! A permanent record never changes, so any voter's copy satisfies every read. A voter still tries
//! the barrier first, because that also brings a cell's version up to date and proves that its
//! cluster has a quorum. It serves the record without one if the barrier cannot start, has failed,
//! or has waited for `BARRIER_DELAY_MAX`. `watch::session` does the same for a key that is added to
//! a watch.
//!
//! Beside a voter of another cluster, only a quorum shows which of the two clusters is current. A
//! node that knows of one therefore ignores records that have passed no barrier, and a voter that
//! knows of one sends none on a watch.
//!
//! Invariant: an empty slot is never served this way, because this voter may have missed its
//! decision.

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::{STEP_TIMEOUT, Server};
use crate::engine::peer::knows_other_cluster;
use crate::engine::protocol::{Response, StateQuery};

/// How long a decided value waits for a read barrier. A voter that keeps crashing or pausing can
/// make the quorum look connected although no barrier ever passes.
pub(super) const BARRIER_DELAY_MAX: Duration = STEP_TIMEOUT;

/// Returns whether this voter has started, and still belongs to its cluster.
pub(super) fn is_in_service(server: &Server) -> bool {
    server.voter.get().is_some() && server.links.local.retirement().is_none()
}

/// Returns the response to `query` if that is a permanent record. Its barrier is overdue at
/// `overdue_at`.
pub(super) async fn read_decided(
    server: &Server,
    query: &StateQuery,
    overdue_at: Instant,
) -> Option<Response> {
    if !query.is_of_permanent_slot() || !is_in_service(server) {
        return None;
    }

    // A new observer needs this long to dial the other voters. If it reaches the other cluster too,
    // it waits for a barrier. Otherwise that cluster is gone, as far as the observer can tell.
    if knows_other_cluster(&server.links) {
        sleep_until(overdue_at).await;
    }

    let response = server.disk_reads.execute(query.clone()).await;
    response.filter(Response::has_record)
}

/// Works like [`read_decided`] once the barrier is overdue or has lost its quorum, but never
/// returns without a record. Race it against that barrier.
pub(super) async fn read_decided_if_overdue(
    server: &Server,
    query: &StateQuery,
    overdue_at: Instant,
) -> Response {
    if query.is_of_permanent_slot() {
        let mut contact = server.leader_contact();
        let has_lost_quorum = contact.wait_for(|contact| !contact.has_quorum());
        let _ = timeout_at(overdue_at, has_lost_quorum).await;

        if let Some(response) = read_decided(server, query, overdue_at).await {
            return response;
        }
    }
    pending().await
}
