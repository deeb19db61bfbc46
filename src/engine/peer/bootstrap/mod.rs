//! Cluster bootstrap: how a voter with an empty disk founds or joins a cluster.
//!
//! A new disk is indistinguishable from one that lost its data, so bootstrap requires unanimity
//! rather than a quorum. It is a two-phase agreement that starts only when every configured voter
//! reports the same voter list, no log and no cluster:
//!
//! ```text
//! all have the same list and no data   -> the first by name proposes a cluster ID
//! all have accepted the proposal       -> the proposer joins that cluster
//! a peer has joined what was accepted  -> this voter joins too
//! a peer has joined another cluster    -> this voter stays unjoined until invited
//! ```
//!
//! Every step is durable before any peer learns of it. After a crash a voter resumes from its saved
//! identity, and a new proposal replaces one that no voter has joined.
//!
//! A voter with a [`guard`] neither proposes nor accepts, so no cluster starts until it has a
//! [`permit`].

#[cfg(any(test, all(feature = "cli", unix)))]
pub(crate) mod init;
pub(crate) mod wait_reason;

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use tracing::level_filters::LevelFilter;

use super::control::{self, ControlRequest, ControlResponse, permit};
use super::identity::{Identity, Member, NetworkProposal};
use super::link::checked::Purpose;
use super::link::registry::Links;
use super::link::{CallError, Peer};
use super::{MembershipPosition, guard};
use crate::engine::peer::missing::{MissingReason, not_linked_reason, unlinked_voters};
use crate::id::{NetworkId, NodeId};
use wait_reason::{FirstStart, WaitReason};

/// How long a response may take. Accepting a proposal costs two fsyncs, and each retry is a new
/// proposal, so a timeout that is too short would prevent the bootstrap permanently.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay between attempts, before jitter.
const RETRY_INTERVAL_MS: u64 = 250;

/// How often an observer asks empty voters whether they have reached each other.
const OBSERVE_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait before logging what blocks the bootstrap.
const WARN_DELAY: Duration = Duration::from_millis(1_000);

/// The cluster that a voter has joined, and its initial membership if the voter is a founder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BootstrapOutcome {
    pub(crate) network: NetworkId,
    pub(crate) initialize: Option<InitialMembership>,
}

/// The initial Raft membership, with which every founder begins its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InitialMembership {
    pub(crate) members: Vec<Member>,
    /// Whether this voter is the first by name, which campaigns before the others.
    pub(crate) is_first: bool,
}

/// A fatal bootstrap error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BootstrapError {
    #[error("the data directory has a log but no voter identity; restore the whole directory")]
    NoIdentity,
    #[error(
        "cannot save this voter's identity: {0}; check the disk, its free space (df -h), its free \
         inodes (df -i) and any quota, which df may not show, then restart"
    )]
    SaveFailed(#[from] io::Error),
}

/// Drives the bootstrap until this voter belongs to a cluster, returning immediately if it already
/// does. Passes what it is waiting for to `report`.
///
/// # Cancel safety
///
/// Cancel safe: the next call resumes from the saved identity.
pub(crate) async fn run(
    links: &Arc<Links>,
    report: impl Fn(WaitReason),
) -> Result<BootstrapOutcome, BootstrapError> {
    let had_joined = links.local.network().is_some();
    let started_at = Instant::now();
    let outcome = tokio::select! {
        biased;
        outcome = wait_until_joined(links, report) => outcome?,
        never = permit::permit_by_id(links) => match never {},
    };

    if !had_joined && outcome.initialize.is_some() {
        log_start(links, outcome.network, started_at.elapsed());
    }
    Ok(outcome)
}

/// Logs the start of a cluster. On a disk that is a warning, because nothing else shows that a
/// volume is missing or that a relative path has led to another directory.
fn log_start(links: &Links, cluster_id: NetworkId, waited: Duration) {
    let store = links.local.store();

    match store.as_ref().and_then(|store| store.dir()) {
        Some(dir) => tracing::warn!(%cluster_id, ?dir, "a new cluster has started"),
        // After a warning about the wait, a log that has only warnings must also show its end.
        None if waited >= WARN_DELAY => tracing::warn!(%cluster_id, "a new cluster has started"),
        None => tracing::info!(%cluster_id, "a new cluster has started"),
    }
}

