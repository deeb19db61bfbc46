//! The voter's side of a watch: produces updates for one subscriber, which is either the local
//! client or a peer's stream.
//!
//! Invariant: a key is reported as current only after a read barrier that began after the key was
//! added.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::registry::Feed;
use crate::codec::AtMost;
use crate::engine::protocol::{FRAME_KEYS_MAX, KeyUpdate, WatchUpdate};
use crate::engine::server::leader_contact::LeaderContact;
use crate::engine::server::{QUORUM_TIMEOUT, STEP_TIMEOUT, Server, reads};
use crate::engine::state_machine::WatchKey;
use crate::engine::storage::{StateReader, StorageError};

/// The backoff after a failed read barrier.
const CONFIRM_BACKOFF: Duration = Duration::from_millis(50);

/// After this many consecutive read barriers that time out while applying, the session ends so that
/// the subscriber moves to another voter.
const APPLY_TIMEOUTS_MAX: u32 = 3;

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
    /// The number of consecutive read barriers that timed out while applying.
    apply_timeouts: u32,
}

/// A read barrier in progress. It survives the cancellation of `WatchSession::next`; otherwise no
/// update would ever arrive while handles are opened and dropped faster than the leader responds.
struct PendingBarrier {
    /// The keys that were unconfirmed when the barrier began.
    keys: Vec<WatchKey>,
    /// The feed's epoch at that time.
    epoch: u64,
    /// Resolves to whether this voter applied the read index in time, or to `None` if no leader
    /// confirmed one.
    is_up_to_date: BoxFuture<'static, Option<bool>>,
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
            apply_timeouts: 0,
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

    /// Waits for the next update. Returns `None` if this voter lags too far, in which case the
    /// subscriber should use another one.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: there is no await point between taking changes and returning
    /// them.
    pub(crate) async fn next(&mut self) -> Option<WatchUpdate> {
        let mut contact_rx = self.server.leader_contact();
        loop {
            let contact = *contact_rx.borrow_and_update();
            let had_quorum = self
                .last_contact
                .is_some_and(|previous| previous.reaches_quorum);
            if had_quorum && !contact.reaches_quorum {
                // Without a quorum this voter may miss commits, so every key needs a new barrier.
                self.feed.invalidate();
            }

            let may_confirm = contact.leader.is_some() && contact.reaches_quorum;
            if !may_confirm {
                self.barrier = None;
            }

            // Report a changed contact before starting a barrier, so that the subscriber can move
            // to another voter. A barrier without a quorum would only delay that report.
            let has_contact_changed = self.last_contact != Some(contact);
            if contact.is_stalled && !has_contact_changed {
                return None;
            }

            let mut batch = UpdateBatch::default();
            let has_barrier_failed = if may_confirm && !has_contact_changed {
                // A leader that has lost its quorum fails a barrier only after `QUORUM_TIMEOUT`, so
                // report a changed contact without waiting for that.
                tokio::select! {
                    biased;
                    confirmed = self.confirm(&mut batch) => confirmed.is_none(),
                    // This cannot fail, because the server owns the sender.
                    _ = contact_rx.changed() => continue,
                }
            } else {
                false
            };

            if self.apply_timeouts >= APPLY_TIMEOUTS_MAX {
                return None;
            }

            // A voter that cannot read its state is about to stop.
            let _ = self.add_changes(&mut batch);

            if !batch.keys.is_empty() || self.refused > 0 || has_contact_changed {
                // The voters are sent only in the first update and after a membership change.
                let previous = self.last_contact.replace(contact);
                let has_same_members =
                    previous.is_some_and(|previous| previous.members_at == contact.members_at);
                let voters = if has_same_members {
                    Vec::new()
                } else {
                    self.server.voters()
                };

                return Some(WatchUpdate {
                    leader: contact.leader,
                    reaches_quorum: contact.reaches_quorum,
                    refused: std::mem::take(&mut self.refused) as u64,
                    voters: AtMost::new(voters),
                    keys: AtMost::new(batch.keys),
                });
            }

            tokio::select! {
                () = self.feed.changed() => {}
                // This cannot fail, because the server owns the sender.
                _ = contact_rx.changed() => {}
                () = sleep(CONFIRM_BACKOFF), if has_barrier_failed => {}
            }
        }
    }

    /// Passes a read barrier, then adds unconfirmed keys to `batch` as current. Returns `None` if
    /// the barrier failed.
    async fn confirm(&mut self, batch: &mut UpdateBatch) -> Option<()> {
        // Continue the barrier of a canceled call, or start one for the keys that need it.
        let barrier = match &mut self.barrier {
            Some(barrier) => barrier,
            empty => {
                let (keys, epoch) = self.feed.unconfirmed(FRAME_KEYS_MAX);
                if keys.is_empty() {
                    return Some(());
                }

                let server = self.server.clone();
                let to_prefetch = keys.clone();
                let is_up_to_date = async move {
                    let index = timeout(QUORUM_TIMEOUT, server.read_index()).await.ok()??;
                    let applied = timeout(STEP_TIMEOUT, server.wait_until_applied(index)).await;
                    server.disk_reads.prefetch_keys(to_prefetch).await;
                    Some(matches!(applied, Ok(Some(()))))
                };
                empty.insert(PendingBarrier {
                    keys,
                    epoch,
                    is_up_to_date: is_up_to_date.boxed(),
                })
            }
        };

        let is_up_to_date = (&mut barrier.is_up_to_date).await;
        let PendingBarrier {
            keys: unconfirmed,
            epoch,
            ..
        } = self.barrier.take()?;

        if !is_up_to_date? {
            self.apply_timeouts += 1;
            return None;
        }
        self.apply_timeouts = 0;

        let rows = self.server.state.read().ok()?;
        let mut keys = unconfirmed.iter();
        while !batch.is_full()
            && let Some(key) = keys.next()
        {
            batch.add(&rows, key.clone(), true).ok()?;
        }

        // The batch was empty, so it holds a prefix of the keys. The others need another barrier.
        self.feed.confirm(&unconfirmed[..batch.keys.len()], epoch);
        Some(())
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
            batch.add(&rows, key, false)?;
        }

        // Keys that did not fit stay pending for the next update.
        for key in changed {
            self.feed.mark_changed(key);
        }
        Ok(())
    }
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

    fn add(
        &mut self,
        rows: &StateReader,
        key: WatchKey,
        is_current: bool,
    ) -> Result<(), StorageError> {
        let state = reads::key_state(rows, &key)?;
        let record = state.record.as_ref();
        self.bytes += record.map_or(0, |record| record.proposal.value.len());
        self.keys.push(KeyUpdate {
            key,
            state,
            is_current,
        });
        Ok(())
    }
}

impl Drop for WatchSession {
    fn drop(&mut self) {
        self.server.watches.remove_all(&self.feed);
    }
}
