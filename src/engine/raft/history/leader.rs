//! Detects a leader whose history differs from what this voter has committed, and retires the
//! voter.
//!
//! After an old copy has voted, it no longer holds that a leader has every committed entry, that a
//! term has one leader, or that a position identifies an entry. openraft relies on all three, so
//! they are checked before it sees a message:
//!
//! - Every position that the leader names must fit this voter's last committed position.
//! - Once for each leader, the entries around that position are compared by their checksums.
//! - A second leader of one term receives a vote of the next term, which forces an election.

use std::cmp::Ordering;
use std::sync::{Arc, Mutex};

use tokio::sync::OnceCell;

use crate::codec::AtMost;
use crate::engine::peer::Retirement;
use crate::engine::raft::Raft;
use crate::engine::raft::config::RPC_TIMEOUT;
use crate::engine::raft::messages::{
    LogTail, RaftRequest, RaftResponse, TAIL_ENTRIES_MAX, send_request,
};
use crate::engine::raft::types::is_command;
use crate::engine::storage::{LogEntry, LogPosition, Vote};
use crate::id::NodeId;
use crate::sync::lock;

/// How many committed entries are compared. One is not enough, because a client that retries can
/// put the same command at the same position of both histories.
const COMMITTED_ENTRIES: u64 = 8;

/// The most payload that one comparison reads. It holds about twice `COMMITTED_ENTRIES` entries of
/// the largest size.
const TAIL_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A leader's term, node ID and incarnation. The term and the ID alone do not identify its log,
/// because a disk that is rolled back can win the same term again.
type LeaderEpoch = (u64, NodeId, u64);

/// What a follower remembers between its checks of the leader.
pub(crate) struct HistoryCheck {
    /// The state's position at startup. After a crash it can be ahead of the log's commit record.
    applied_at_start: Option<LogPosition>,
    /// The latest leader or candidate. The cell is set once its log has agreed with this one.
    compared: Mutex<Option<(LeaderEpoch, Arc<OnceCell<()>>)>>,
}

/// Why a comparison has not confirmed the other voter's log.
#[derive(PartialEq, Eq)]
enum Unconfirmed {
    /// The two histories have diverged.
    Differs,
    /// The comparison failed or was inconclusive, and is repeated with the next attempt.
    Unknown,
}

impl HistoryCheck {
    pub(crate) fn new(applied_at_start: Option<LogPosition>) -> Self {
        Self {
            applied_at_start,
            compared: Mutex::default(),
        }
    }

    /// Returns the cell of `epoch`, which replaces that of any other epoch.
    fn cell_for(&self, epoch: LeaderEpoch) -> Arc<OnceCell<()>> {
        let mut compared = lock(&self.compared);
        compared.take_if(|(latest, _)| *latest != epoch);
        let (_, cell) = compared.get_or_insert_with(|| (epoch, Arc::default()));
        cell.clone()
    }
}

/// Returns the last position that this voter knows to be committed.
fn committed(raft: &Raft) -> Option<LogPosition> {
    let logged = raft.log.committed().max(raft.log.purged());
    logged.max(raft.history.applied_at_start)
}

/// Returns whether openraft would follow `leader`. Only such a leader is checked, because an
/// earlier one may legitimately lack committed entries.
pub(crate) fn is_current(raft: &Raft, leader: Vote) -> bool {
    let is_superseded = |own: Vote| own.term > leader.term || are_rivals(own, leader);
    !raft.log.vote().is_some_and(is_superseded)
}

/// Returns whether the votes name two different leaders of one term.
fn are_rivals(a: Vote, b: Vote) -> bool {
    a.committed && b.committed && a.term == b.term && a.node != b.node
}

/// If this voter follows another leader of the same term, returns a vote that deposes `leader`.
/// Otherwise the two would reject each other indefinitely, and never compare their logs.
pub(crate) fn deposing_vote(raft: &Raft, leader: Vote) -> Option<Vote> {
    let own = raft.log.vote().filter(|own| are_rivals(*own, leader))?;
    Some(Vote {
        term: own.term + 1,
        committed: false,
        ..own
    })
}

/// Returns whether one log can hold both positions, given that terms never decrease along it.
fn fit_one_log(a: LogPosition, b: LogPosition) -> bool {
    match a.index.cmp(&b.index) {
        Ordering::Less => a.term <= b.term,
        Ordering::Equal => a.term == b.term,
        Ordering::Greater => a.term >= b.term,
    }
}

/// Checks positions in the log of `leader`. Returns `false` if this voter has retired.
pub(crate) fn check_positions(
    raft: &Raft,
    leader: Vote,
    mut positions: impl Iterator<Item = LogPosition>,
) -> bool {
    // Read the committed position before the vote, so that the vote's term is at least the term
    // that committed it. In the other order, a newer leader could commit an entry in between, and
    // the deposed leader would be blamed for lacking it.
    if let Some(own) = committed(raft)
        && is_current(raft, leader)
        && let Some(theirs) = positions.find(|theirs| !fit_one_log(own, *theirs))
    {
        tracing::error!(?own, ?theirs, "the leader's log lacks a committed entry");
        raft.links.retire(Retirement::Diverged);
    }

    raft.links.local.retirement().is_none()
}

