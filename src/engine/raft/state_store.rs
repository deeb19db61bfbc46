//! Adapts the replicated state to openraft's `RaftStateMachine`: applies committed entries in
//! batches and returns their replies.
//!
//! Invariant: the listener and the applied index see a batch before any proposer gets its reply.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::blocking::BlockingPool;
use super::config::{APPLY_BATCH_BYTES, INLINE_APPLY_TIMEOUT};
use super::types::{
    LogId, Members, Payload, Snapshot, SnapshotData, SnapshotMeta, StoredMembership, Types,
    position, snapshot_meta,
};
use crate::engine::state_machine::expiring::{ExpiringCommand, ExpiringStep};
use crate::engine::state_machine::{self, Command, Op, Record, Reply, Rows, SlotKey, lease, task};
use crate::engine::storage::{AppliedTo, VoterState};
use crate::id::{GroupId, Version};

/// How often apply checks whether the flush that it waits for has begun or ended.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The effects of one applied command.
#[derive(Debug, Clone)]
pub(crate) struct AppliedChange {
    pub(crate) group: GroupId,
    /// The slot that the command decided, if any.
    pub(crate) decided: Option<SlotKey>,
    /// The leases or tasks that the command may have changed.
    pub(crate) names: Vec<String>,
}

/// Receives notifications of applied commands, before their proposers get a reply.
pub(crate) trait ApplyListener: Send + Sync + 'static {
    fn on_applied(&self, changes: &[AppliedChange]);

    /// Called after a snapshot has replaced the state, so that any row may have changed.
    fn on_snapshot_installed(&self);
}

#[derive(Clone)]
pub(super) struct StateStore {
    state: VoterState,
    listener: Weak<dyn ApplyListener>,
    /// Runs disk I/O, so that it cannot delay heartbeats.
    blocking: BlockingPool,
    applied: watch::Sender<u64>,
}

impl StateStore {
    pub(super) fn new(
        state: VoterState,
        listener: Weak<dyn ApplyListener>,
        blocking: BlockingPool,
    ) -> (Self, watch::Receiver<u64>) {
        // If the state is unreadable, openraft's first call reports the error.
        let at = state.applied().ok().and_then(|applied| applied.at);
        let (applied, applied_rx) = watch::channel(at.map_or(0, |at| at.index));
        let this = Self {
            state,
            listener,
            blocking,
            applied,
        };
        (this, applied_rx)
    }

