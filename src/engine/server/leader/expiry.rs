//! The leader's part of expiring maps: it stamps commands with the time, and sweeps due entries.
//!
//! The sweep commits one small page at a time, so that other writes wait for at most one page
//! however many entries are due. A page has two parts:
//!
//! - One grows with the entries that were decided since the previous page. The callers thus pay for
//!   their own removals, and the sweep keeps up with them however slow commits or flushes are.
//! - The other works off a backlog, as after a mass expiry. It takes a quarter of the time, and
//!   stops while the memtable is above its high-water mark. A late removal only costs space,
//!   because claims and reads expire entries themselves.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Leader, LeaderError};
use crate::codec::AtMost;
use crate::engine::raft::{AppliedChange, Payload};
use crate::engine::server::{QUORUM_TIMEOUT, Server};
use crate::engine::state_machine::expiring::{
    self, EXPIRE_SLOTS_MAX, ExpiringCommand, ExpiringStep, Rest, TimeBounds,
};
use crate::engine::state_machine::{Command, Op, Reply, SlotKey, WatchKey, slots};
use crate::engine::storage::HIGH_WATER_PERCENT;
use crate::id::{GroupId, Version};

/// How often the leader checks for due entries while any entry exists.
const SWEEP_INTERVAL: Duration = Duration::from_millis(200);

/// The part of a page that works off a backlog.
const BACKLOG_SLOTS: usize = 128;
const PAGE_SLOTS_MAX: usize = 4_096;

/// After a page, the backlog pauses for this multiple of the page's duration. In a large state each
/// removal reads from the disk, and the writes behind it in the log wait meanwhile.
///
/// Without the pause, the slowest write during a mass expiry took 196 ms instead of 137 ms, in the
/// mean of short turns of `peers --only tails --events expiry` (see
/// `storage::state::pacing`).
const COOLDOWN_FACTOR: u32 = 3;

/// The longest pause between two pages. Full pages then still keep up with 40,000 claims a second.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// What the sweep learns from the apply loop.
#[derive(Default)]
pub(crate) struct SweepSignals {
    /// Notified when the deadline index may have stopped being empty.
    wake: Arc<Notify>,
    /// The entries decided since the sweep last read this count.
    decided: AtomicUsize,
}

impl SweepSignals {
    pub(crate) fn on_applied(&self, changes: &[AppliedChange]) {
        let decisions = changes.iter().filter(|change| change.decided.is_some());
        let count = decisions
            .filter(|change| change.group.is_expiring_map())
            .count();
        if count > 0 {
            self.decided.fetch_add(count, Ordering::Relaxed);
            self.wake.notify_one();
        }
    }

    /// Returns how many removals the entries that were decided since the last call pay for: one
    /// each, and a quarter more, so that a backlog shrinks.
    ///
    /// An entry that leaves a tombstone is swept twice, but none does once the sweep lags by
    /// [`expiring::TOMBSTONE_MS`]. Paying for two would triple the load during a mass expiry.
    fn take_removals(&self) -> usize {
        let decided = self.decided.swap(0, Ordering::Relaxed).min(PAGE_SLOTS_MAX);
        decided + decided.div_ceil(4)
    }
}

/// Stamps and encodes a step. Fails if the time is unknown; the client then retries.
pub(crate) fn stamp(
    leader: &Leader,
    group: GroupId,
    step: ExpiringStep,
) -> Result<Payload, LeaderError> {
    let now = time_bounds(leader)?;
    let op = Op::Expiring(ExpiringCommand { now, step });
    Ok(Payload(Command { group, op }.encode()))
}

/// Removes an entry if it is due, ahead of the sweep. Returns the version from which reads
/// reflect the result.
pub(crate) async fn expire_if_due(leader: &Leader, key: WatchKey) -> Result<Version, LeaderError> {
    let read_index = leader.confirm_leadership().await?;
    let now = time_bounds(leader)?;
    let lifetime = expiring::lifetime(&leader.rows()?, key.group, &key.slot)?;

    if lifetime.is_some_and(|lifetime| lifetime.is_due(now)) {
        Ok(expire(leader, key.group, vec![key.slot]).await?.version)
    } else {
        // The entry may have been removed or replaced after the read index, in which case a voter
        // that has applied only that far would still serve it.
        Ok(read_index.max(slots::version(&leader.rows()?, key.group)?))
    }
}

