//! The permission to start a cluster, which lifts the [guard](crate::engine::peer::guard) of empty
//! voters for a moment.
//!
//! ```text
//! `once init`                      -- Init -->   any voter
//! that voter, or one with the ID   -- Permit --> every voter, which then bootstraps as usual
//! ```
//!
//! A permit is a short lease that is kept in memory, so it survives neither its caller nor the loss
//! of a disk. The ID in a voter's configuration does survive both, but it names one empty data
//! directory, and means nothing once that has joined a cluster or is lost.
//!
//! The bootstrap is unanimous, so it is harmless if only some voters get a permit.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::{
    ControlRequest, ControlResponse, REACTION_TIMEOUT, local_state, request, unreachable_voters,
};
use crate::codec::AtMost;
use crate::engine::peer::guard::{self, local_guard};
use crate::engine::peer::link::Peer;
use crate::engine::peer::link::registry::Links;
use crate::engine::peer::missing::format_missing;
use crate::id::NodeId;

/// How often a permit is renewed.
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_millis(250);

/// Takes a permit for a cluster of `voters`, or says why this voter cannot found one.
pub(super) fn take_permit(links: &Links, voters: &[String]) -> Result<(), String> {
    let name = links.local.name();
    let state = local_state(links);
    if state.configured != voters {
        return Err(format!(
            "{name} was started with the voters {}; start every voter, and `once init`, with the \
             same list",
            state.configured.join(", ")
        ));
    }

    if let Some(kind) = guard::local_obstacle(links) {
        return Err(format!(
            "{name} keeps its data on temporary storage ({kind}); give it a persistent volume"
        ));
    }

    let missing = describe_unreachable(links);
    if !missing.is_empty() {
        return Err(format!("{name} does not reach {missing}"));
    }
    if state.has_log || !guard::are_all_empty(links) {
        return Err(format!("{name} has data, or reaches a voter that has"));
    }

    links.permit.renew();
    Ok(())
}

/// Lists the voters that this node cannot reach, each with the reason.
pub(crate) fn describe_unreachable(links: &Links) -> String {
    format_missing(&unreachable_voters(links))
}

/// Gives a permit to this voter and to all the others, or says what prevents a cluster of `voters`.
pub(super) async fn permit_all(links: &Links, voters: &[String]) -> Result<(), String> {
    take_permit(links, voters)?;

    let peers = voters.iter().filter_map(|name| links.peer_named(name));
    let requests = peers.map(|peer| async move {
        let voters = AtMost::new(voters.to_vec());
        let permit = ControlRequest::Permit { voters };
        find_obstacle(links, &peer, permit, REACTION_TIMEOUT).await
    });
    let obstacles: Vec<String> = join_all(requests).await.into_iter().flatten().collect();

    obstacles.is_empty().ok_or_else(|| obstacles.join("; "))
}

/// Sends `Init` or `Permit` to a voter, and returns the obstacle that it reports.
pub(crate) async fn find_obstacle(
    links: &Links,
    voter: &Peer,
    message: ControlRequest,
    limit: Duration,
) -> Option<String> {
    match request(links, voter.id, message, limit).await {
        Some(ControlResponse::Accepted) => None,
        Some(ControlResponse::Blocked(obstacle)) => Some(obstacle),
        _ => Some(format!("{voter} does not respond")),
    }
}

/// Returns whether the data directory with this ID belongs to a listed voter, and is empty.
pub(crate) fn is_empty_voter(links: &Links, id: NodeId) -> bool {
    let local = links.local.identity().borrow().clone();
    let has_id = |name: &String| {
        let peer = links.peer_named(name);
        peer.is_some_and(|peer| peer.id == id && peer.network.is_none())
    };

    (local.id == id && local.network.is_none()) || links.configured_names().iter().any(has_id)
}

/// Renews the permits of all voters for as long as the configured ID is that of an empty voter.
pub(crate) async fn permit_by_id(links: &Links) -> ! {
    let Some(id) = local_guard(links).and_then(|guard| guard.bootstrap_id) else {
        std::future::pending::<!>().await;
    };

    let voters = links.configured_names();
    let mut last_obstacle = None;
    let mut logged = None;
    loop {
        let is_due = is_empty_voter(links, id) && guard::are_all_empty(links);
        let obstacle = if is_due {
            permit_all(links, &voters).await.err()
        } else {
            None
        };

        // An obstacle that is gone by the next round was only a voter that had yet to connect.
        let is_news = obstacle == last_obstacle && obstacle != logged;
        if is_news && let Some(obstacle) = &obstacle {
            tracing::warn!(%id, "the ID cannot start the cluster: {obstacle}");
            logged = Some(obstacle.clone());
        }

        last_obstacle = obstacle;
        sleep(RENEW_INTERVAL).await;
    }
}
