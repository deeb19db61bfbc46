//! The peer layer's own requests, and their handler: bootstrap, notices of membership changes, and
//! queries about a node. They need no `Handler`, so they work on observers and before Raft has
//! started.
//!
//! Only voters may send these requests. Any linked node may send `Unreachable`, and may learn from
//! `State` that a voter is guarded. `Init` needs the secret or an admin ticket.

pub(super) mod permit;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use crate::codec::{AtMost, Decode, Encode, versioned};
use crate::engine::peer::guard::{
    Consent, are_all_empty, is_guarded, local_consent, local_obstacle,
};
use crate::engine::peer::identity::{Identity, Member, NetworkProposal, ProposalRejection};
use crate::engine::peer::link::registry::Links;
use crate::engine::peer::link::{Link, Peer, kind};
use crate::engine::peer::missing::unlinked_voters;
use crate::engine::peer::voter_list::VOTERS_MAX;
use crate::engine::peer::{MembershipPosition, Standing, Work};
use crate::id::{NetworkId, NodeId};
use permit::{permit_all, take_permit};

const VERSION: u8 = 1;

/// How long a shutdown waits for anything that does not react: a node that it polls, the holder of
/// a lease that it has reported as lost, or a cluster without a quorum.
pub(crate) const REACTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The most record numbers in a response. A log remembers this many, including those of former
/// voters.
const RECORD_NUMBERS_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ControlRequest {
    /// Requests the voter's `BootstrapState`.
    State,
    /// Proposes a cluster. It is accepted only if `previous` is still the voter's current proposal.
    Propose {
        proposal: NetworkProposal,
        previous: Option<NetworkId>,
    },
    /// Announces that the sender's cluster has committed this disk as a member.
    Invite { members: Vec<Member> },
    /// Announces that this disk is no longer a member as of the membership entry with this term and
    /// index.
    Removed { members_at: (u64, u64) },
    /// Requests the voters that this one cannot reach.
    Unreachable,
    /// Requests the synced record numbers that this voter remembers of the others.
    RecordNumbers,
    /// Requests whether the node, which may be an observer, needs a quorum for work that it has
    /// begun.
    Work,
    /// Requests whether a stopping voter can rely on this one. `committed` is the highest index that
    /// the sender knows to be committed.
    Standing { committed: u64 },
    /// Asks a voter to send `Permit` to all voters, if its list has these names.
    Init { voters: AtMost<String, VOTERS_MAX> },
    /// Lifts a voter's guard for a moment, if its list has these names.
    Permit { voters: AtMost<String, VOTERS_MAX> },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ControlResponse {
    State(BootstrapState),
    Accepted,
    Rejected(ProposalRejection),
    /// The name of each unreachable voter, with the reason.
    Unreachable(AtMost<(String, String), VOTERS_MAX>),
    RecordNumbers {
        numbers: AtMost<(NodeId, u64), RECORD_NUMBERS_MAX>,
        /// The index of the last membership entry that the voter knows to be committed.
        members_index: u64,
    },
    Work(Work),
    Standing(Standing),
    /// The response to `State` and `Propose` of a voter that must not bootstrap a cluster.
    Guarded {
        /// Whether it wants to replace its old disk.
        consents: bool,
        /// Whether it is connected to every voter of its list, and none of them has a cluster.
        are_all_empty: bool,
    },
    /// The response to `Init` and `Permit` if no cluster can start, and to the `State` of a
    /// cluster's member if this voter must not join it. It has the reason for the operator.
    Blocked(String),
}

/// The state that decides whether a voter can found a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct BootstrapState {
    /// The names of the voter's configured voters, sorted.
    pub(crate) configured: Vec<String>,
    /// The last proposal that the voter accepted.
    pub(crate) accepted: Option<NetworkId>,
    /// Whether the voter has a log or a cluster, and thus may have voted.
    pub(crate) has_log: bool,
}

versioned!(VERSION: ControlRequest, ControlResponse);

fn local_state(links: &Links) -> BootstrapState {
    let identity = links.local.identity();
    let identity = identity.borrow();
    BootstrapState {
        configured: links.configured_names(),
        accepted: identity.proposed_network(),
        has_log: has_log(links, &identity),
    }
}

fn has_log(links: &Links, identity: &Identity) -> bool {
    identity.network.is_some() || links.local.store().is_some_and(|store| store.has_log())
}

/// Returns the voters that this node cannot reach, each with the reason.
pub(crate) fn unreachable_voters(links: &Links) -> Vec<(String, String)> {
    let voters = unlinked_voters(links, links.voter_names()).into_iter();
    let voters = voters.map(|(name, reason)| (name, reason.to_string()));
    voters.take(VOTERS_MAX).collect()
}

