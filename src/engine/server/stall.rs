//! The rule for a voter that gets nothing done while others could.
//!
//! A voter has *work* if it knows of committed entries that it has not applied or, as the leader,
//! if commands wait in its log or are refused. It makes *progress* when it has applied everything
//! that was committed when the work was noticed, and at least one entry. The rule does not ask why
//! there is none: a hung disk, a lack of descriptors and a link that loses entries look alike.
//!
//! A voter without progress for [`PROGRESS_TIMEOUT`] probes the other voters, and is *stalled* if
//! they are healthy and it still has made none. A probe includes an fsync, so if all disks are
//! slow, either the probes fail or the entries commit before they return. Under overload and on a
//! slow link, entries keep being applied. Neither case causes an election.
//!
//! A leader keeps applying entries while its log hangs, because the followers form a quorum. It
//! would thus seem healthy until its disk queue is full and it refuses every command. A write of its
//! log that has not returned for [`HANG_TIMEOUT`] therefore counts as work without progress too.
//! No write fails yet, so that must not cause an election in which some would: the others must
//! fsync quickly, and must not have stalled themselves during that time.
//!
//! A stalled voter ends its watch sessions, so that their subscribers move to a voter that learns
//! of decisions. A stalled leader also steps down, which is harmless if the others cannot elect
//! a leader without it.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::health::{HealthReport, HealthRequest, PROBE_TIMEOUT};
use super::{STEP_TIMEOUT, Server, backpressure};
use crate::engine::peer::Links;
use crate::engine::raft::Raft;
use crate::engine::raft::progress::{
    applied_index, defer_campaigns, has_unsaved_term, known_commit_index, replication_time_max,
    step_aside_until,
};
use crate::engine::storage::HANG_TIMEOUT;
use crate::id::NodeId;

/// How long a voter may have work without progress. A leader also gets the time to transfer the
/// next entries.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest fsync of voters that replace a leader while it still commits. An election takes
/// several fsyncs in a row, and must end within the default write timeout.
const QUICK_FSYNC_MAX: Duration = Duration::from_millis(500);

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How often a leader that steps aside checks whether it can stop doing so.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Work that a voter has had since some moment.
#[derive(Clone, Copy)]
struct Backlog {
    term: u64,
    /// The commit index at that moment, which a healthy voter has applied by now.
    committed: u64,
    target: Target,
    /// The longest fsync with which another voter counts as healthy.
    fsync_max: Duration,
    /// When the other voters are probed next.
    due: Instant,
}

/// What a voter must do to make progress.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    /// Apply the entry with this index.
    Apply(u64),
    /// Complete the write of the log that began at this time.
    Write(Instant),
}

impl Backlog {
    fn new(raft: &Raft) -> Self {
        let committed = known_commit_index(raft);
        let target = committed.max(applied_index(raft) + 1);

        let transfer_time = if target > committed {
            replication_time_max(raft, target)
        } else {
            Duration::ZERO
        };
        Self {
            term: raft.status().borrow().term,
            committed,
            target: Target::Apply(target),
            fsync_max: Duration::MAX,
            due: Instant::now() + PROGRESS_TIMEOUT + transfer_time,
        }
    }

    /// Returns a backlog that is already due if this voter is the leader and its log hangs. The time
    /// before `since` does not count.
    fn of_hung_log(server: &Server, raft: &Raft, since: Instant) -> Option<Self> {
        let started_at = raft.log.write_started_at().filter(|_| raft.is_leader())?;

        // Under heavy load the queue is full sooner, and the refused callers cannot wait that long.
        let (timeout, fsync_max) = if backpressure::is_overloaded(raft, &server.limits) {
            (PROGRESS_TIMEOUT, Duration::MAX)
        } else {
            (HANG_TIMEOUT, QUICK_FSYNC_MAX)
        };

        (started_at.max(since).elapsed() >= timeout).then(|| Self {
            term: raft.status().borrow().term,
            committed: known_commit_index(raft),
            target: Target::Write(started_at),
            fsync_max,
            due: Instant::now(),
        })
    }

    fn remains(self, server: &Server, raft: &Raft) -> bool {
        match self.target {
            Target::Apply(index) => applied_index(raft) < index && has_work(server, raft),
            Target::Write(started_at) => raft.log.write_started_at() == Some(started_at),
        }
    }

    /// Waits until this leader has made progress or has been replaced. In the second case its core
    /// may be waiting for the disk, so only the monitor can redirect the requests in flight.
    async fn wait_for_progress_or_successor(self, server: &Server, raft: &Raft) {
        while self.remains(server, raft) && !has_unsaved_term(raft) {
            sleep(RECOVERY_POLL_INTERVAL).await;
        }
    }
}