async fn expire(
    leader: &Leader,
    group: GroupId,
    slots: Vec<SlotKey>,
) -> Result<Reply, LeaderError> {
    let command = stamp(leader, group, ExpiringStep::Expire(AtMost::new(slots)))?;
    Ok(leader.raft.write(command).await?)
}

/// Commits the removal of these slots, with at least one command per map.
async fn expire_all(leader: &Leader, keys: Vec<WatchKey>) -> Result<(), LeaderError> {
    let mut maps = BTreeMap::<GroupId, Vec<SlotKey>>::new();
    for key in keys {
        maps.entry(key.group).or_default().push(key.slot);
    }

    let mut commits = Vec::new();
    for (group, slots) in &maps {
        for chunk in slots.chunks(EXPIRE_SLOTS_MAX) {
            commits.push(expire(leader, *group, chunk.to_vec()));
        }
    }
    try_join_all(commits).await.map(drop)
}

fn time_bounds(leader: &Leader) -> Result<TimeBounds, LeaderError> {
    leader.clock.bounds().ok_or(LeaderError::NotLeader)
}

/// Sweeps due entries whenever this voter leads, until it is dropped. Without entries it sleeps.
pub(crate) async fn run_sweep(server: Weak<Server>) {
    loop {
        let Some(this) = server.upgrade() else { return };
        let mut contact = this.leader_contact();
        let is_leader = contact.borrow_and_update().leader == Some(this.local_id);
        let wake = this.sweep.wake.clone();

        // After a failure, it is unknown whether entries remain.
        let has_entries = is_leader && sweep(&this).await != Some(Rest::Nothing);
        drop(this);

        tokio::select! {
            () = sleep(SWEEP_INTERVAL), if has_entries => {}
            () = wake.notified(), if is_leader && !has_entries => sleep(SWEEP_INTERVAL).await,
            changed = contact.changed() => if changed.is_err() { return },
        }
    }
}

/// Removes all due entries and returns what remains, or `None` if a step fails.
async fn sweep(server: &Server) -> Option<Rest> {
    let leader = &server.voter.get()?.leader;

    // Without a cursor, each page would first skip the deletions of all earlier pages, which stay
    // in the memtable until the next flush.
    let mut cursor = Vec::new();
    let mut backlog_resumes_at = Instant::now();

    // Only the entries that are decided during this sweep pay for its removals.
    server.sweep.take_removals();

    loop {
        // While the time is unknown nothing is due, but the scan still shows if entries exist.
        let now = time_bounds(leader).unwrap_or_default();

        // Removals are writes too. A backlog must not fill the memtable, which would slow down the
        // callers' writes until the next flush.
        let is_above_high_water = leader.raft.pressure().percent() >= HIGH_WATER_PERCENT;
        let is_backlog_due = !is_above_high_water && backlog_resumes_at <= Instant::now();
        let backlog_slots = if is_backlog_due { BACKLOG_SLOTS } else { 0 };
        let paid_slots = server.sweep.take_removals();
        let slots_max = PAGE_SLOTS_MAX.min(backlog_slots + paid_slots);

        let started_at = Instant::now();
        let page = server
            .disk_reads
            .due_entries(now, cursor, slots_max)
            .await?;
        let is_empty = page.slots.is_empty();
        let commit = timeout(QUORUM_TIMEOUT, expire_all(leader, page.slots));
        commit.await.ok()?.ok()?;

        match page.rest {
            Rest::Due(next) => cursor = next,
            // The removed entries may have left tombstones.
            Rest::Nothing if !is_empty => return Some(Rest::NotDue),
            rest => return Some(rest),
        }

        // However long the backlog pauses, the paid removals get a page every `PAUSE_MAX`.
        let cooldown = COOLDOWN_FACTOR * started_at.elapsed();
        backlog_resumes_at = backlog_resumes_at.max(Instant::now() + cooldown);
        if is_above_high_water {
            sleep(PAUSE_MAX).await;
        } else if backlog_resumes_at > Instant::now() {
            sleep_until(backlog_resumes_at.min(Instant::now() + PAUSE_MAX)).await;
        }
    }
}

#[cfg(test)]
mod tests;
