//! Hands proposals to openraft in batches, by the rule of Nagle's algorithm: while an earlier batch
//! is uncommitted, new proposals wait for it, but only briefly.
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
use super::types::{Payload, Responder};
use super::{OpenRaft, Raft};

/// The capacity of the queue, and so the largest batch. Further proposers wait for room.
const QUEUED_MAX: usize = 4_096;

/// No batch is submitted while the log has this many entries that are not applied. It is enough for
/// 54,000 writes a second with a round trip of 300 ms.
const UNAPPLIED_MAX: u64 = 16_384;

/// How often a leader that is not applying checks whether it was deposed.
const DEPOSED_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) enum Proposal {
    /// The responder receives the outcome. If it is dropped instead, the outcome is unknown.
    Awaited(Payload, Responder),
    /// Is appended only if this voter leads in the given term.
    InTerm(Payload, u64),
}

pub(super) fn queue() -> (mpsc::Sender<Proposal>, mpsc::Receiver<Proposal>) {
    mpsc::channel(QUEUED_MAX)
}

/// Submits the queued proposals in order, until the voter is dropped.
pub(super) async fn run_proposer(raft: Weak<Raft>, mut queue: mpsc::Receiver<Proposal>) {
    let Some(mut applied) = raft.upgrade().map(|voter| voter.applied.clone()) else {
        return;
    };
    let mut gathering = Gathering::default();
    loop {
        let mut batch = Vec::new();
        queue.recv_many(&mut batch, QUEUED_MAX).await;
        if let Some((size, until)) = gathering.take_target(Instant::now())
            && timeout_at(until, fill(&mut batch, &mut queue, size))
                .await
                .is_err()
        {
            gathering.on_missed();
        }
        let size = batch.len();
        while has_backlog(&raft, &mut applied) {
            if let Ok(Err(_)) = timeout(DEPOSED_POLL_INTERVAL, applied.changed()).await {
                return;
            }
        }
        let Some(voter) = raft.upgrade() else { return };
        // tokio's cooperative budget would let the core run in the middle of a batch, and split it.
        let submit_all = |core| unconstrained(submit(core, batch));
        voter.call(submit_all).await;
        drop(voter);
        // On a slower link or disk, rounds overlap instead, and waiting would cost throughput.
        if timeout(round_timeout(size), applied.changed())
            .await
            .is_ok()
        {
            gathering.on_applied(size, queue.len(), Instant::now());
        }
    }
}

/// Receives until `batch` has at least `size` proposals, or the voter is dropped. Cancel safe.
async fn fill(batch: &mut Vec<Proposal>, queue: &mut mpsc::Receiver<Proposal>, size: usize) {
    while batch.len() < size && queue.recv_many(batch, QUEUED_MAX - batch.len()).await > 0 {}
}

/// A voter that is not the leader has none, because it rejects proposals immediately.
fn has_backlog(raft: &Weak<Raft>, applied: &mut watch::Receiver<u64>) -> bool {
    let applied = *applied.borrow_and_update();
    raft.upgrade().is_some_and(|voter| {
        let last_index = voter.log.last().map_or(0, |last| last.index);
        last_index >= applied + UNAPPLIED_MAX && voter.is_leader()
    })
}

async fn submit(core: OpenRaft, batch: Vec<Proposal>) {
    for proposal in batch {
        let sent = match proposal {
            Proposal::Awaited(command, responder) => {
                core.client_write_ff(command, Some(responder)).await
            }
            Proposal::InTerm(command, term) => core.write(command).with_leader(term).await,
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

    fn proposal() -> Proposal {
        Proposal::InTerm(Payload([1].into()), 1)
    }

    #[tokio::test]
    async fn batch_waits_until_it_has_its_size_or_the_queue_closes() {
        let ((sender, mut queue), mut batch) = (queue(), vec![proposal()]);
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
        let ((sender, mut queue), mut batch) = (queue(), vec![proposal(), proposal()]);
        while sender.try_send(proposal()).is_ok() {}
        fill(&mut batch, &mut queue, 3).await;
        assert_eq!(batch.len(), QUEUED_MAX);
    }
}
