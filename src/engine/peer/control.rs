//! The peer layer's own requests, and their handler: bootstrap, notices of membership changes, and
//! queries about a node. They need no `Handler`, so they work on observers and before Raft has
//! started.
//!
//! Only voters may send these requests, except for `Unreachable`, which any linked node may send.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use crate::codec::{AtMost, Decode, Encode, versioned};
use crate::engine::peer::Handler;
use crate::engine::peer::identity::{Identity, Member, NetworkProposal, ProposalRejection};
use crate::engine::peer::link::registry::Links;
use crate::engine::peer::link::{Peer, kind};
use crate::engine::peer::voter_list::VOTERS_MAX;
use crate::engine::peer::{MembershipPosition, Work};
use crate::id::{NetworkId, NodeId};

const VERSION: u8 = 1;

/// How long a node may take to report its work before it counts as dead, and so as having none.
pub(super) const WORK_TIMEOUT: Duration = Duration::from_secs(1);

/// As many as a log remembers, including those of former voters.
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
    /// Requests the voters that this one cannot reach. Requires feature level 2.
    Unreachable,
    /// Requests the synced record numbers that this voter remembers of the others. Releases before
    /// 0.1.4 reject it.
    RecordNumbers,
    /// Requests whether the node, which may be an observer, needs a quorum for work that it has
    /// begun. Releases before 0.1.5 reject it.
    Work,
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
}

/// The state that decides whether a voter can found a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct BootstrapState {
    /// The names of its configured voters, sorted.
    pub(crate) configured: Vec<String>,
    /// The last proposal that it accepted.
    pub(crate) accepted: Option<NetworkId>,
    /// Whether it has a log or a cluster, and thus may have voted.
    pub(crate) has_log: bool,
}

versioned!(VERSION: ControlRequest, ControlResponse);

pub(crate) fn local_state(links: &Links) -> BootstrapState {
    let identity = links.local.identity();
    let identity = identity.borrow();
    BootstrapState {
        configured: links.contacts.configured_names(),
        accepted: identity.proposal().map(|proposal| proposal.network),
        has_log: has_log(links, &identity),
    }
}

fn has_log(links: &Links, identity: &Identity) -> bool {
    identity.network.is_some() || links.local.store().is_some_and(|store| store.has_log())
}

/// Returns the voters that this node cannot reach, each with the reason.
pub(crate) fn unreachable_voters(links: &Links) -> Vec<(String, String)> {
    let local_name = links.local.identity().borrow().name.clone();
    let names: BTreeSet<_> = links.voters().into_iter().map(|voter| voter.name).collect();
    let others = names.into_iter().filter(|name| *name != local_name);
    let unreachable = others.filter(|name| links.peer_named(name).is_none());
    let link_error = |name: &str| links.link_error(name).map(|error| error.to_string());
    let unreachable = unreachable.map(|name| {
        let reason = link_error(&name).unwrap_or_else(|| "not connected".into());
        (name, reason)
    });
    unreachable.take(VOTERS_MAX).collect()
}

/// Returns the response to a stopping voter: this node's work, or else that of its observers.
async fn report_work(links: &Links) -> Work {
    let local = links.local_work();
    if local != Work::Idle {
        return local;
    }

    // Half the time, so that one dead observer does not make this voter look dead too.
    let peers = links.peers();
    let observers = peers.iter().filter(|peer| !peer.is_voter());
    let requests = observers.map(|peer| request_work(links, peer.id, WORK_TIMEOUT / 2));
    let responses = join_all(requests).await;
    responses.into_iter().flatten().max().unwrap_or(Work::Idle)
}

/// Returns `None` if the node has left, is unresponsive or runs a release before 0.1.5.
pub(super) async fn request_work(links: &Links, node: NodeId, limit: Duration) -> Option<Work> {
    let link = links.link(node)?;
    let request = link.request(kind::CONTROL, ControlRequest::Work.encode());
    let response = timeout(limit, request).await.ok()?.ok()?;

    match ControlResponse::decode(&response) {
        Ok(ControlResponse::Work(work)) => Some(work),
        _ => None,
    }
}

/// Handles an encoded request. A malformed or unauthorized one is rejected.
pub(crate) async fn handle_request(links: &Arc<Links>, peer: &Peer, request: &[u8]) -> Vec<u8> {
    let response = match ControlRequest::decode(request) {
        Ok(ControlRequest::Unreachable) => {
            ControlResponse::Unreachable(AtMost::new(unreachable_voters(links)))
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

async fn handle_voter_request(
    links: &Arc<Links>,
    peer: &Peer,
    request: ControlRequest,
) -> ControlResponse {
    let rejection = Err(ProposalRejection::Retry);
    let (shared, peer_network) = (links.clone(), peer.network);
    let result = match request {
        ControlRequest::State => return ControlResponse::State(local_state(links)),
        ControlRequest::RecordNumbers => {
            let numbers = links
                .local
                .store()
                .into_iter()
                .flat_map(|it| it.peers_synced());
            let numbers = AtMost::new(numbers.take(RECORD_NUMBERS_MAX).collect());
            let members_index = links.local.store().map_or(0, |store| store.members_index());
            return ControlResponse::RecordNumbers {
                numbers,
                members_index,
            };
        }
        ControlRequest::Unreachable | ControlRequest::Work => {
            return ControlResponse::Rejected(ProposalRejection::Retry);
        }
        ControlRequest::Propose { proposal, previous } => {
            let names = proposal.members.iter().map(|member| &member.name);
            let matches_configured = names.eq(&links.contacts.configured_names());
            let update = links.update_identity(move |identity| {
                if matches_configured && !has_log(&shared, identity) {
                    identity.accept(proposal, previous)
                } else {
                    rejection
                }
            });
            update.await
        }
        ControlRequest::Invite { members } => {
            let update = links.update_identity(move |identity| {
                let is_member = members.iter().any(|member| member.id == identity.id);
                let network = peer_network
                    .filter(|_| is_member)
                    .ok_or(ProposalRejection::Retry)?;
                // Only an empty disk may join. A voter that has already joined this cluster accepts
                // the invitation again, which makes it idempotent.
                if !has_log(&shared, identity) {
                    identity.join(network);
                    shared.set_members(&[], &members);
                }
                if identity.network == Some(network) {
                    Ok(())
                } else {
                    rejection
                }
            });
            update.await
        }
        ControlRequest::Removed { members_at } => {
            let update = links.update_identity(move |identity| {
                let is_same_network =
                    identity.network.is_some() && identity.network == peer_network;
                // A voter with a rolled-back disk may lead alone and announce a removal from an
                // outdated membership.
                let (term, index) = members_at;
                let position = MembershipPosition { term, index };
                let is_stale = |handler: Arc<dyn Handler>| handler.is_member_since(position);
                let is_removed = is_same_network && !shared.handler().is_some_and(is_stale);
                identity.is_removed |= is_removed;
                if is_removed { Ok(()) } else { rejection }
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