async fn wait_until_joined(
    links: &Arc<Links>,
    report: impl Fn(WaitReason),
) -> Result<BootstrapOutcome, BootstrapError> {
    let mut changes = links.changes();
    let mut identity_rx = links.local.identity();
    let mut started_at = Instant::now();
    let mut was_guarded = guard::is_guarded(links);
    let mut last_logged = WaitReason::Nothing;

    loop {
        changes.mark_unchanged();
        let identity = identity_rx.borrow_and_update().clone();
        let has_log = links.local.store().is_some_and(|store| store.has_log());

        if let Some(network) = identity.network {
            report(WaitReason::Nothing);
            return Ok(BootstrapOutcome {
                network,
                initialize: initial_membership(&identity),
            });
        }

        if has_log {
            return Err(BootstrapError::NoIdentity);
        }

        let Some(reason) = try_bootstrap(links, &identity).await? else {
            continue;
        };

        // This voter's own proposal also changes its identity. Mark that change as seen, or a
        // rejected proposal would be retried without any delay.
        if identity_rx.borrow_and_update().network.is_some() {
            continue;
        }

        // A permit starts the bootstrap anew, and its ordinary steps are no cause for a warning.
        let is_guarded = matches!(reason, WaitReason::Guarded { .. });
        if was_guarded && !is_guarded {
            started_at = Instant::now();
        }
        was_guarded = is_guarded;

        if reason != last_logged && started_at.elapsed() >= WARN_DELAY {
            tracing::warn!(voter = identity.name, "not serving yet: {reason}");
            if is_guarded {
                print_if_unlogged(&identity.name, &reason);
            }
            last_logged = reason.clone();
        }
        report(reason);

        let retry_delay = links.context.jittered(RETRY_INTERVAL_MS);
        let changed = async {
            tokio::select! {
                _ = changes.changed() => {}
                _ = identity_rx.changed() => {}
            }
        };
        let _ = timeout(retry_delay, changed).await;
    }
}

/// Prints why a guarded voter waits if the program has no `tracing` subscriber. Only an operator
/// can end that wait, and a call that waits for a quorum would otherwise hang without a word.
fn print_if_unlogged(voter: &str, reason: &WaitReason) {
    // The unit tests have no subscriber either, and the harness would not capture this.
    if LevelFilter::current() == LevelFilter::OFF && !cfg!(test) {
        let _ = writeln!(
            io::stderr(),
            "raft-once: {voter} is not serving yet: {reason}"
        );
    }
}

/// Tells an observer's `report` whenever its voters begin or cease to wait for a first start. It
/// sends requests only while no linked voter has a cluster.
pub(crate) async fn observe(links: &Links, report: impl Fn(WaitReason)) -> ! {
    let mut changes = links.changes();
    loop {
        changes.mark_unchanged();
        let may_wait = wait_reason::reaches_only_empty_voters(links);
        if may_wait && control::request_all_empty(links).await {
            report(WaitReason::AllEmpty);
        } else {
            report(WaitReason::Nothing);
        }

        // Neither fails, because `links` owns the sender.
        if may_wait {
            let _ = timeout(OBSERVE_INTERVAL, changes.changed()).await;
        } else {
            let _ = changes.changed().await;
        }
    }
}

/// Returns the initial membership if this voter is a founder.
fn initial_membership(identity: &Identity) -> Option<InitialMembership> {
    let proposal = identity.proposal()?;
    let rank = proposal
        .members
        .iter()
        .position(|member| member.id == identity.id)?;

    Some(InitialMembership {
        members: proposal.members.clone(),
        is_first: rank == 0,
    })
}

