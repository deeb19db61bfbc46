//! Skips a new leader's search for the end of a follower's log.
//!
//! openraft finds that point by binary search, and each probe resends up to a megabyte that the
//! follower already has. No write commits meanwhile, which costs seconds on a long link. But a
//! granted vote names the voter's last entry. If the leader has that entry too, their logs match up
//! to it, so one request can replace the search.
//!
//! The follower checks this request like any other, so a wrong hint cannot affect safety.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use openraft::raft::AppendEntriesRequest;

use super::config::MESSAGE_BYTES_MAX;
use super::types::{Types, decode_entry, log_id, position, vote_of};
use crate::id::NodeId;
use crate::storage::{Log, LogPosition};
use crate::sync::lock;

/// The last log entry of each voter that has voted for this one in its latest term.
#[derive(Clone, Default)]
pub(super) struct VoterLogEnds(Arc<Mutex<TermLogEnds>>);

#[derive(Default)]
struct TermLogEnds {
    term: u64,
    ends: BTreeMap<NodeId, LogPosition>,
}

impl VoterLogEnds {
    pub(super) fn on_vote_granted(&self, term: u64, voter: NodeId, last: LogPosition) {
        let mut current = lock(&self.0);
        if term > current.term {
            current.term = term;
            current.ends.clear();
        }
        if term == current.term {
            current.ends.insert(voter, last);
        }
    }

    /// Returns a request to send instead of `probe`, at most once per vote.
    ///
    /// openraft requires the response to lie between the start of its probe and the end of the log at
    /// that time. The request therefore ends with the first entry of this term, which precedes every
    /// probe, and [`PROBE_ENTRIES_MAX`](super::config::PROBE_ENTRIES_MAX) lets a probe reach that far.
    pub(super) fn replace_probe(
        &self,
        log: &Log,
        voter: NodeId,
        probe: &AppendEntriesRequest<Types>,
    ) -> Option<AppendEntriesRequest<Types>> {
        let term = vote_of(&probe.vote).term;
        let first = position(&probe.entries.first()?.log_id);
        if first.term >= term {
            return None;
        }
        let end = self
            .take(term, voter)
            .filter(|end| end.index >= first.index)?;
        let stored = log.read(end.index, u64::MAX, MESSAGE_BYTES_MAX).ok()?;
        let mut stored = stored.into_iter();
        let prev = stored.next().filter(|entry| entry.at == end)?;
        let mut entries = Vec::new();
        for entry in stored {
            let begins_term = entry.at.term >= term;
            entries.push(decode_entry(entry).ok()?);
            if begins_term {
                break;
            }
        }
        Some(AppendEntriesRequest {
            vote: probe.vote,
            prev_log_id: Some(log_id(prev.at)),
            entries,
            leader_commit: probe.leader_commit,
        })
    }

    fn take(&self, term: u64, voter: NodeId) -> Option<LogPosition> {
        let mut current = lock(&self.0);
        let is_of_term = current.term == term;
        is_of_term.then(|| current.ends.remove(&voter))?
    }
}
