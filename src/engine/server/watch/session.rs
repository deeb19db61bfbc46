//! The voter's side of a watch: produces updates for one subscriber, which is either the local
//! client or a peer's stream.
//!
//! Invariant: a key is reported as current only after a read barrier that began after the key was
//! added.
//!
//! While no barrier can start, or one is overdue, the session sends changes and the records of
//! added keys without it: see `without_quorum`. The later confirmation repeats such a record,
//! because the subscriber may have replaced its view meanwhile.

use std::sync::Arc;

use tokio::task::yield_now;
use tokio::time::sleep_until;

use super::barrier::{Outcome, PendingBarrier};
use super::registry::Feed;
use crate::codec::AtMost;
use crate::engine::peer::knows_other_cluster;
use crate::engine::protocol::{FRAME_KEYS_MAX, KeyState, KeyUpdate, WatchUpdate};
use crate::engine::server::leader_contact::LeaderContact;
use crate::engine::server::without_quorum::is_in_service;
use crate::engine::server::{Server, reads};
use crate::engine::state_machine::WatchKey;
use crate::engine::storage::StorageError;

/// No further key is added to an update once its values reach this size.
pub(crate) const UPDATE_BYTES: usize = 1024 * 1024;

/// The subscriptions of one subscriber. Dropping the session removes them.
pub(crate) struct WatchSession {
    server: Arc<Server>,
    feed: Arc<Feed>,
    /// The number of keys rejected by the subscription limits since the last update.
    refused: usize,
    /// The leader contact that was last sent to the subscriber.
    last_contact: Option<LeaderContact>,
    barrier: Option<PendingBarrier>,
    /// Whether the last barrier has found no quorum, although one may look connected.
    has_barrier_failed: bool,
}

impl WatchSession {
    /// Creates a session. `keys_max` limits an observer's subscriptions.
    pub(crate) fn new(server: Arc<Server>, keys_max: Option<usize>) -> Self {
        Self {
            server,
            feed: Feed::new(keys_max),
            refused: 0,
            last_contact: None,
            barrier: None,
            has_barrier_failed: false,
        }
    }

    pub(crate) fn add(&mut self, keys: Vec<WatchKey>) {
        let refused = self.server.watches.add(&self.feed, keys);
        self.server
            .metrics
            .refused_subscriptions
            .add(refused as u64);
        self.refused += refused;
    }

    pub(crate) fn remove(&self, keys: Vec<WatchKey>) {
        self.server.watches.remove(&self.feed, keys);
    }

    /// Waits for the next update. Returns `None` if this voter lags too far or cannot read its
    /// state, in which case the subscriber should use another one.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: there is no await point between taking changes and returning
    /// them.
    pub(crate) async fn next(&mut self) -> Option<WatchUpdate> {
        let mut contact_rx = self.server.leader_contact();
        loop {
            let mut contact = *contact_rx.borrow_and_update();
            let may_confirm = contact.has_quorum();
            if !may_confirm {
                self.barrier = None;
            }
            if self.has_barrier_failed {
                contact.leader = None;
                contact.reaches_quorum = false;
            }

            let had_quorum = self
                .last_contact
                .is_some_and(|previous| previous.reaches_quorum);
            if had_quorum && !contact.reaches_quorum {
                // Without a quorum this voter may miss commits, so every key needs a new barrier.
                self.feed.invalidate();
            }

            // Report a changed contact without waiting for a barrier, so that the subscriber can
            // move to another voter.
            let has_contact_changed = self.last_contact != Some(contact);
            if contact.is_stalled && !has_contact_changed {
                return None;
            }

            let mut batch = UpdateBatch::default();
            if !has_contact_changed {
                tokio::select! {
                    biased;
                    is_usable = self.wait_for_keys(may_confirm, &mut batch) => is_usable?,
                    // This cannot fail, because the server owns the sender.
                    _ = contact_rx.changed() => continue,
                }
            }
            self.add_changes(&mut batch).ok()?;

            if !batch.keys.is_empty() || self.refused > 0 || has_contact_changed {
                return Some(self.finish_update(contact, batch));
            }
        }
    }

    fn finish_update(&mut self, contact: LeaderContact, batch: UpdateBatch) -> WatchUpdate {
        // The voters are sent only in the first update and after a membership change.
        let previous = self.last_contact.replace(contact);
        let has_same_members =
            previous.is_some_and(|previous| previous.members_at == contact.members_at);
        let voters = if has_same_members {
            Vec::new()
        } else {
            self.server.voters()
        };

        WatchUpdate {
            leader: contact.leader,
            reaches_quorum: contact.reaches_quorum,
            refused: std::mem::take(&mut self.refused) as u64,
            voters: AtMost::new(voters),
            keys: AtMost::new(batch.keys),
        }
    }

