//! Vets each new link between voters for a rolled-back disk, before it carries any request.
//!
//! The handshake compares a voter's record number only with what its peer remembers. A peer that
//! was down remembers too little, and the two would form a quorum without the writes that the disk
//! has lost. Each end therefore first collects the numbers that all other voters remember:
//!
//! ```text
//! a (up, knows b = 90)      b (old copy at 40)      c (restarts, knows b = 40)
//! <- request -------------- learns 90: retires
//! <- request -------------------------------------- learns 90: pings b, gets 40, refuses it
//! ```
//!
//! The check at either end suffices. A voter that does not respond in time is skipped, because a
//! quorum must be able to restart without it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use super::own_disk::{check_own_membership, is_own_disk_current};
use crate::engine::peer::control::{self, ControlRequest, ControlResponse};
use crate::engine::peer::link::registry::Links;
use crate::engine::peer::link::{Link, code};
use crate::id::NodeId;

/// How long one request may take. It matches the handshake timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The other voters get at least this many of the link's own round trips to respond, because a
/// voter that is as distant as the peer needs three to connect and respond.
const ROUND_TRIPS: u32 = 4;

/// The highest synced record number that a voter remembers of each other voter.
type RecordNumbers = BTreeMap<NodeId, u64>;

/// Opens `link` for requests, or closes it.
pub(crate) async fn run_vetting(links: Arc<Links>, link: Arc<Link>) {
    let is_peer_current = vet(&links, &link).await == Some(true);

    // The same responses may have shown that this voter's own disk is an old copy.
    if is_peer_current && links.local.retirement().is_none() {
        let _ = link.vetted.set(());
    } else {
        let reason = "the check for a rolled-back disk did not finish";
        link.connection.close(code::REFUSED, reason);
    }
}

/// Returns whether the peer's disk is current as far as the voters know, or `None` if the peer does
/// not respond.
async fn vet(links: &Arc<Links>, link: &Link) -> Option<bool> {
    let started_at = Instant::now();

    // A witness may have become reachable together with this peer, so redial without a backoff.
    links.redials.send_replace(());
    let mut responses = consult_others(links, link);

    // Query the peer itself. Its response also proves that it has admitted this voter, and the time
    // that it takes is the link's round trip.
    exchange(links, link).await?;
    let wait = (ROUND_TRIPS * started_at.elapsed()).max(links.config.witness_timeout);

    // Find the highest number that a witness remembers of the peer's disk.
    let mut expected = 0;
    while let Ok(Some(numbers)) = timeout_at(started_at + wait, responses.recv()).await {
        expected = expected.max(numbers.get(&link.peer.id).copied().unwrap_or(0));
    }

    has_reached(links, link, expected).await
}

/// Queries the members at neither end of `link`, and returns a channel for their responses, which
/// closes when all queries have ended. The queries continue if the receiver is dropped, so that a
/// late response still closes the link to a stale disk.
fn consult_others(links: &Arc<Links>, link: &Link) -> mpsc::UnboundedReceiver<RecordNumbers> {
    let local_name = links.local.name();
    let mut names = links.contacts.member_names();
    names.retain(|name| *name != local_name && Some(name.as_str()) != link.peer.name());

    let (tx, rx) = mpsc::unbounded_channel();
    for name in names {
        let task_links = links.clone();
        let tx = tx.clone();
        links.context.spawn(async move {
            let response = timeout(RESPONSE_TIMEOUT, consult(&task_links, &name)).await;
            if let Ok(Some(numbers)) = response {
                let _ = tx.send(numbers);
            }
        });
    }
    rx
}

/// Checks this voter's own disk against the named voters, and never returns if it is stale. They
/// get `wait_min` to respond, or as long as a link's witnesses if that is longer.
///
/// A link alone proves nothing, because its acceptor registers it before the dialer has checked it.
pub(crate) async fn vet_own_disk(links: &Arc<Links>, names: &[String], wait_min: Duration) {
    let responses = join_all(names.iter().map(|name| consult(links, name)));
    let _ = timeout(wait_min.max(links.config.witness_timeout), responses).await;

    if links.local.retirement().is_some() {
        std::future::pending::<()>().await;
    }
}

/// Queries the named voter as soon as it is linked.
async fn consult(links: &Arc<Links>, name: &str) -> Option<RecordNumbers> {
    let mut changes = links.changes();
    loop {
        if let Some(link) = links.peer_named(name).and_then(|peer| links.link(peer.id))
            && let Some(numbers) = exchange(links, &link).await
        {
            return Some(numbers);
        }

        changes.changed().await.ok()?;
    }
}

/// Requests the numbers that the peer remembers, and checks this voter and all linked voters
/// against them. Returns `None` if the peer does not respond.
async fn exchange(links: &Arc<Links>, link: &Link) -> Option<RecordNumbers> {
    let response = control::exchange(link, ControlRequest::RecordNumbers, RESPONSE_TIMEOUT).await?;
    let ControlResponse::RecordNumbers {
        numbers,
        members_index,
    } = response
    else {
        return None;
    };

    for &(id, expected) in numbers.iter() {
        if id == links.local.id() {
            // This retires the voter if its log lacks the record.
            is_own_disk_current(links, expected);
        } else if let Some(other) = links.link(id).filter(|other| other.is_between_voters()) {
            // This closes the link to that voter if its log lacks the record.
            let task_links = links.clone();
            links.context.spawn(async move {
                has_reached(&task_links, &other, expected).await;
            });
        }
    }

    check_own_membership(links, members_index).await;
    Some(numbers.iter().copied().collect())
}

/// Returns whether the peer's log has reached record `expected`, or `None` if it does not respond.
///
/// If the log has not reached it, this closes the link and records the number, so that later
/// handshakes refuse the peer.
async fn has_reached(links: &Links, link: &Link, expected: u64) -> Option<bool> {
    // The peer may have written the record after it sent its last frame on this link. The response
    // to a ping carries its current number.
    if link.sync_tracker.max_received() < expected && !link.ping_within(RESPONSE_TIMEOUT).await {
        return None;
    }

    let has_reached = link.sync_tracker.max_received() >= expected;
    if !has_reached {
        let store = links.local.store()?;
        store.record_peer_synced(link.peer.id, expected);

        let reason = "another voter remembers a later state of this disk";
        link.connection.close(code::REFUSED, reason);
    }

    Some(has_reached)
}
