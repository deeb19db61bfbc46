//! The Raft log, as openraft asks for it.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use futures::{Stream, TryStreamExt, stream};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::oneshot;

use super::config::{APPLY_BYTES, MESSAGE_BYTES_MAX};
use super::election::ElectionTimer;
use super::types::{
    LogId, RaftEntry, RaftVote, Types, decode_entry, encode_entry, log_id, position, raft_vote,
    vote_of,
};
use crate::engine::storage::{Log, LogPosition, StorageFailed};

#[derive(Clone)]
pub(super) struct LogStore {
    pub(super) log: Log,
    pub(super) election: Arc<ElectionTimer>,
}

impl LogStore {
    /// Drops what a crash has left of a log that the state on the same disk has overtaken. A start
    /// calls it with the position of that state.
    ///
    /// All of the state is committed, so entries that contradict it never will be. A crash leaves
    /// them when their truncation was not synced yet. openraft would take them for committed.
    pub(super) fn drop_overtaken(&self, applied: Option<LogPosition>) -> Result<(), StorageFailed> {
        let Some(applied) = applied.filter(|applied| self.log.purged() < Some(*applied)) else {
            return Ok(());
        };
        let logged = self.log.read(applied.index, applied.index + 1, 0)?;
        if logged.first().map(|entry| entry.at) != Some(applied) {
            self.log.truncate_from(applied.index);
            self.log.purge(applied);
        }
        Ok(())
    }

    /// The next entries that the state needs. None if there are no more.
    fn read_from(&self, from: u64, to: u64) -> io::Result<Vec<RaftEntry>> {
        let entries = self.read(from, to, APPLY_BYTES)?;
        match entries.first().map(|first| first.log_id.index()) {
            Some(first) if first != from => Err(io::Error::other(format!(
                "entry {from} was purged before it was applied"
            ))),
            _ => Ok(entries),
        }
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        let entries = self
            .log
            .read(from, to, bytes_max)
            .map_err(io::Error::other)?;
        let entries = entries.into_iter().map(decode_entry);
        entries
            .collect::<Result<_, _>>()
            .map_err(|error| io::Error::other(error.to_string()))
    }
}

/// The first index of a range, and the one after the last.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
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

    /// The state applies these entries, so it would miss one that is purged.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let log = self.clone();
        // A part at a time, so that few of them are in memory.
        let parts = stream::try_unfold(bounds(&range), move |(from, to)| {
            let part = log.read_from(from, to);
            std::future::ready(part.map(|part| {
                let next = from + part.len() as u64;
                (!part.is_empty()).then(|| (stream::iter(part.into_iter().map(Ok)), (next, to)))
            }))
        });
        parts.try_flatten()
    }

    /// A follower gets these entries. If the first one is purged, there are none: else the follower
    /// would have a hole in its log. An error would stop this voter, though a replication that a
    /// new leader has ended may still ask for purged entries.
    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<RaftEntry>> {
        let mut entries = self.read(from, to, MESSAGE_BYTES_MAX)?;
        if entries
            .first()
            .is_some_and(|entry| entry.log_id.index() != from)
        {
            entries.clear();
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.log.vote().map(raft_vote))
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
        let (saved, when_saved) = oneshot::channel();
        // The receiver is gone only if openraft gave the call up.
        let done = move |result: Result<(), StorageFailed>| drop(saved.send(result));
        let vote = vote_of(vote);
        self.election.on_vote(vote);
        self.log.save_vote(vote, done);
        let result = when_saved.await.unwrap_or(Err(StorageFailed::Closed));
        self.election.on_vote(vote);
        result.map_err(io::Error::other)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(|entry| encode_entry(&entry));
        let done = move |result: Result<(), StorageFailed>| {
            callback.io_completed(result.map_err(io::Error::other));
        };
        self.log.append(entries.collect(), done);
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
