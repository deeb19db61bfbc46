//! Hands proposals to openraft in batches, following Nagle's algorithm: while an earlier batch is
//! uncommitted, new proposals wait for it, but only briefly.
//!
//! A round of replication costs every voter an fsync, two packets and several thread wake-ups,
//! which is as much CPU as twenty small commands take. openraft starts a round for whatever has
//! arrived, so concurrent writers would otherwise split into ever smaller groups. For the same
//! reason, a batch may wait for the writers of the last round: see `gathering.rs`. A lone write never
//! waits.
//!
//! Without these waits, 64 clients in the leader commit 10 to 15% fewer claims, and remote ones
//! cost 15% more CPU at the same rate (`peers --only loopback`, and `peers --baseline`).
//!
//! This is also the leader's backpressure. Proposals enter the log only as fast as it is
//! applied, and a proposer that times out while it waits for the queue has cost nothing.

use std::sync::Weak;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout, timeout_at};

use super::gathering::{Gathering, round_timeout};
use crate::engine::raft::types::{Payload, Responder};
use crate::engine::raft::{OpenRaft, Raft};

/// The capacity of the queue, which is also the largest batch. Further proposers wait for a slot.
pub(crate) const QUEUED_MAX: usize = 4_096;

/// No batch is submitted while the log has this many entries that are not applied. It is enough for
/// 54,000 writes a second with a round trip of 300 ms.
const UNAPPLIED_MAX: u64 = 16_384;

/// How often a leader that is not applying checks whether it was deposed.
const DEPOSED_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A command that waits to be submitted to openraft.
pub(crate) enum QueuedProposal {
    /// The responder receives the outcome. If it is dropped instead, the outcome is unknown.
    Awaited(Payload, Responder),
    /// The command is appended only if this voter leads in the given term.
    InTerm(Payload, u64),
}

/// Submits the queued proposals in order, until the voter is dropped.
pub(crate) async fn run_proposer(raft: Weak<Raft>, mut queue: mpsc::Receiver<QueuedProposal>) {
    let Some(mut applied) = raft.upgrade().map(|voter| voter.applied.clone()) else {
        return;
    };

    let mut gathering = Gathering::default();
    loop {
        let mut batch = Vec::new();
        queue.recv_many(&mut batch, QUEUED_MAX).await;

        // Give the writers of the last round time to join this batch.
        if let Some((target_size, until)) = gathering.take_target(Instant::now()) {
            let filled = timeout_at(until, fill(&mut batch, &mut queue, target_size)).await;
            if filled.is_err() {
                gathering.on_missed();
            }
        }
        let size = batch.len();

        // Hold the batch back while apply is too far behind the log: see `UNAPPLIED_MAX`.
        while has_backlog(&raft, &mut applied) {
            if let Ok(Err(_)) = timeout(DEPOSED_POLL_INTERVAL, applied.changed()).await {
                return;
            }
        }

        let Some(voter) = raft.upgrade() else { return };
        // tokio's cooperative budget would let the core run in the middle of a batch, and split it.
        let submit_all = unconstrained(submit(&voter.core, batch));
        voter.call(submit_all).await;
        drop(voter);

        // Wait for this round, so that the proposals which arrive meanwhile form one batch. The
        // wait is short because on a slower link or disk it would cost throughput. There, the
        // rounds overlap instead.
        let round = timeout(round_timeout(size), applied.changed()).await;
        if round.is_ok() {
            gathering.on_applied(size, queue.len(), Instant::now());
        }
    }
}

/// Receives until `batch` has at least `size` proposals, or the voter is dropped. Cancel safe.
async fn fill(
    batch: &mut Vec<QueuedProposal>,
    queue: &mut mpsc::Receiver<QueuedProposal>,
    size: usize,
) {
    while batch.len() < size {
        let capacity = QUEUED_MAX - batch.len();
        if queue.recv_many(batch, capacity).await == 0 {
            return;
        }
    }
}

/// Returns whether too many entries are waiting to be applied. A voter that is not the leader never
/// has a backlog, because it rejects proposals immediately.
fn has_backlog(raft: &Weak<Raft>, applied: &mut watch::Receiver<u64>) -> bool {
    let applied = *applied.borrow_and_update();
    raft.upgrade().is_some_and(|voter| {
        let last_index = voter.log.last().map_or(0, |last| last.index);
        last_index >= applied + UNAPPLIED_MAX && voter.is_leader()
    })
}

async fn submit(core: &OpenRaft, batch: Vec<QueuedProposal>) {
    for proposal in batch {
        let sent = match proposal {
            QueuedProposal::Awaited(command, responder) => {
                core.client_write_ff(command, Some(responder)).await
            }
            QueuedProposal::InTerm(command, term) => core.write(command).with_leader(term).await,
        };
        if sent.is_err() {
            // The core has stopped.
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn proposal() -> QueuedProposal {
        QueuedProposal::InTerm(Payload([1].into()), 1)
    }

    #[tokio::test]
    async fn batch_waits_until_it_has_its_size_or_the_queue_closes() {
        let ((sender, mut queue), mut batch) = (mpsc::channel(QUEUED_MAX), vec![proposal()]);
        for is_full in [false, true] {
            assert!(sender.try_send(proposal()).is_ok());
            let filled = fill(&mut batch, &mut queue, 3).now_or_never();
            assert_eq!(filled.is_some(), is_full);
        }
        drop(sender);
        assert!(fill(&mut batch, &mut queue, 4).now_or_never().is_some());
        assert_eq!(batch.len(), 3);
    }

    #[tokio::test]
    async fn batch_takes_all_queued_proposals_up_to_its_limit() {
        let ((sender, mut queue), mut batch) =
            (mpsc::channel(QUEUED_MAX), vec![proposal(), proposal()]);
        while sender.try_send(proposal()).is_ok() {}
        fill(&mut batch, &mut queue, 3).await;
        assert_eq!(batch.len(), QUEUED_MAX);
    }
}
