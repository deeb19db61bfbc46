//! Handles incoming Raft RPCs from other voters.

use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{StreamExt, stream};
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use tokio::time::{Instant, sleep};

use crate::engine::peer::{FrameReceiver, FrameSender, FrameStream};
use crate::engine::raft::config::LOG_BYTES_KEPT;
use crate::engine::raft::messages::{Append, Appended, RaftRequest, RaftResponse};
use crate::engine::raft::progress::record_leader_commit;
use crate::engine::raft::types::{
    Types, decode_entry, from_raft_vote, log_id, position, to_raft_vote,
};
use crate::engine::raft::{Raft, background::catch_up, history, leadership::election};
use crate::engine::storage::LogEntry;

/// The longest that a request waits for apply, well below the leader's timeout.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(2);
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Handles one RPC. An invalid request gets `Unavailable`.
pub(crate) async fn handle_request(raft: &Arc<Raft>, request: RaftRequest) -> RaftResponse {
    match request {
        RaftRequest::Vote {
            vote,
            last,
            transfer,
            pre_vote,
        } => {
            // Refuse candidates while the leader's lease is running. The lease does not apply to a
            // leadership transfer, which the leader itself has requested.
            if !transfer {
                if raft.election.has_leader() {
                    return RaftResponse::Unavailable;
                }
                election::suspect_leader(raft).await;
            }

            if !pre_vote && history::is_current(raft, vote) {
                history::prepare_for(raft, vote);
            }

            // The wire format does not name the leader that requested the transfer. openraft waives
            // its lease only for the leader that this voter follows, so name that one.
            let transfer_from = if transfer {
                raft.log.vote().map(to_raft_vote)
            } else {
                None
            };
            let vote_request = VoteRequest {
                vote: to_raft_vote(vote),
                last_log_id: last.map(log_id),
                leadership_transfer_from: transfer_from,
            };

            let response = if pre_vote {
                raft.core.pre_vote(vote_request).await
            } else {
                raft.core.vote(vote_request).await
            };

            let is_granted = response
                .as_ref()
                .is_ok_and(|response| response.vote_granted);
            if pre_vote && is_granted {
                let own_rank = (raft.log.last(), raft.local_id);
                raft.election
                    .on_pre_vote_granted(own_rank, (last, vote.node));
            }

            response.map_or(RaftResponse::Unavailable, |response| RaftResponse::Vote {
                vote: from_raft_vote(&response.vote),
                granted: response.vote_granted,
                last: response.last_log_id.as_ref().map(position),
            })
        }
        RaftRequest::Transfer { from, to, last } => {
            let transfer =
                TransferLeaderRequest::new(to_raft_vote(from), to.as_u64(), last.map(log_id));
            let response = raft.core.handle_transfer_leader(transfer).await;
            RaftResponse::Transferred(matches!(response, Ok(Ok(()))))
        }
        RaftRequest::Tail { from } => {
            let tail = history::read_tail(raft, from).await;
            tail.map_or(RaftResponse::Unavailable, RaftResponse::Tail)
        }
        request => catch_up::handle_request(raft, request).await,
    }
}

/// Serves a leader's AppendEntries stream until it ends.
pub(crate) async fn serve_appends(raft: &Arc<Raft>, stream: FrameStream) {
    let (mut tx, mut rx) = stream.split();

    if let Some(Ok(first)) = rx.next().await.map(|frame| Append::decode(&frame)) {
        if let Some(vote) = history::deposing_vote(raft, first.vote) {
            let _ = tx.send(Appended::HigherVote(vote).encode()).await;
        } else {
            raft.election.on_append(first.vote);
            record_leader_commit(raft, &first);
            if history::check_entries(raft, first.vote).await {
                append(raft, first, rx, &mut tx).await;
            }
        }
    }

    // Finish the stream so that the last response is delivered. It may be a conflict, without which
    // the leader would resend the same entries.
    tx.finish();
}

/// Passes a stream's requests to openraft and sends its responses.
async fn append(raft: &Arc<Raft>, first: Append, rest: FrameReceiver, tx: &mut FrameSender) {
    let leader = first.vote;
    let election = raft.election.clone();
    let rest = rest.map(move |frame| {
        let append = Append::decode(&frame).ok()?;
        // The checks of the first request hold only for the leader that sent it.
        if append.vote != leader {
            return None;
        }
        election.on_append(leader);
        Some(append)
    });

    // openraft's task owns the stream, and must not keep this voter alive.
    let voter = Arc::downgrade(raft);
    let requests = stream::iter([Some(first)]).chain(rest).then(move |append| {
        let voter = voter.clone();
        async move {
            let append = append?;
            record_leader_commit(&*voter.upgrade()?, &append);
            wait_for_apply(&voter, &append).await;

            let positions = append.entries.iter().map(|(at, _)| *at).chain(append.prev);
            let fits = history::check_positions(&*voter.upgrade()?, leader, positions);
            if !fits {
                return None;
            }
            decode_append(append)
        }
    });

    // A malformed or refused message ends the stream.
    let requests = requests.take_while(|request| ready(request.is_some()));
    let mut results = std::pin::pin!(raft.core.stream_append(requests.filter_map(ready)));

    while let Some(Ok(result)) = results.next().await {
        let response = match result {
            Ok(matched) => Appended::UpTo(matched.as_ref().map(position)),
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(from_raft_vote(&vote)),
        };
        if tx.send(response.encode()).await.is_err() {
            return;
        }
    }
}

/// Slows down a catch-up from the log that outruns apply.
///
/// Raft compares only logs, so this voter could otherwise be promoted or elected with minutes of
/// entries still to apply. Only entries that are already committed wait. They wait only while the
/// other voters form a quorum, because new entries queue behind them and would not commit
/// otherwise.
async fn wait_for_apply(voter: &Weak<Raft>, append: &Append) {
    let last = append.entries.last();
    let is_catch_up = last.is_some_and(|(at, _)| Some(*at) <= append.committed);
    if !is_catch_up {
        return;
    }

    let has_backlog = |raft: &Raft| {
        let applied = *raft.applied.borrow();
        raft.log.bytes_after(applied) > LOG_BYTES_KEPT
    };
    let has_quorum_of_others = |raft: &Raft| {
        let members = raft.members();
        members.is_quorum(|id| *id != raft.local_id && raft.links.is_linked(*id))
    };
    let must_wait = |raft: Arc<Raft>| has_backlog(&raft) && has_quorum_of_others(&raft);

    let deadline = Instant::now() + APPLY_WAIT_MAX;
    while Instant::now() < deadline && voter.upgrade().is_some_and(must_wait) {
        sleep(APPLY_POLL_INTERVAL).await;
    }
}

pub(crate) fn decode_append(append: Append) -> Option<AppendEntriesRequest<Types>> {
    let entries = append.entries.into_iter();
    let entries = entries.map(|(at, payload)| decode_entry(LogEntry { at, payload }));
    Some(AppendEntriesRequest {
        vote: to_raft_vote(append.vote),
        prev_log_id: append.prev.map(log_id),
        entries: entries.collect::<Result<_, _>>().ok()?,
        leader_commit: append.committed.map(log_id),
    })
}