fn has_work(server: &Server, raft: &Raft) -> bool {
    let applied = applied_index(raft);
    let has_uncommitted = raft.log.last().is_some_and(|last| last.index > applied);

    known_commit_index(raft) > applied
        || (has_uncommitted && raft.is_leader())
        || backpressure::is_overloaded(raft, &server.limits)
}

/// Applies the rule until the server is dropped, and publishes whether this voter is stalled.
pub(super) async fn run_stall_monitor(server: Weak<Server>, is_stalled: watch::Sender<bool>) {
    let mut backlog: Option<Backlog> = None;
    let mut probe_failed_at = Instant::now();

    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(server) = server.upgrade() else {
            return;
        };
        let Some(raft) = server.raft() else { continue };

        // A core that waits for a hung disk publishes nothing, so wake the contact monitor.
        if has_unsaved_term(raft) {
            is_stalled.send_modify(|_| {});
        }

        backlog = backlog.filter(|backlog| backlog.remains(&server, raft));
        if backlog.is_none() {
            is_stalled.send_if_modified(|is_stalled| std::mem::replace(is_stalled, false));
        }

        // A new leader gets the whole timeout.
        let term = raft.status().borrow().term;
        backlog = backlog.filter(|backlog| backlog.term == term || *is_stalled.borrow());

        // A hung log replaces the backlog only once it has caused a stall, because it demands more of
        // the others, and would hide a lack of progress until then.
        let hung = Backlog::of_hung_log(&server, raft, probe_failed_at)
            .filter(|hung| backlog.is_none_or(|backlog| backlog.target != hung.target));

        let Some(current) = hung.or(backlog) else {
            backlog = has_work(&server, raft).then(|| Backlog::new(raft));
            continue;
        };

        // A follower has nothing to do about a stall that it has already found.
        let is_leader = raft.is_leader() && !has_unsaved_term(raft);
        if Instant::now() < current.due || (*is_stalled.borrow() && !is_leader) {
            continue;
        }

        if !are_others_healthy(&server, raft, current).await {
            probe_failed_at = Instant::now();
        } else if current.remains(&server, raft) {
            backlog = Some(current);
            is_stalled.send_replace(true);
            if is_leader {
                // A voter whose log still hangs cannot save a vote, and one whose log has recovered
                // may be needed as a successor.
                if matches!(current.target, Target::Apply(_)) {
                    defer_campaigns(raft);
                }

                tracing::warn!(
                    "this leader completes no commands or no fsync although another voter is \
                     healthy, and lets the others elect a new one if they can; check its disk, its \
                     open files and its network"
                );
                let recovery = current.wait_for_progress_or_successor(&server, raft);
                step_aside_until(raft, recovery).await;
            } else {
                tracing::info!("this voter lags behind the others, so its subscribers use them");
            }
        }

        if let Some(probed) = backlog.as_mut().filter(|it| it.target == current.target) {
            probed.due = Instant::now() + PROGRESS_TIMEOUT;
        }
    }
}

/// Returns whether another voter is healthy, and a quorum without this one may be.
///
/// A voter that this one cannot reach counts toward that quorum, because the fault may be here.
async fn are_others_healthy(server: &Server, raft: &Raft, backlog: Backlog) -> bool {
    let members = raft.members();
    let others = members.nodes.keys().copied();
    let (linked, mut candidates): (BTreeSet<_>, BTreeSet<_>) = others
        .filter(|id| *id != server.local_id && members.is_voter(*id))
        .partition(|id| server.links.is_linked(*id));

    let probe = async |id| (id, is_healthy(&server.links, id, backlog).await);
    let mut probes: FuturesUnordered<_> = linked.into_iter().map(probe).collect();
    while let Some((id, is_healthy)) = probes.next().await {
        if is_healthy {
            candidates.insert(id);
            // Subscribers need only one healthy voter.
            if !raft.is_leader() || members.is_quorum(|voter| candidates.contains(voter)) {
                return true;
            }
        }
    }
    false
}

/// Returns whether a voter has applied what was committed before `backlog`, and can fsync.
async fn is_healthy(links: &Links, voter: NodeId, backlog: Backlog) -> bool {
    let request = HealthRequest {
        committed: backlog.committed,
        probe: true,
    };
    let call = links.call(voter, request.encode());
    let Ok(Ok(response)) = timeout(PROBE_TIMEOUT + STEP_TIMEOUT, call).await else {
        return false;
    };
    let Ok(report) = HealthReport::decode(&response) else {
        return false;
    };

    let fsync = Duration::from_micros(report.fsync_us.unwrap_or_default());
    !report.is_behind && !report.is_disk_stalled && fsync <= backlog.fsync_max
}

#[cfg(test)]
mod tests;
