//! The state that the log builds, as openraft asks for it: committed entries go in, replies come
//! out.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::watch;
use tokio::time::Instant;

use super::blocking::Blocking;
use super::config::{APPLY_BYTES, APPLY_HERE_MAX};
use super::types::{
    LogId, Members, Payload, Snapshot, SnapshotData, SnapshotMeta, StoredMembership, Types,
    meta_of, position,
};
use crate::engine::state_machine::lease::{self, LeaseName};
use crate::engine::state_machine::{self, Command, Op, Record, Reply, SlotKey};
use crate::engine::storage::{AppliedTo, VoterState};
use crate::id::{GroupId, Version};

/// What a committed command has changed.
#[derive(Debug, Clone)]
pub(crate) struct AppliedChange {
    pub(crate) group: GroupId,
    /// The slot that the command has decided.
    pub(crate) decided: Option<SlotKey>,
    /// The leases that it may have acquired or freed.
    pub(crate) leases: Vec<LeaseName>,
}

/// Learns what was applied, before the proposer gets its reply.
pub(crate) trait Observer: Send + Sync + 'static {
    fn applied(&self, changes: &[AppliedChange]);

    /// The state was replaced by a newer one: any row may be another.
    fn replaced(&self);
}

#[derive(Clone)]
pub(super) struct StateStore {
    state: VoterState,
    observer: Weak<dyn Observer>,
    /// Runs what reads and writes the disk, so that heartbeats do not wait for it.
    blocking: Blocking,
    applied: Arc<watch::Sender<u64>>,
}

impl StateStore {
    pub(super) fn new(
        state: VoterState,
        observer: Weak<dyn Observer>,
        blocking: Blocking,
    ) -> (Self, watch::Receiver<u64>) {
        // A state that cannot be read fails the first call of openraft.
        let at = state.applied().ok().and_then(|applied| applied.at);
        let (applied, seen) = watch::channel(at.map_or(0, |at| at.index));
        let this = Self {
            state,
            observer,
            blocking,
            applied: Arc::new(applied),
        };
        (this, seen)
    }

    /// Mostly this touches only memory, and to wake another thread would take longer.
    async fn apply_batch(&self, batch: Vec<EntryResponder<Types>>) -> io::Result<()> {
        if self.state.is_full() {
            let state = self.state.clone();
            let flushed = self.blocking.write(move || state.flush()).await?;
            flushed.map_err(io::Error::other)?;
        }
        let here = Some(APPLY_HERE_MAX);
        let rest = apply(&self.state, &self.observer, &self.applied, batch, here)?;
        if rest.is_empty() {
            return Ok(());
        }
        let (state, observer) = (self.state.clone(), self.observer.clone());
        let applied = self.applied.clone();
        let work = move || apply(&state, &observer, &applied, rest, None);
        self.blocking.run(work).await?.map(drop)
    }
}

/// Applies a batch in one commit. If there is no time for all of it, returns the rest.
pub(super) fn apply(
    state: &VoterState,
    observer: &Weak<dyn Observer>,
    applied: &watch::Sender<u64>,
    batch: Vec<EntryResponder<Types>>,
    within: Option<Duration>,
) -> io::Result<Vec<EntryResponder<Types>>> {
    let Some((first, _)) = batch.first() else {
        return Ok(batch);
    };
    let (mut last, began) = (position(&first.log_id), Instant::now());
    let mut batch = batch.into_iter();
    let mut membership = None;
    let mut rows = state.write().map_err(io::Error::other)?;
    let (mut changes, mut replies) = (Vec::new(), Vec::new());
    // One copy of each, by the version at which it was decided.
    let mut records: BTreeMap<Version, Arc<Record>> = BTreeMap::new();
    for (entry, responder) in batch.by_ref() {
        last = position(&entry.log_id);
        let version = Version::new(last.index);
        let reply = match entry.payload {
            EntryPayload::Blank => Reply::at(version),
            EntryPayload::Membership(members) => {
                let members = StoredMembership::new(Some(entry.log_id), members);
                membership = Some(Members::from(&members).encode());
                Reply::at(version)
            }
            EntryPayload::Normal(Payload(command)) => {
                // A command that this build does not know must stop it: to skip the command would
                // make this voter's state differ from the others'.
                let command = Command::decode(&command).map_err(|error| {
                    io::Error::other(format!(
                        "entry {version} of the log has a command that this build does not know \
                         ({error}); run the version of raft-once that the other voters run"
                    ))
                })?;
                let leases = match &command.op {
                    Op::Lease(step) => lease::affected_by(&rows, command.group, step),
                    _ => Ok(Vec::new()),
                };
                let leases = leases.map_err(io::Error::other)?;
                let mut reply =
                    state_machine::apply(&mut rows, version, &command).map_err(io::Error::other)?;
                // Thousands of replies may carry the same large value, so they share one copy.
                if let Some(record) = &mut reply.record {
                    let known = records.entry(record.version);
                    *record = known.or_insert_with(|| record.clone()).clone();
                }
                tracing::debug!(group = ?command.group, %version, %command, "applied");
                changes.push(change(version, command, &reply, leases));
                reply
            }
        };
        replies.extend(responder.map(|responder| (responder, reply)));
        if within.is_some_and(|within| began.elapsed() > within) {
            break;
        }
    }
    rows.commit(last, membership.as_deref())
        .map_err(io::Error::other)?;
    if let Some(observer) = observer.upgrade() {
        observer.applied(&changes);
    }
    applied.send_replace(last.index);
    for (responder, reply) in replies {
        responder.send(reply);
    }
    Ok(batch.collect())
}