/// Returns the response to a stopping voter: this node's work, or else that of its observers.
async fn report_work(links: &Links) -> Work {
    let local = links.local_work();
    if local != Work::Idle {
        return local;
    }

    // The observers get half of the timeout, so that this voter still responds in time if one of
    // them is dead.
    let peers = links.peers();
    let observers = peers.iter().filter(|peer| !peer.is_voter());
    let observers: Vec<_> = observers.filter_map(|peer| links.link(peer.id)).collect();

    let requests = observers
        .iter()
        .map(|link| request_work(link, REACTION_TIMEOUT / 2));
    let responses = join_all(requests).await;
    let longest = responses
        .into_iter()
        .flatten()
        .max_by_key(|work| work.rank());
    longest.unwrap_or(Work::Idle)
}

/// Requests a node's work. Returns `None` if the node has left or is unresponsive.
pub(super) async fn request_work(link: &Link, limit: Duration) -> Option<Work> {
    match exchange(link, ControlRequest::Work, limit).await? {
        ControlResponse::Work(work) => Some(work),
        _ => None,
    }
}

/// Requests a voter's standing. Returns `None` if it does not respond.
pub(crate) async fn request_standing(
    links: &Links,
    voter: NodeId,
    committed: u64,
) -> Option<Standing> {
    let message = ControlRequest::Standing { committed };
    match request(links, voter, message, REACTION_TIMEOUT).await? {
        ControlResponse::Standing(standing) => Some(standing),
        _ => None,
    }
}

/// Asks a voter whether it wants to replace its old disk. Returns `None` if it does not respond.
pub(crate) async fn request_consent(links: &Links, voter: NodeId) -> Option<bool> {
    let response = request_state(links, voter).await?;
    Some(matches!(
        response,
        ControlResponse::Guarded { consents: true, .. }
    ))
}

/// Returns why a voter cannot be added to this voter's cluster, if it cannot.
pub(crate) async fn request_obstacle(links: &Links, voter: NodeId) -> Option<String> {
    match request_state(links, voter).await {
        Some(ControlResponse::Blocked(obstacle)) => Some(obstacle),
        Some(_) => None,
        None => Some("it does not respond".into()),
    }
}

/// Returns whether a linked voter refuses a bootstrap while all voters are empty.
///
/// That voter judges it, because the list of an observer may lack the voters that have data.
pub(super) async fn request_all_empty(links: &Links) -> bool {
    let peers = links.peers();
    let responses = join_all(peers.iter().map(|peer| request_state(links, peer.id))).await;

    responses.into_iter().flatten().any(|response| {
        matches!(
            response,
            ControlResponse::Guarded {
                are_all_empty: true,
                ..
            }
        )
    })
}

async fn request_state(links: &Links, voter: NodeId) -> Option<ControlResponse> {
    request(links, voter, ControlRequest::State, REACTION_TIMEOUT).await
}

/// Sends a request. Returns `None` if no valid response arrives within `limit`.
pub(super) async fn request(
    links: &Links,
    voter: NodeId,
    message: ControlRequest,
    limit: Duration,
) -> Option<ControlResponse> {
    let link = links.link(voter)?;
    exchange(&link, message, limit).await
}

/// Works like [`request`], on a given link.
pub(super) async fn exchange(
    link: &Link,
    message: ControlRequest,
    limit: Duration,
) -> Option<ControlResponse> {
    let sending = link.request(kind::CONTROL, message.encode());
    let response = timeout(limit, sending).await.ok()?.ok()?;
    ControlResponse::decode(&response).ok()
}

/// Handles an encoded request. A malformed or unauthorized one is rejected.
pub(crate) async fn handle_request(links: &Arc<Links>, peer: &Peer, request: &[u8]) -> Vec<u8> {
    let response = match ControlRequest::decode(request) {
        Ok(ControlRequest::Unreachable) => {
            ControlResponse::Unreachable(AtMost::new(unreachable_voters(links)))
        }
        Ok(ControlRequest::State)
            if peer.is_voter()
                && peer.network.is_some()
                && let Some(kind) = local_obstacle(links) =>
        {
            ControlResponse::Blocked(format!(
                "it keeps its data on temporary storage ({kind}), so give it a persistent volume"
            ))
        }
        Ok(ControlRequest::State | ControlRequest::Propose { .. }) if is_guarded(links) => {
            ControlResponse::Guarded {
                consents: local_consent(links) == Consent::Given,
                are_all_empty: are_all_empty(links),
            }
        }
        Ok(ControlRequest::Init { voters }) if links.local.is_voter() && may_init(peer) => {
            permit_response(permit_all(links, &voters).await)
        }
        Ok(ControlRequest::Work) if peer.is_voter() => {
            ControlResponse::Work(report_work(links).await)
        }
        Ok(request) if links.local.is_voter() && peer.is_voter() => {
            handle_voter_request(links, peer, request).await
        }
        _ => ControlResponse::Rejected(ProposalRejection::Retry),
    };
    response.encode()
}