/// Makes one bootstrap attempt. Returns what blocks it, or `None` if it made progress.
async fn try_bootstrap(
    links: &Arc<Links>,
    local: &Identity,
) -> Result<Option<WaitReason>, BootstrapError> {
    // A peer that has joined a cluster may show that a proposal which this voter accepted has
    // succeeded, or that it no longer can.
    let peers = links.peers();
    let joined_peers: Vec<_> = peers
        .iter()
        .filter_map(|peer| Some((peer.name()?, peer.id, peer.network?)))
        .collect();
    for &(_, id, network) in &joined_peers {
        let observe = move |identity: &mut Identity| identity.observe_joined_peer(id, network);
        links.update_identity(observe).await?;
    }

    if links.local.network().is_some() {
        return Ok(None);
    }

    // If a peer has joined a cluster and this voter could not, it must wait for an invitation.
    // Include peers that are not in the configured list: the list may be outdated and the cluster
    // may have moved to other voters.
    let mut members: Vec<_> = joined_peers
        .into_iter()
        .map(|(name, ..)| name.to_owned())
        .collect();
    if !members.is_empty() {
        members.sort_unstable();
        return Ok(Some(unjoined_reason(links, local, members)));
    }

    if guard::is_guarded(links) {
        return Ok(Some(guarded_reason(links, local)));
    }

    // Phase one: check that every other voter is empty, and learn which proposal it last accepted.
    let configured = &links.configured_names();
    let others = configured.iter().filter(|name| **name != local.name);
    let requests = others.map(|name| async move {
        let response = query_state(links, name, configured).await;
        response.map_err(|missing| (name.clone(), missing))
    });
    let mut ready = Vec::new();
    let mut missing = Vec::new();
    for response in join_all(requests).await {
        match response {
            Ok(voter) => ready.push(voter),
            Err(reason) => missing.push(reason),
        }
    }

    // Only the first voter by name proposes, which avoids competing proposals.
    if missing.is_empty()
        && let Some(first) = configured.first()
    {
        if *first != local.name {
            missing.push((first.clone(), MissingReason::IsProposer));
        } else {
            missing = propose(links, local, ready).await?;
        }
        if missing.is_empty() {
            return Ok(None);
        }
    }

    Ok(Some(WaitReason::MissingVoters(missing)))
}

/// Explains why this voter is not part of the cluster that the voters in `members` have joined.
fn unjoined_reason(links: &Links, local: &Identity, members: Vec<String>) -> WaitReason {
    let configured = links.configured_names();
    let has_empty_disk = |name: &&String| {
        let peer = links.peer_named(name);
        **name == local.name || peer.is_some_and(|peer| peer.network.is_none())
    };
    let empty_count = configured.iter().filter(has_empty_disk).count();

    let is_quorum_empty = 2 * empty_count > configured.len();
    if is_quorum_empty {
        WaitReason::QuorumUnjoined { members }
    } else {
        WaitReason::Unjoined {
            name: local.name.clone(),
            members,
            consent: guard::local_consent(links),
        }
    }
}

/// Explains the wait of a guarded voter that reaches no voter with a cluster.
fn guarded_reason(links: &Links, local: &Identity) -> WaitReason {
    let first_id = match links.configured_names().first() {
        Some(first) if *first != local.name => links.peer_named(first).map(|peer| peer.id),
        _ => Some(local.id),
    };

    let guard = guard::local_guard(links);
    let is_unknown = |id: &NodeId| !permit::is_empty_voter(links, *id);
    let first_start = FirstStart {
        cluster: local.network_name.clone(),
        configured_by: guard.map(|it| it.configured_by).unwrap_or_default(),
        first_id,
        unknown_id: guard.and_then(|it| it.bootstrap_id).filter(is_unknown),
        temporary_storage: guard::local_obstacle(links),
    };

    WaitReason::Guarded {
        unreached: unlinked_voters(links, links.configured_names()),
        first_start,
    }
}

/// Checks that a voter can found a cluster with this one. Returns it with the proposal that it last
/// accepted.
async fn query_state(
    links: &Links,
    name: &str,
    configured: &[String],
) -> Result<(Arc<Peer>, Option<NetworkId>), MissingReason> {
    let peer = links
        .peer_named(name)
        .ok_or_else(|| not_linked_reason(links, name))?;

    let peer_state = match send_request(links, peer.id, ControlRequest::State).await {
        Some(ControlResponse::State(state)) => state,
        Some(ControlResponse::Guarded { .. }) => return Err(MissingReason::Guarded),
        _ => return Err(MissingReason::Unresponsive),
    };

    if peer_state.configured != configured {
        return Err(MissingReason::ListMismatch(peer_state.configured));
    }
    if peer_state.has_log {
        return Err(MissingReason::HasLog);
    }
    Ok((peer, peer_state.accepted))
}