fn change(
    version: Version,
    command: Command,
    reply: &Reply,
    leases: Vec<LeaseName>,
) -> AppliedChange {
    let record = reply.record.as_ref();
    let has_won = record.is_some_and(|record| record.version == version);
    AppliedChange {
        group: command.group,
        decided: match command.op {
            Op::Set { slot, .. } if has_won => Some(slot),
            _ => None,
        },
        leases,
    }
}

impl RaftStateMachine<Types> for StateStore {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let meta = decoded(&self.state.applied().map_err(io::Error::other)?)?;
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            if let EntryPayload::Normal(command) = &entry.payload {
                bytes += command.0.len();
            }
            batch.push((entry, responder));
            if bytes >= APPLY_BYTES {
                self.apply_batch(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
        }
        self.apply_batch(batch).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder(self.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        if let SnapshotData::Rows(_) = snapshot {
            // openraft offers a voter its own state at a start, if that is newer than what is
            // applied. It never is: they are the same rows.
            return Ok(());
        }
        // Do not sync the log here. openraft may have truncated entries that this voter has
        // acknowledged: they must survive a crash until the snapshot takes their place.
        let Some(at) = meta.last_log_id.as_ref().map(position) else {
            return Ok(());
        };
        let (state, members) = (self.state.clone(), Members::from(&meta.last_membership));
        state.before_sync().await;
        let install = move || state.install(at, &members.encode());
        self.blocking
            .write(install)
            .await?
            .map_err(io::Error::other)?;
        self.applied.send_replace(at.index);
        if let Some(observer) = self.observer.upgrade() {
            observer.replaced();
        }
        Ok(())
    }

    /// The state as it is now: every row of it is committed, wherever it is durable.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let state = self.state.clone();
        let reader = self.blocking.write(move || state.read_stored()).await?;
        let reader = reader.map_err(io::Error::other)?;
        let meta = decoded(&reader.applied())?;
        Ok(meta.last_log_id.is_some().then(|| Snapshot {
            meta,
            snapshot: SnapshotData::Rows(Arc::new(reader)),
        }))
    }
}

/// Makes the state durable: only then may the log before it go.
pub(super) struct SnapshotBuilder(StateStore);

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let persisted = persist(&self.0.state, &self.0.blocking).await?;
        Ok(Snapshot {
            meta: decoded(&persisted)?,
            snapshot: SnapshotData::OnDisk,
        })
    }
}

/// Makes the state durable, and says how far it is. It may be ahead of the log on this disk then,
/// since openraft applies a committed entry before it is synced here: see
/// [`LogStore::drop_overtaken`](super::log_store::LogStore::drop_overtaken).
pub(super) async fn persist(state: &VoterState, blocking: &Blocking) -> io::Result<AppliedTo> {
    state.before_sync().await;
    let state = state.clone();
    let persisted = blocking.write(move || state.persist()).await?;
    persisted.map_err(io::Error::other)
}

fn decoded(applied: &AppliedTo) -> io::Result<SnapshotMeta> {
    meta_of(applied).map_err(|error| io::Error::other(error.to_string()))
}