    /// Waits until the memtable may take another batch. It returns immediately unless the writes
    /// outrun the disk: see
    /// [`Pressure::apply_delay`](crate::engine::storage::Pressure::apply_delay).
    async fn wait_for_memtable(&self) -> io::Result<()> {
        let mut pressure = self.state.pressure();
        while !pressure.apply_delay().is_zero() {
            sleep(pressure.apply_delay().min(FLUSH_POLL_INTERVAL)).await;
            pressure = self.state.pressure();
        }
        if !pressure.is_full() {
            return Ok(());
        }

        // The memtable is full, so flush it. The writer thread checks again, because a snapshot
        // that is ahead in its queue may have flushed it by then.
        let state = self.state.clone();
        let flush = move || {
            if state.pressure().is_full() {
                state.flush()
            } else {
                Ok(())
            }
        };
        let flush = async {
            self.state.before_sync().await;
            self.blocking.run_on_writer(flush).await
        };

        // A flush may take a minute, but its rows stop counting toward the limit as soon as it
        // begins, so wait only for that. If it fails later, the state is poisoned, which stops the
        // voter.
        let has_begun = async {
            while self.state.pressure().is_full() {
                sleep(FLUSH_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            flushed = flush => Ok(flushed??),
            () = has_begun => Ok(()),
        }
    }

    /// Applies a batch inline, and moves to a blocking thread only if it is slow. Most batches
    /// touch only memory and take less time than waking a thread.
    async fn apply_batch(&self, batch: Vec<EntryResponder<Types>>) -> io::Result<()> {
        self.wait_for_memtable().await?;

        let remaining = self.apply_now(batch, Some(INLINE_APPLY_TIMEOUT))?;
        if remaining.is_empty() {
            return Ok(());
        }

        let this = self.clone();
        let work = move || this.apply_now(remaining, None);
        self.blocking.run(work).await??;
        Ok(())
    }

    /// Applies a batch in one commit. If `time_limit` runs out, or a single command would exceed
    /// it, commits what has been applied and returns the remaining entries.
    pub(super) fn apply_now(
        &self,
        batch: Vec<EntryResponder<Types>>,
        time_limit: Option<Duration>,
    ) -> io::Result<Vec<EntryResponder<Types>>> {
        let started_at = Instant::now();
        let mut batch = VecDeque::from(batch);
        let mut last = None;
        let mut membership = None;

        let mut rows = self.state.write()?;
        let mut changes = Vec::with_capacity(batch.len());
        let mut replies = Vec::new();
        // Interns records by the version at which they were decided.
        let mut records: BTreeMap<Version, Arc<Record>> = BTreeMap::new();

        while let Some((entry, responder)) = batch.pop_front() {
            let at = position(&entry.log_id);
            let version = Version::new(at.index);
            let reply = match &entry.payload {
                EntryPayload::Blank => Reply::empty(version),
                EntryPayload::Membership(members) => {
                    let members = StoredMembership::new(Some(entry.log_id), members.clone());
                    membership = Some(Members::from(&members).encode());
                    Reply::empty(version)
                }
                EntryPayload::Normal(Payload(command)) => {
                    // An unknown command must stop this voter: skipping it would make the state
                    // diverge from that of the other voters.
                    let command = Command::decode(command).map_err(|error| {
                        io::Error::other(format!(
                            "log entry {version} contains a command that this build does not \
                             support ({error}); run the same raft-once version as the other voters"
                        ))
                    })?;

                    // A slow command cannot be interrupted, so leave it to the call without a
                    // limit.
                    if time_limit.is_some()
                        && let Op::Lease(step) = &command.op
                        && lease::is_slow(&rows, command.group, step)?
                    {
                        batch.push_front((entry, responder));
                        break;
                    }

                    let names = record_names(&self.state, &rows, version, &command)?;
                    let mut reply = state_machine::apply(&mut rows, version, &command)?;

                    // Thousands of replies may carry the same large value, so they share one copy.
                    if let (Some(record), Some(_)) = (&mut reply.record, &responder) {
                        let interned = records.entry(record.version);
                        *record = interned.or_insert_with(|| record.clone()).clone();
                    }

                    tracing::debug!(group = ?command.group, %version, %command, "applied");
                    changes.push(applied_change(version, command, &reply, names));
                    reply
                }
            };

            last = Some(at);
            if let Some(responder) = responder {
                replies.push((responder, reply));
            }
            if time_limit.is_some_and(|limit| started_at.elapsed() > limit) {
                break;
            }
        }

        // There is nothing to commit if the batch was empty or began with a slow command.
        let Some(last) = last else {
            return Ok(batch.into());
        };

        rows.commit(last, membership.as_deref())?;

        // The replies go last, as the module's invariant requires.
        if let Some(listener) = self.listener.upgrade() {
            listener.on_applied(&changes);
        }
        self.applied.send_replace(last.index);
        for (responder, reply) in replies {
            responder.send(reply);
        }
        Ok(batch.into())
    }
}

/// Returns the leases or tasks that `command` may change if it is applied next, and adds them to
/// the index of recent changes.
fn record_names<R: Rows>(
    state: &VoterState,
    rows: &R,
    version: Version,
    command: &Command,
) -> Result<Vec<String>, R::Error> {
    let names = match &command.op {
        Op::Lease(step) => lease::affected_by(rows, command.group, step)?,
        Op::Task(step) => task::affected_by(rows, command.group, step)?,
        _ => return Ok(Vec::new()),
    };

    let previous = state_machine::version(rows, command.group)?;
    state.recent.record(previous, version, &names);
    Ok(names)
}

/// Describes what an applied command has changed.
fn applied_change(
    version: Version,
    command: Command,
    reply: &Reply,
    names: Vec<String>,
) -> AppliedChange {
    let record = reply.record.as_ref();
    // A command has decided its slot if the record carries the command's own version.
    let has_won = record.is_some_and(|record| record.version == version);
    AppliedChange {
        group: command.group,
        decided: match command.op {
            Op::Set { slot, .. } if has_won => Some(slot),
            Op::SetChecked { .. } if has_won => Some(Vec::new()),
            Op::Expiring(ExpiringCommand {
                step: ExpiringStep::Claim(claim),
                ..
            }) if has_won => Some(claim.slot),
            _ => None,
        },
        names,
    }
}

impl RaftStateMachine<Types> for StateStore {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let meta = snapshot_meta(&self.state.applied()?)?;
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            if let EntryPayload::Normal(command) = &entry.payload {
                bytes += command.0.len();
            }
            batch.push((entry, responder));
            if bytes >= APPLY_BATCH_BYTES {
                self.apply_batch(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
        }

        self.apply_batch(batch).await
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        if let SnapshotData::Rows(_) = snapshot {
            // At startup, openraft offers a voter its own snapshot in case that is newer than the
            // applied state. It never is, because they are the same rows.
            return Ok(());
        }

        // Do not fsync the log here. openraft may have truncated entries that this voter
        // acknowledged, and they must survive a crash until the snapshot replaces them.
        let Some(at) = meta.last_log_id.as_ref().map(position) else {
            return Ok(());
        };

        let state = self.state.clone();
        let members = Members::from(&meta.last_membership);
        state.before_sync().await;
        let install = move || state.install(at, &members.encode());
        self.blocking.run_on_writer(install).await??;

        self.applied.send_replace(at.index);
        if let Some(listener) = self.listener.upgrade() {
            listener.on_snapshot_installed();
        }
        Ok(())
    }

    /// Returns the rows that are already flushed, which cover every purged entry. This must not
    /// flush the memtable, which can take a minute, because apply and startup wait for this call.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let reader = self.state.read_flushed()?;
        let meta = snapshot_meta(&reader.applied())?;
        if meta.last_log_id.is_none() {
            return Ok(None);
        }

        Ok(Some(Snapshot {
            meta,
            snapshot: SnapshotData::Rows(Arc::new(reader)),
        }))
    }
}

impl RaftSnapshotBuilder<Types> for StateStore {
    type SnapshotData = SnapshotData;

    /// Builds a snapshot by making the state durable, after which the log before it may be purged.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let persisted = persist(&self.state, &self.blocking).await?;
        Ok(Snapshot {
            meta: snapshot_meta(&persisted)?,
            snapshot: SnapshotData::OnDisk,
        })
    }
}

/// Makes the state durable and returns its position. The state may then be ahead of the local log,
/// because openraft applies committed entries before they are fsynced here: see
/// `LogStore::reconcile_with_state`.
pub(super) async fn persist(state: &VoterState, blocking: &BlockingPool) -> io::Result<AppliedTo> {
    state.before_sync().await;
    let state = state.clone();
    Ok(blocking.run_on_writer(move || state.persist()).await??)
}
