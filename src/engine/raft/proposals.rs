//! Hands proposals to openraft in batches, by the rule of Nagle's algorithm: while an earlier batch
//! is uncommitted, new proposals wait for it, but only briefly.
//!
//! A round of replication costs every voter an fsync, two packets and several thread wake-ups,
//! which is as much CPU as twenty small commands take. openraft starts a round for whatever has
//! arrived, so concurrent writers would otherwise split into ever smaller groups. A lone write
//! never waits.

use std::sync::Weak;

use tokio::sync::mpsc;
use tokio::time::timeout;

use super::config::BATCH_DELAY_MAX;
use super::types::{Payload, Responder};
use super::{OpenRaft, Raft};

/// The capacity of the queue, and so the largest batch. Further proposers wait for room.
const QUEUED_MAX: usize = 4_096;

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
    loop {
        let mut batch = Vec::new();
        queue.recv_many(&mut batch, QUEUED_MAX).await;
        let Some(voter) = raft.upgrade() else { return };
        applied.mark_unchanged();
        // tokio's cooperative budget would let the core run in the middle of a batch, and split it.
        let submit_all = |core| tokio::task::unconstrained(submit(core, batch));
        voter.call(submit_all).await;
        drop(voter);
        let _ = timeout(BATCH_DELAY_MAX, applied.changed()).await;
    }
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
