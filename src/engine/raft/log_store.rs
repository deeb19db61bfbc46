//! Adapts the write-ahead log to openraft's `RaftLogStorage` and `RaftLogReader`.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use futures::{Stream, TryStreamExt, stream};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};

use super::config::{APPLY_BATCH_BYTES, MESSAGE_BYTES_MAX};
use super::leadership::election::ElectionTimer;
use super::types::{
    LogId, RaftEntry, RaftVote, Types, decode_entry, encode_entry, from_raft_vote, log_id,
    position, to_raft_vote,
};
use crate::engine::storage::{Log, LogEntry, LogPosition, StorageError, write_waiter};

#[derive(Clone)]
pub(super) struct LogStore {
    pub(super) log: Log,
    pub(super) election: Arc<ElectionTimer>,
}

impl LogStore {
    /// Discards the log if it ends before, or conflicts with, the state at `applied`. Called at
    /// startup.
    ///
    /// The state contains only committed entries, so conflicting entries can never commit. They
    /// survive a crash if their truncation was not yet fsynced, and openraft would mistake them for
    /// committed entries.
    pub(super) fn reconcile_with_state(
        &self,
        applied: Option<LogPosition>,
    ) -> Result<(), StorageError> {
        if let Some(applied) = applied
            && !log_continues_from(&self.log, applied)?
        {
            self.log.truncate_from(applied.index);
            self.log.purge(applied);
        }
        Ok(())
    }

    /// Reads the next batch of entries to apply, which is empty at the end of the range. Fails if
    /// entry `from` has been purged.
    fn read_apply_batch(&self, from: u64, to: u64) -> io::Result<Vec<RaftEntry>> {
        let entries = self.read(from, to, APPLY_BATCH_BYTES)?;
        match entries.first().map(|first| first.log_id.index()) {
            Some(first) if first != from => Err(io::Error::other(format!(
                "entry {from} was purged before it was applied"
            ))),
            _ => Ok(entries),
        }
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        let entries = self.log.read(from, to, bytes_max)?;
        let entries = entries.into_iter().map(decode_entry);
        entries.collect::<Result<_, _>>().map_err(io::Error::other)
    }
}

/// Returns whether the entries after `applied` belong to the same history as the state.
fn log_continues_from(log: &Log, applied: LogPosition) -> Result<bool, StorageError> {
    if log.purged() >= Some(applied) {
        return Ok(true);
    }

    let logged = log.read(applied.index, applied.index + 1, 0)?;
    Ok(logged.first().map(|entry| entry.at) == Some(applied))
}

/// Visits, in batches, the entries after `applied` that Raft will find when it starts. Writes
/// nothing, so it must skip what [`LogStore::reconcile_with_state`] will discard.
pub(super) fn for_each_unapplied_batch(
    log: &Log,
    applied: Option<LogPosition>,
    mut visit: impl FnMut(Vec<LogEntry>) -> io::Result<()>,
) -> io::Result<()> {
    if let Some(applied) = applied
        && !log_continues_from(log, applied)?
    {
        return Ok(());
    }

    let mut next = applied.map_or(0, |at| at.index + 1);
    loop {
        let entries = log.read(next, u64::MAX, APPLY_BATCH_BYTES)?;
        let Some(last) = entries.last() else {
            return Ok(());
        };
        next = last.at.index + 1;
        visit(entries)?;
    }
}

/// Converts a range to half-open bounds.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(excluded) => excluded.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        self.read(from, to, usize::MAX)
    }

    /// Streams entries for the state machine. A purged entry is an error, because skipping it would
    /// make the state diverge.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let log = self.clone();

        // Read in batches to bound memory.
        let batches = stream::try_unfold(bounds(&range), move |(from, to)| {
            let step = log.read_apply_batch(from, to).map(|batch| {
                if batch.is_empty() {
                    return None;
                }
                let unread = (from + batch.len() as u64, to);
                Some((stream::iter(batch.into_iter().map(Ok)), unread))
            });
            std::future::ready(step)
        });
        batches.try_flatten()
    }

    /// Reads entries for replication. Returns none if the first one is purged, because the others
    /// would leave a gap in the follower's log.
    ///
    /// That case must not be an error, because openraft would stop this voter. It occurs when a
    /// replication task that a new leader has ended still requests entries.
    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<RaftEntry>> {
        let mut entries = self.read(from, to, MESSAGE_BYTES_MAX)?;
        let first_index = entries.first().map(|entry| entry.log_id.index());
        if first_index.is_some_and(|index| index != from) {
            entries.clear();
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.log.vote().map(to_raft_vote))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: self.log.purged().map(log_id),
            last_log_id: self.log.last().map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let (on_durable, durable) = write_waiter();

        // The election timer is notified both before and after the fsync: see `on_vote`.
        let vote = from_raft_vote(vote);
        self.election.on_vote(vote);
        self.log.save_vote(vote, on_durable);
        let result = durable.await;
        self.election.on_vote(vote);

        Ok(result?)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(|entry| encode_entry(&entry));
        let on_durable = move |result: Result<(), StorageError>| {
            callback.io_completed(result.map_err(io::Error::other));
        };
        self.log.append(entries.collect(), on_durable);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.log
            .truncate_from(last.map_or(0, |last| last.index() + 1));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.log.purge(position(&upto));
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(committed) = committed {
            self.log.save_committed(position(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log.committed().map(log_id))
    }
}