    /// Waits until there may be something to send, and puts the added keys that are due into
    /// `batch`. Returns `None` if the session must end.
    async fn wait_for_keys(&mut self, may_confirm: bool, batch: &mut UpdateBatch) -> Option<()> {
        // Continue the barrier of an earlier call, or start one for the keys that need it.
        if may_confirm && self.barrier.is_none() {
            let (keys, epoch) = self.feed.unconfirmed(FRAME_KEYS_MAX);
            if !keys.is_empty() || self.has_barrier_failed {
                self.barrier = Some(PendingBarrier::start(self.server.clone(), keys, epoch));
            }
        }

        let (server, feed) = (&self.server, &self.feed);
        let Some(barrier) = &mut self.barrier else {
            return wait_without_barrier(server, feed, batch).await;
        };
        let overdue = async {
            sleep_until(barrier.overdue_at).await;
            wait_without_barrier(server, feed, batch).await
        };

        let outcome = tokio::select! {
            biased;
            outcome = &mut barrier.outcome => outcome,
            is_usable = overdue => return is_usable,
        };
        let PendingBarrier { keys, epoch, .. } = self.barrier.take()?;

        match outcome {
            Outcome::Lagging => return None,
            Outcome::NoQuorum => self.has_barrier_failed = true,
            // The subscriber must hear of the quorum first, because it keeps a key offline that
            // arrives without one. The keys get another barrier.
            Outcome::Passed if self.has_barrier_failed => self.has_barrier_failed = false,
            Outcome::Passed => self.confirm(&keys, epoch, batch).ok()?,
        }
        Some(())
    }

    /// Adds as many of the `keys` that have passed a barrier to the empty `batch` as fit.
    fn confirm(
        &self,
        keys: &[WatchKey],
        epoch: u64,
        batch: &mut UpdateBatch,
    ) -> Result<(), StorageError> {
        let rows = self.server.state.read()?;
        let mut remaining = keys.iter();
        while !batch.is_full()
            && let Some(key) = remaining.next()
        {
            batch.add(key.clone(), reads::key_state(&rows, key)?, true);
        }

        // The batch holds a prefix of the keys. The others need another barrier.
        self.feed.confirm(&keys[..batch.keys.len()], epoch);
        Ok(())
    }

    /// Adds as many changed keys to `batch` as fit.
    fn add_changes(&self, batch: &mut UpdateBatch) -> Result<(), StorageError> {
        let changed = self.feed.take_changed(FRAME_KEYS_MAX - batch.keys.len());
        if changed.is_empty() {
            return Ok(());
        }

        // Open the reader after the changes were taken. An older reader would miss them.
        let rows = self.server.state.read()?;
        let mut changed = changed.into_iter();
        while !batch.is_full()
            && let Some(key) = changed.next()
        {
            let state = reads::key_state(&rows, &key)?;
            batch.add(key, state, false);
        }

        // Keys that did not fit stay pending for the next update.
        for key in changed {
            self.feed.mark_changed(key);
        }
        Ok(())
    }
}

/// Adds the records of some added keys to `batch`, or waits for a change if none is left to read.
/// Returns `None` if the state cannot be read.
async fn wait_without_barrier(server: &Server, feed: &Feed, batch: &mut UpdateBatch) -> Option<()> {
    let keys = feed.unread(FRAME_KEYS_MAX);
    if keys.is_empty() || !is_in_service(server) || knows_other_cluster(&server.links) {
        if !feed.has_changes() {
            feed.changed().await;
        }
        return Some(());
    }

    // Empty slots cause no update, so many of them would otherwise occupy the Raft thread.
    yield_now().await;
    server.disk_reads.prefetch_keys(keys.clone()).await;

    let rows = server.state.read().ok()?;
    let mut keys = keys.into_iter();
    while !batch.is_full()
        && let Some(key) = keys.next()
    {
        feed.mark_read(&key);
        let state = reads::key_state(&rows, &key).ok()?;
        if state.record.is_some() {
            batch.add(key, state, false);
        }
    }
    Some(())
}

/// The key updates of one frame.
#[derive(Default)]
struct UpdateBatch {
    keys: Vec<KeyUpdate>,
    bytes: usize,
}

impl UpdateBatch {
    fn is_full(&self) -> bool {
        self.keys.len() == FRAME_KEYS_MAX || self.bytes >= UPDATE_BYTES
    }

    fn add(&mut self, key: WatchKey, state: KeyState, is_current: bool) {
        let record = state.record.as_ref();
        self.bytes += record.map_or(0, |record| record.proposal.value.len());
        self.keys.push(KeyUpdate {
            key,
            state,
            is_current,
        });
    }
}

impl Drop for WatchSession {
    fn drop(&mut self) {
        self.server.watches.remove_all(&self.feed);
    }
}
