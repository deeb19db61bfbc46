//! Lets a new leader start replicating where a voter's log ends, instead of searching for that end.
//!
//! openraft first probes each follower at the leader's own last entry. If the follower lacks it,
//! openraft falls back to a binary search, in which each probe costs a round trip and no write
//! commits. But a granted vote names the voter's last entry, so the leader can reject a hopeless
//! probe itself, with that entry as the hint for the next one.
//!
//! Invariant: a local response acknowledges nothing. Only the follower's own response may advance
//! its match index or count toward the quorum of a linearizable read.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint};

use crate::engine::raft::types::{Types, from_raft_vote, log_id, position};
use crate::engine::storage::LogPosition;
use crate::id::NodeId;
use crate::sync::lock;

/// The last log entry of each voter that has voted for this one in its latest term.
#[derive(Clone, Default)]
pub(crate) struct VoterLogEnds(Arc<Mutex<TermLogEnds>>);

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
    pub(crate) fn on_vote_granted(&self, term: u64, voter: NodeId, last: LogPosition) {
        if let Some(ends) = lock(&self.0).of_term(term) {
            ends.entry(voter).or_insert(Some(last));
        }
    }

    /// Returns the conflict with which `voter` would reject `request`, if that is the term's first
    /// request to it and starts beyond the log end in its vote.
    pub(crate) fn predict_conflict(
        &self,
        voter: NodeId,
        request: &AppendEntriesRequest<Types>,
    ) -> Option<AppendError<Types>> {
        let end = log_id(self.take(from_raft_vote(&request.vote).term, voter)?);
        let prev = request.prev_log_id.filter(|prev| *prev > end)?;

        // openraft searches by the index alone, so the term does not affect the search. The
        // maximum term puts the conflict outside of every request. Otherwise openraft would count
        // it as the follower's acknowledgment of this leader.
        let conflict = LogPosition {
            term: u64::MAX,
            ..position(&prev)
        };
        Some(AppendError::Conflict {
            log_id: log_id(conflict),
            hint: Some(ConflictHint::new(vec![end])),
        })
    }

    /// Returns the log end in the vote of `voter`, and marks that replication to it has started.
    fn take(&self, term: u64, voter: NodeId) -> Option<LogPosition> {
        let mut log_ends = lock(&self.0);
        log_ends.of_term(term)?.insert(voter, None).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::raft::types::to_raft_vote;
    use crate::engine::storage::Vote;

    fn at(index: u64) -> LogPosition {
        LogPosition { term: 1, index }
    }

    fn probe_after(prev: u64) -> AppendEntriesRequest<Types> {
        AppendEntriesRequest {
            vote: to_raft_vote(Vote {
                term: 2,
                node: NodeId::from_u64(9),
                committed: true,
            }),
            prev_log_id: Some(log_id(at(prev))),
            entries: Vec::new(),
            leader_commit: None,
        }
    }

    #[test]
    fn only_the_first_probe_beyond_the_log_end_is_rejected_locally() {
        let ends = VoterLogEnds::default();
        let [current, behind] = [1, 2].map(NodeId::from_u64);
        ends.on_vote_granted(2, current, at(80));
        ends.on_vote_granted(2, behind, at(70));
        assert_eq!(ends.predict_conflict(current, &probe_after(80)), None);

        let response = ends.predict_conflict(behind, &probe_after(80));
        let Some(AppendError::Conflict { log_id: id, hint }) = response else {
            panic!("not a conflict: {response:?}");
        };
        assert_eq!(id.index(), 80);
        assert!(id > log_id(at(u64::MAX)), "it lies within a request");
        assert_eq!(hint.unwrap().log_ids, [log_id(at(70))]);
        assert_eq!(ends.predict_conflict(behind, &probe_after(80)), None);
    }

    #[test]
    fn vote_that_arrives_after_replication_has_started_is_ignored() {
        let ends = VoterLogEnds::default();
        let [early, late] = [1, 2].map(NodeId::from_u64);
        ends.on_vote_granted(2, early, at(70));
        assert_eq!(ends.take(2, late), None);
        ends.on_vote_granted(2, late, at(70));
        assert_eq!(ends.take(2, late), None);
        assert_eq!(ends.take(2, early), Some(at(70)));
        assert_eq!(ends.take(2, early), None);
    }
}