/// Compares this voter's log with that of `leader`, unless it has already. Returns whether this
/// voter may accept its entries.
pub(crate) async fn check_entries(raft: &Raft, leader: Vote) -> bool {
    if !is_current(raft, leader) {
        return true;
    }

    let result = compare_once(raft, leader).await;
    if result == Err(Unconfirmed::Differs) {
        tracing::error!("the leader's log has other entries than this voter's");
        raft.links.retire(Retirement::Diverged);
    }
    result.is_ok()
}

/// Begins the comparison with a candidate, so that its first entries need not wait for it.
pub(crate) fn prepare_for(raft: &Arc<Raft>, candidate: Vote) {
    let task_raft = raft.clone();
    raft.links.context.spawn(async move {
        let _ = compare_once(&task_raft, candidate).await;
    });
}

/// Compares the logs once for each leader epoch. Concurrent calls wait for one comparison, and only
/// a success is remembered.
async fn compare_once(raft: &Raft, other: Vote) -> Result<(), Unconfirmed> {
    let peer = raft.links.peer(other.node).ok_or(Unconfirmed::Unknown)?;
    let epoch = (other.term, other.node, peer.incarnation);
    let cell = raft.history.cell_for(epoch);
    let result = cell.get_or_try_init(|| compare(raft, other)).await;
    result.copied()
}

/// Fetches the tail of the other voter's log, and compares it with this voter's.
async fn compare(raft: &Raft, other: Vote) -> Result<(), Unconfirmed> {
    let committed = committed(raft).map_or(0, |at| at.index);
    // The comparison extends to uncommitted entries, because this voter keeps any whose position
    // matches the leader's.
    let from = (committed + 1).saturating_sub(COMMITTED_ENTRIES);
    let request = RaftRequest::Tail { from };
    let response = send_request(&raft.links, other.node, &request, RPC_TIMEOUT);
    let (own, response) = tokio::join!(read_tail(raft, from), response);

    let Ok(RaftResponse::Tail(theirs)) = response else {
        return Err(Unconfirmed::Unknown);
    };

    let own = own.ok_or(Unconfirmed::Unknown)?.checksums;
    let differs = |(at, checksum): &(LogPosition, u32)| {
        let same_position = own.iter().find(|(own_at, _)| own_at == at);
        same_position.is_some_and(|(_, own_checksum)| own_checksum != checksum)
    };

    // A log that ends before this voter's committed index proves a divergence only if its voter
    // still leads. A former leader may have restarted and lost its tail. A leader may also have
    // been deposed without knowing it, while this call waited for another comparison, so the vote
    // is read again here, after the position.
    let is_shorter = theirs.last.map_or(0, |at| at.index) < committed;
    let is_leader = theirs.leads_term == Some(other.term) && is_current(raft, other);

    if theirs.checksums.iter().any(differs) || (is_shorter && is_leader) {
        Err(Unconfirmed::Differs)
    } else if is_shorter {
        Err(Unconfirmed::Unknown)
    } else {
        Ok(())
    }
}

/// Describes this voter's log from index `from` on. Returns `None` if the voter is stopping.
pub(crate) async fn read_tail(raft: &Raft, from: u64) -> Option<LogTail> {
    // Read the end of the log before the vote. The vote changes before a later leader can truncate
    // this log, so a truncated log is never reported as a leader's.
    let last = raft.log.last();
    let leads_term = match raft.log.vote() {
        Some(vote) if raft.is_leader() => Some(vote.term),
        _ => None,
    };

    let log = raft.log.clone();
    let read = move || {
        let to = from.saturating_add(TAIL_ENTRIES_MAX as u64);
        let entries = log.read(from, to, TAIL_BYTES_MAX).ok()?;

        // Only commands are checksummed, because only they are copied verbatim. Each voter encodes
        // the other entries itself.
        let checksum = |LogEntry { at, payload }| {
            let command = if is_command(&payload) { &*payload } else { &[] };
            (at, crc32fast::hash(command))
        };
        Some(entries.into_iter().map(checksum).collect())
    };

    let checksums = AtMost::new(raft.blocking.run(read).await.ok()??);
    Some(LogTail {
        leads_term,
        last,
        checksums,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_fit_unless_a_later_index_has_an_earlier_term() {
        let at = |term, index| LogPosition { term, index };
        let fitting = [at(1, 4), at(2, 4), at(2, 5), at(2, 6), at(3, 6)];
        let conflicting = [at(3, 4), at(1, 5), at(3, 5), at(1, 6)];
        assert!(fitting.iter().all(|other| fit_one_log(at(2, 5), *other)));
        assert!(
            !conflicting
                .iter()
                .any(|other| fit_one_log(at(2, 5), *other))
        );
    }
}
