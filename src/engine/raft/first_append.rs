//! Shortens a new leader's search for the end of a follower's log to one round trip.
//!
//! openraft finds that point by binary search. Each probe costs a round trip and resends entries
//! that the follower already has, and no write commits meanwhile. But a granted vote names the
//! voter's last entry. If the leader has that entry too, one empty AppendEntries request confirms
//! that their logs match up to it, and the leader answers the remaining probes itself.
//!
//! Two invariants keep this safe. A local response reports only what the follower has confirmed in
//! this term. It also acknowledges no entry of its probe, because openraft would count that as a
//! fresh heartbeat response, and a linearizable read could be stale.
//!
//! Local responses stop as soon as openraft may know more than the vote did, through a real
//! response or a snapshot. A conflict below its known match would be retried without end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};

use super::types::{LogId, Types, from_raft_vote, log_id, position};
use crate::engine::storage::{Log, LogPosition};
use crate::id::NodeId;
use crate::sync::lock;

/// The last log entry of each voter that has voted for this one in its latest term.
#[derive(Clone, Default)]
pub(super) struct VoterLogEnds(Arc<Mutex<TermLogEnds>>);

#[derive(Default)]
struct TermLogEnds {
    term: u64,
    /// `None` once replication to the voter has started, after which its vote is out of date.
    ends: BTreeMap<NodeId, Option<LogPosition>>,
}

impl TermLogEnds {
    /// Returns the log ends of `term`, or `None` if a later term has begun.
    fn of_term(&mut self, term: u64) -> Option<&mut BTreeMap<NodeId, Option<LogPosition>>> {
        if term > self.term {
            self.term = term;
            self.ends.clear();
        }
        (term == self.term).then_some(&mut self.ends)
    }
}

impl VoterLogEnds {
    pub(super) fn on_vote_granted(&self, term: u64, voter: NodeId, last: LogPosition) {
        if let Some(ends) = lock(&self.0).of_term(term) {
            ends.entry(voter).or_insert(Some(last));
        }
    }

    /// Returns the request that confirms the log end in `voter`'s vote, if `probe` is the term's
    /// first request to `voter` and `log` has that entry.
    pub(super) fn confirmation(
        &self,
        log: &Log,
        voter: NodeId,
        probe: &AppendEntriesRequest<Types>,
    ) -> Option<AppendEntriesRequest<Types>> {
        let end = self.take(from_raft_vote(&probe.vote).term, voter)?;
        let stored = log.read(end.index, end.index.checked_add(1)?, 1).ok()?;
        (stored.first()?.at == end).then(|| AppendEntriesRequest {
            vote: probe.vote,
            prev_log_id: Some(log_id(end)),
            entries: Vec::new(),
            leader_commit: probe.leader_commit,
        })
    }

    fn take(&self, term: u64, voter: NodeId) -> Option<LogPosition> {
        lock(&self.0).of_term(term)?.insert(voter, None)?
    }
}

/// The part of the leader's log that one follower has confirmed in the leader's term.
#[derive(Clone, Copy)]
pub(super) struct ConfirmedPrefix {
    end: LogId,
    leader_term: u64,
    /// Whether a conflict has reported to openraft that the follower's log ends at `end`.
    is_end_reported: bool,
    /// The highest entry that openraft knows to match.
    reported: Option<LogId>,
    is_searching: bool,
}

impl ConfirmedPrefix {
    pub(super) fn new(end: LogId, leader_term: u64) -> Self {
        Self {
            end,
            leader_term,
            is_end_reported: false,
            reported: None,
            is_searching: true,
        }
    }

    /// Responds locally to a probe that starts after `prev`, or returns `None` once the search is
    /// over.
    ///
    /// A match at `prev` raises the lower bound of the search. When that makes no more progress, a
    /// conflict just above it lowers the upper bound, and openraft begins to stream entries.
    pub(super) fn respond(&mut self, prev: Option<LogId>) -> Option<StreamAppendResult<Types>> {
        if !self.is_searching {
            return None;
        }
        let upper_bound = if prev > Some(self.end) {
            // No probe starts in the leader's own term or above a reported conflict, so such a
            // request follows a snapshot.
            let is_in_leader_term =
                prev.is_some_and(|prev| position(&prev).term == self.leader_term);
            if is_in_leader_term || self.is_end_reported {
                self.is_searching = false;
                return None;
            }
            self.is_end_reported = true;
            self.end.index() + 1
        } else if prev > self.reported {
            self.reported = prev;
            return Some(Ok(prev));
        } else {
            self.is_searching = false;
            self.reported.map_or(0, |reported| reported.index() + 1)
        };
        // openraft searches by the index alone. The term puts the conflict outside of every
        // request, so that it does not count as a response to one.
        let conflict = log_id(LogPosition {
            term: u64::MAX,
            index: upper_bound,
        });
        Some(Err(StreamAppendError::Conflict(conflict)))
    }

    /// Removes the entries that the follower has from `request`, which keeps its last log ID.
    pub(super) fn trim(&self, request: &mut AppendEntriesRequest<Types>) {
        let entries = &mut request.entries;
        let confirmed = entries.partition_point(|entry| entry.log_id <= self.end);
        if let Some(last) = entries.drain(..confirmed).next_back() {
            request.prev_log_id = Some(last.log_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> LogId {
        log_id(LogPosition { term: 1, index })
    }

    fn conflict_index(response: Option<StreamAppendResult<Types>>) -> u64 {
        let Some(Err(StreamAppendError::Conflict(conflict))) = response else {
            panic!("not a conflict: {response:?}");
        };
        assert!(conflict > at(u64::MAX), "it lies within a request");
        conflict.index()
    }

    #[test]
    fn local_responses_acknowledge_no_entry_and_end_the_search() {
        let mut prefix = ConfirmedPrefix::new(at(70), 2);
        assert_eq!(prefix.respond(Some(at(47))), Some(Ok(Some(at(47)))));
        assert_eq!(conflict_index(prefix.respond(Some(at(71)))), 71);
        assert_eq!(prefix.respond(Some(at(55))), Some(Ok(Some(at(55)))));
        assert_eq!(conflict_index(prefix.respond(Some(at(55)))), 56);
        assert_eq!(prefix.respond(Some(at(55))), None);
    }

    #[test]
    fn request_after_a_snapshot_is_sent_to_the_follower() {
        let mut prefix = ConfirmedPrefix::new(at(70), 2);
        assert_eq!(conflict_index(prefix.respond(Some(at(80)))), 71);
        assert_eq!(prefix.respond(Some(at(90))), None);

        let mut prefix = ConfirmedPrefix::new(at(70), 2);
        let own_entry = log_id(LogPosition { term: 2, index: 95 });
        assert_eq!(prefix.respond(Some(own_entry)), None);
    }

    #[test]
    fn vote_that_arrives_after_replication_has_started_is_ignored() {
        let ends = VoterLogEnds::default();
        let early = NodeId::from_u64(1);
        let late = NodeId::from_u64(2);
        let last = LogPosition { term: 1, index: 70 };
        ends.on_vote_granted(2, early, last);
        assert_eq!(ends.take(2, late), None);
        ends.on_vote_granted(2, late, last);
        assert_eq!(ends.take(2, late), None);
        assert_eq!(ends.take(2, early), Some(last));
        assert_eq!(ends.take(2, early), None);
    }
}