/// Phase two: proposes a new cluster and joins it if every voter accepts. Returns the voters that
/// did not.
///
/// `others` pairs each voter with the proposal that it reported in phase one. Accepting is a
/// compare-and-swap against that proposal, so a delayed request cannot replace a newer one.
async fn propose(
    links: &Arc<Links>,
    local: &Identity,
    others: Vec<(Arc<Peer>, Option<NetworkId>)>,
) -> Result<Vec<(String, MissingReason)>, BootstrapError> {
    // The cluster's ID records the highest feature level that all founders support.
    let local_member = links.local.member();
    let members = others.iter().filter_map(|(peer, _)| peer.voter.clone());
    let levels = others.iter().map(|(peer, _)| peer.level);
    let level = levels.fold(links.config.level, u32::min);
    let proposal = NetworkProposal {
        network: NetworkId::founded_at(level, links.context.random()),
        members: local_member.into_iter().chain(members).collect(),
    };

    // Accept the proposal locally first, so that it is durable before any peer learns of it.
    let local_previous = local.proposed_network();
    let local_proposal = proposal.clone();
    let accept = move |identity: &mut Identity| identity.accept(local_proposal, local_previous);
    if let Err(reason) = links.update_identity(accept).await? {
        return Ok(vec![(local.name.clone(), MissingReason::Rejected(reason))]);
    }

    let requests = others.into_iter().map(|(peer, previous)| {
        let proposal = proposal.clone();
        async move {
            let request = ControlRequest::Propose { proposal, previous };
            let reason = match send_request(links, peer.id, request).await {
                Some(ControlResponse::Accepted) => return None,
                Some(ControlResponse::Rejected(reason)) => MissingReason::Rejected(reason),
                Some(ControlResponse::Guarded { .. }) => MissingReason::Guarded,
                _ => MissingReason::Unresponsive,
            };
            Some((peer.name().unwrap_or_default().to_owned(), reason))
        }
    });
    let missing: Vec<_> = join_all(requests).await.into_iter().flatten().collect();

    if missing.is_empty() {
        let commit = move |identity: &mut Identity| identity.commit(proposal.network);
        links.update_identity(commit).await?;
    }
    Ok(missing)
}

/// Sends a bootstrap request. Returns `None` if no valid response arrives in time.
pub(super) async fn send_request(
    links: &Links,
    voter: NodeId,
    request: ControlRequest,
) -> Option<ControlResponse> {
    control::request(links, voter, request, RESPONSE_TIMEOUT).await
}

/// Notifies an unjoined voter, or one that missed the bootstrap, that it is a member of this
/// leader's cluster. Call this only after the membership is committed. Idempotent. The voter
/// reconnects after joining.
pub(crate) async fn invite(
    links: &Links,
    voter: NodeId,
    members: Vec<Member>,
) -> Result<(), CallError> {
    notify(links, voter, ControlRequest::Invite { members }).await
}

/// Notifies a voter that it has been removed. Call this only after the removal is committed.
/// `members_at` is the term and index of the membership entry.
pub(crate) async fn notify_removed(
    links: &Links,
    voter: NodeId,
    members_at: MembershipPosition,
) -> Result<(), CallError> {
    let members_at = (members_at.term, members_at.index);
    notify(links, voter, ControlRequest::Removed { members_at }).await
}

/// Sends a notice of a membership change, once the link to the voter has passed its checks.
async fn notify(links: &Links, voter: NodeId, request: ControlRequest) -> Result<(), CallError> {
    let link = links.link(voter).ok_or(CallError::NoLink(voter))?;

    // The checks may reveal that this leader is an old copy, which would remove the real members.
    let link = links.checked(link, Purpose::Requests).await?;
    let response = link.notify(request.encode()).await;

    match response.map(|bytes| ControlResponse::decode(&bytes)) {
        Ok(Ok(ControlResponse::Rejected(_))) => Err(CallError::NotJoined(voter)),
        // A voter that joins closes its links, so a lost response counts as success.
        _ => Ok(()),
    }
}
