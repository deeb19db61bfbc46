//! What this voter answers to other voters.

use futures::StreamExt;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, TransferLeaderRequest, VoteRequest};
use tokio::sync::oneshot;

use super::messages::{Append, Appended, RaftRequest, RaftResponse};
use super::types::{Types, decode_entry, log_id, position, raft_vote, vote_of};
use super::{Raft, catch_up, election};
use crate::engine::peer::FrameStream;
use crate::engine::storage::LogEntry;

/// Answers one request. A peer that asks nonsense gets `Unavailable`.
pub(super) async fn answer(raft: &Raft, request: RaftRequest) -> RaftResponse {
    match request {
        RaftRequest::Vote {
            vote,
            last,
            transfer,
            pre_vote,
        } => {
            // The leader itself has asked for a transfer, so its lease does not apply.
            if !transfer {
                if raft.election.has_leader() {
                    return RaftResponse::Unavailable;
                }
                election::suspect_leader(raft).await;
            }
            let ballot = VoteRequest {
                vote: raft_vote(vote),
                last_log_id: last.map(log_id),
                leadership_transfer: transfer,
            };
            let answer = if pre_vote {
                raft.raft.pre_vote(ballot).await
            } else {
                raft.raft.vote(ballot).await
            };
            if pre_vote && answer.as_ref().is_ok_and(|answer| answer.vote_granted) {
                let own = (raft.log.last(), raft.me);
                raft.election.on_pre_vote_granted(own, (last, vote.node));
            }
            answer.map_or(RaftResponse::Unavailable, |answer| RaftResponse::Vote {
                vote: vote_of(&answer.vote),
                granted: answer.vote_granted,
                last: answer.last_log_id.as_ref().map(position),
            })
        }
        RaftRequest::Transfer { from, to, last } => {
            let transfer =
                TransferLeaderRequest::new(raft_vote(from), to.as_u64(), last.map(log_id));
            let answer = raft.raft.handle_transfer_leader(transfer).await;
            RaftResponse::Transferred(matches!(answer, Ok(Ok(()))))
        }
        request => catch_up::answer(raft, request).await,
    }
}

/// Takes in the entries that a leader sends on one stream, until the stream ends.
pub(super) async fn take_appends(raft: &Raft, stream: FrameStream) {
    let (mut answers, frames) = stream.split();
    // A malformed message ends the stream.
    let election = raft.election.clone();
    let requests = frames.map(move |frame| {
        let append = Append::decode(&frame).ok()?;
        election.on_append(append.vote);
        request(append)
    });
    let requests = requests.take_while(|request| std::future::ready(request.is_some()));
    // A task of openraft reads the requests until they end. Without this they would not end with
    // this call, and the task would keep the link and the socket open.
    let (_end_with_this_call, ended) = oneshot::channel::<()>();
    let requests = requests.take_until(ended);
    let mut appended = std::pin::pin!(
        raft.raft
            .stream_append(requests.filter_map(std::future::ready))
    );
    while let Some(Ok(result)) = appended.next().await {
        let answer = match result {
            Ok(upto) => Appended::UpTo(upto.as_ref().map(position)),
            Err(StreamAppendError::Conflict(_)) => Appended::Conflict,
            Err(StreamAppendError::HigherVote(vote)) => Appended::HigherVote(vote_of(&vote)),
        };
        if answers.send(answer.encode()).await.is_err() {
            return;
        }
    }
    // The last answer may be a conflict, without which the leader would send the same again.
    answers.finish();
}

pub(super) fn request(append: Append) -> Option<AppendEntriesRequest<Types>> {
    let entries = append.entries.into_iter();
    let entries = entries.map(|(at, payload)| decode_entry(LogEntry { at, payload }));
    Some(AppendEntriesRequest {
        vote: raft_vote(append.vote),
        prev_log_id: append.prev.map(log_id),
        entries: entries.collect::<Result<_, _>>().ok()?,
        leader_commit: append.committed.map(log_id),
    })
}
