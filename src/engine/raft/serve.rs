//! Handles incoming Raft RPCs from other voters.

use futures::StreamExt;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};

use super::messages::{Append, Appended, RaftRequest, RaftResponse};
use super::types::{Types, decode_entry, from_raft_vote, log_id, position, to_raft_vote};
use super::{Raft, catch_up, election};
use crate::engine::peer::FrameStream;
use crate::engine::storage::LogEntry;

/// Handles one RPC. An invalid request gets `Unavailable`.
pub(super) async fn handle_request(raft: &Raft, request: RaftRequest) -> RaftResponse {
    match request {
        RaftRequest::Vote {
            vote,
            last,
            transfer,
            pre_vote,
        } => {
            // The leader itself requested a leadership transfer, so its lease does not apply.
            if !transfer {
                if raft.election.has_leader() {
                    return RaftResponse::Unavailable;
                }
                election::suspect_leader(raft).await;
            }
            // The wire format does not name the leader that requested the transfer. openraft waives
            // its lease only for the leader that this voter follows, so name that one.
            let transfer_from = raft.log.vote().filter(|_| transfer).map(to_raft_vote);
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
            if pre_vote
                && response
                    .as_ref()
                    .is_ok_and(|response| response.vote_granted)
            {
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
        request => catch_up::handle_request(raft, request).await,
    }
}

/// Serves a leader's AppendEntries stream until it ends.
pub(super) async fn serve_appends(raft: &Raft, stream: FrameStream) {
    let (mut tx, rx) = stream.split();
    // A malformed message ends the stream.
    let election = raft.election.clone();
    let requests = rx.map(move |frame| {
        let append = Append::decode(&frame).ok()?;
        election.on_append(append.vote);
        decode_append(append)
    });
    let requests = requests.take_while(|request| std::future::ready(request.is_some()));
    let mut results = std::pin::pin!(
        raft.core
            .stream_append(requests.filter_map(std::future::ready))
    );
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
    // Finish the stream so that the last response is delivered. It may be a conflict, without which
    // the leader would resend the same entries.
    tx.finish();
}

pub(super) fn decode_append(append: Append) -> Option<AppendEntriesRequest<Types>> {
    let entries = append.entries.into_iter();
    let entries = entries.map(|(at, payload)| decode_entry(LogEntry { at, payload }));
    Some(AppendEntriesRequest {
        vote: to_raft_vote(append.vote),
        prev_log_id: append.prev.map(log_id),
        entries: entries.collect::<Result<_, _>>().ok()?,
        leader_commit: append.committed.map(log_id),
    })
}
