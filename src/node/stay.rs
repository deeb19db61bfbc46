//! What a stopping voter does for its cluster: it hands over its leadership, and stays in the
//! quorum for as long as the work of other nodes needs it.
//!
//! The voter polls the others for their `Standing`, and leaves as soon as those that are ready form
//! a quorum without it. Voters that decide at the same moment cannot all leave: each has stopped
//! being ready before it asks, so the last one to ask sees all the others stopping.
//!
//! Until then it is needed, and also polls all nodes until none has work. It waits for a node that
//! is not stopping too, because signals do not arrive at the same moment, and a service may finish its
//! requests before it calls `shutdown`. Such a node may never become idle, so that wait is shorter.
//!
//! The stay has these limits:
//!
//! - A node's last report stands while its responses are late, but a node that does not respond in
//!   the first second counts as idle.
//! - A new observer has dialed only one voter, which alone knows of its work. That voter waits
//!   until the observer has had time for a second dial, but one that starts later, or is far away
//!   or overloaded, may have reached only a voter that leaves early.
//! - A lease alone keeps no voter unless its holder is stopping, because a lease that expires
//!   repeats no work. The same holds for what an HTTP client holds, because no node knows whether
//!   that client is stopping.
//! - A voter can be ready through the one that stops. If the others cannot reach each other, it
//!   still leaves, and their work cannot commit.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::backoff::Backoff;
use crate::engine::peer::{
    Audience, Links, REACTION_TIMEOUT, Standing, Work, WorkReports, request_standing,
    wait_for_new_observers,
};
use crate::engine::raft::Raft;
use crate::engine::raft::progress::known_commit_index;
use crate::id::NodeId;

/// How long a voter that is needed stays for nodes that are not stopping. It outlasts an ordinary
/// request, and ends within the 10 s that Docker allows by default.
pub(crate) const STAY_TIMEOUT: Duration = Duration::from_secs(8);

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

/// For how long after the start of its shutdown a voter that is needed stays. The shutdown's own
/// deadline limits the stay for a stopping voter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StayLimits {
    /// The limit for nodes that are not stopping.
    pub(crate) running: Duration,
    /// The limit for observers that are stopping.
    pub(crate) stopping_observers: Duration,
}

/// Transfers the leadership, if this voter has it, to the first voter that reports being ready.
///
/// An idle voter tests its disk before it responds, so the search can outlast the rest of the drain.
/// It then continues unless the shutdown is in a `hurry`, because `Raft::stop` would choose by the
/// logs alone, and could pick a voter whose disk hangs.
pub(super) async fn hand_over(raft: &Raft, links: &Links, hurry: &CancellationToken) {
    if !raft.is_leader() {
        return;
    }

    let mut standings = poll_standings(raft, links);
    while let Some(Some((voter, standing))) = hurry.run_until_cancelled(standings.next()).await {
        let is_ready = standing.is_some_and(|standing| standing.is_ready);
        if is_ready && raft.transfer_leadership_among(|id| id == voter).await {
            return;
        }
    }
}

/// Waits until no other node needs this voter, or until the limit for each one has passed.
pub(super) async fn wait_while_needed(
    raft: &Raft,
    links: &Links,
    began_at: Instant,
    limits: StayLimits,
) {
    tokio::select! {
        biased;
        () = wait_for_ready_quorum(raft, links) => {}
        () = wait_for_work(raft, links, began_at, limits) => {}
    }
}

/// Waits until the voters that are ready form a quorum without this one.
async fn wait_for_ready_quorum(raft: &Raft, links: &Links) {
    // Only this voter may know of a new observer's work. If it left now and the others were stopped
    // a moment later, they would not stay for that work.
    wait_for_new_observers(links).await;

    let mut backoff = POLL_BACKOFF;
    loop {
        let members = raft.members();
        if !members.is_voter(links.local.id()) {
            return;
        }

        let mut ready = BTreeSet::new();
        let mut standings = poll_standings(raft, links);
        while let Some((voter, standing)) = standings.next().await {
            if standing.is_some_and(|standing| standing.is_ready) {
                ready.insert(voter);
            }

            // Do not wait for the rest, which may be dead.
            if members.is_quorum(|id| ready.contains(id)) {
                return;
            }
        }

        sleep(backoff.next_delay()).await;
    }
}

/// Waits until no node has work that this voter still stays for.
async fn wait_for_work(raft: &Raft, links: &Links, began_at: Instant, limits: StayLimits) {
    let mut backoff = POLL_BACKOFF;
    let mut reports = WorkReports::default();
    let mut named = None;

    loop {
        reports.poll(links, STAY_TIMEOUT).await;
        let (audience, time_left) = audience_at(began_at.elapsed(), limits);
        reports.narrow(audience);

        // Staying helps nobody if there is no quorum even with this voter.
        let is_present =
            |id: &NodeId| *id == links.local.id() || links.is_linked(*id) || reports.contains(*id);
        if !raft.members().is_quorum(is_present) {
            return;
        }

        // A lock counts only while its holder may still turn out to be stopping too.
        let is_brief = began_at.elapsed() < REACTION_TIMEOUT;
        let min = if is_brief {
            Work::Holding
        } else {
            Work::Running
        };
        let Some(busy) = reports.busy_node(min) else {
            return;
        };

        // A brief stay is no cause for a warning, because it may only be for a commit in flight.
        if !is_brief && named.replace(busy.id) != Some(busy.id) {
            tracing::warn!(
                node = busy.to_string(),
                "this voter is stopping, but stays for the work of another node, because the voters \
                 that are ready form no quorum without it"
            );
        }

        sleep(backoff.next_delay().min(time_left)).await;
    }
}

/// Returns whom the voter still stays for after `elapsed`, and how long that remains so.
fn audience_at(elapsed: Duration, limits: StayLimits) -> (Audience, Duration) {
    if elapsed < limits.running {
        (Audience::All, limits.running - elapsed)
    } else if elapsed < limits.stopping_observers {
        (Audience::Finishing, limits.stopping_observers - elapsed)
    } else {
        (Audience::FinishingVoters, Duration::MAX)
    }
}

/// Yields the standings of the other voters as they arrive.
fn poll_standings<'a>(
    raft: &Raft,
    links: &'a Links,
) -> impl Stream<Item = (NodeId, Option<Standing>)> + Unpin + use<'a> {
    let members = raft.members();
    let committed = known_commit_index(raft);

    let others = members.nodes.keys().copied();
    others
        .filter(|id| *id != links.local.id() && members.is_voter(*id))
        .map(|id| async move { (id, request_standing(links, id, committed).await) })
        .collect::<FuturesUnordered<_>>()
}