/// Returns whether the peer has the secret or an admin ticket.
fn may_init(peer: &Peer) -> bool {
    peer.scope.is_none() || peer.is_operator()
}

fn permit_response(result: Result<(), String>) -> ControlResponse {
    match result {
        Ok(()) => ControlResponse::Accepted,
        Err(obstacle) => ControlResponse::Blocked(obstacle),
    }
}

/// Handles a request from one voter to another.
async fn handle_voter_request(
    links: &Arc<Links>,
    peer: &Peer,
    request: ControlRequest,
) -> ControlResponse {
    let task_links = links.clone();
    let peer_network = peer.network;

    // Queries return early. The other requests change the identity, and are accepted only
    // once that change is durable.
    let result = match request {
        ControlRequest::State => return ControlResponse::State(local_state(links)),
        ControlRequest::RecordNumbers => return record_numbers(links),
        ControlRequest::Permit { voters } => return permit_response(take_permit(links, &voters)),
        ControlRequest::Standing { committed } => {
            return ControlResponse::Standing(links.local_standing(committed).await);
        }
        // `handle_request` serves these itself.
        ControlRequest::Unreachable | ControlRequest::Work | ControlRequest::Init { .. } => {
            return ControlResponse::Rejected(ProposalRejection::Retry);
        }
        ControlRequest::Propose { proposal, previous } => {
            let names = proposal.members.iter().map(|member| &member.name);
            let matches_configured = names.eq(&links.configured_names());
            let update = links.update_identity(move |identity| {
                if matches_configured && !has_log(&task_links, identity) {
                    identity.accept(proposal, previous)
                } else {
                    Err(ProposalRejection::Retry)
                }
            });
            update.await
        }
        ControlRequest::Invite { members } => {
            let update = links.update_identity(move |identity| {
                accept_invitation(&task_links, identity, peer_network, &members)
            });
            update.await
        }
        ControlRequest::Removed { members_at } => {
            let (term, index) = members_at;
            let position = MembershipPosition { term, index };
            let update = links.update_identity(move |identity| {
                accept_removal(&task_links, identity, peer_network, position)
            });
            update.await
        }
    };

    match result {
        Ok(Ok(())) => ControlResponse::Accepted,
        Ok(Err(reason)) => ControlResponse::Rejected(reason),
        Err(error) => {
            tracing::error!(%error, "cannot save this voter's identity");
            ControlResponse::Rejected(ProposalRejection::Retry)
        }
    }
}

/// Returns the response to `ControlRequest::RecordNumbers`.
fn record_numbers(links: &Links) -> ControlResponse {
    let store = links.local.store();
    let remembered = store.as_ref().map_or_default(|store| store.peers_synced());
    let numbers = AtMost::new(remembered.into_iter().take(RECORD_NUMBERS_MAX).collect());
    let members_index = store.map_or(0, |store| store.members_index());

    ControlResponse::RecordNumbers {
        numbers,
        members_index,
    }
}

/// Joins the sender's cluster if `members` includes this disk.
fn accept_invitation(
    links: &Links,
    identity: &mut Identity,
    sender_network: Option<NetworkId>,
    members: &[Member],
) -> Result<(), ProposalRejection> {
    let network = sender_network.ok_or(ProposalRejection::Retry)?;
    let is_member = members.iter().any(|member| member.id == identity.id);
    if !is_member {
        return Err(ProposalRejection::Retry);
    }

    // Only an empty disk may join.
    if !has_log(links, identity) {
        identity.join(network);
        links.set_members(&[], members);
    }

    // A voter that has already joined this cluster accepts the invitation again, which makes it
    // idempotent.
    (identity.network == Some(network)).ok_or(ProposalRejection::Retry)
}

/// Records that the sender's cluster has removed this voter by the membership entry at `position`.
fn accept_removal(
    links: &Links,
    identity: &mut Identity,
    sender_network: Option<NetworkId>,
    position: MembershipPosition,
) -> Result<(), ProposalRejection> {
    let is_same_network = identity.network.is_some() && identity.network == sender_network;
    if !is_same_network {
        return Err(ProposalRejection::Retry);
    }

    // A voter with a rolled-back disk may lead alone and announce a removal from an outdated
    // membership.
    let is_still_member = links
        .handler()
        .is_some_and(|handler| handler.is_member_since(position));
    if is_still_member {
        return Err(ProposalRejection::Retry);
    }

    identity.is_removed = true;
    Ok(())
}
