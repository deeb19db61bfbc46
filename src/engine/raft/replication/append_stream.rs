//! Pipelined AppendEntries: one long-lived stream per follower, with a bounded number of requests
//! in flight.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use futures::{Stream, StreamExt};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::time::{Instant, sleep_until, timeout};

use crate::engine::peer::{FrameStream, transfer_time};
use crate::engine::raft::config::{APPENDS_IN_FLIGHT_MAX, COMMIT_NOTICE_DELAY, RPC_TIMEOUT};
use crate::engine::raft::messages::{Append, Appended};
use crate::engine::raft::replication_gate::ReplicationGate;
use crate::engine::raft::types::{
    LogId, Types, encode_entry, from_raft_vote, log_id, position, to_raft_vote,
};
use crate::sync::lock;

pub(crate) type AppendResult = Result<openraft::raft::AppendResult<Types>, RPCError<Types>>;

/// Holds a follower's stream between uses, so that the next entries can reuse it.
pub(crate) type IdleStream = Arc<Mutex<Option<FrameStream>>>;

/// Sends openraft's requests to one follower and yields the responses in order.
pub(crate) struct AppendStream<S> {
    /// `None` once the stream has failed.
    stream: Option<FrameStream>,
    input: S,
    /// Whether `input` is exhausted.
    is_input_exhausted: bool,

    /// Requests that await a response, oldest first.
    in_flight: VecDeque<SentAppend>,
    /// The commit notice that is being delayed, if any.
    notice: Option<CommitNotice>,
    idle: IdleStream,
    gate: ReplicationGate,
}

/// An AppendEntries request without entries. It only advances the commit index, so it is delayed in
/// the hope that the next request supersedes it. openraft needs no response to a superseded notice:
/// it matches responses to requests by their last log ID.
struct CommitNotice {
    message: Vec<u8>,
    append: SentAppend,
    /// When to send the notice if no other request supersedes it.
    due: Instant,
}

struct SentAppend {
    /// The log ID that precedes the request.
    prev: Option<LogId>,
    bytes: usize,
}

impl<S> AppendStream<S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
{
    pub(crate) fn new(
        stream: FrameStream,
        input: S,
        idle: IdleStream,
        gate: ReplicationGate,
    ) -> Self {
        Self {
            stream: Some(stream),
            input,
            is_input_exhausted: false,
            in_flight: VecDeque::new(),
            notice: None,
            idle,
            gate,
        }
    }

    /// Drives the stream until the next response, and returns that response together with `self`,
    /// as `stream::unfold` expects.
    pub(crate) async fn next(mut self) -> Option<(AppendResult, Self)> {
        loop {
            let stream = self.stream.as_mut()?;
            let has_capacity = self.in_flight.len() < APPENDS_IN_FLIGHT_MAX;
            let due = self.notice.as_ref().map(|notice| notice.due);

            // Everything is sent and acknowledged, so keep the stream for the next entries.
            if self.is_input_exhausted && self.in_flight.is_empty() && due.is_none() {
                let mut idle = lock(&self.idle);
                *idle = self.stream.take();
                return None;
            }

            // Allow for the transfer of every request in flight: `send` returns as soon as QUIC has
            // buffered the bytes.
            let response_timeout =
                RPC_TIMEOUT + transfer_time(self.in_flight.iter().map(|sent| sent.bytes).sum());

            tokio::select! {
                biased;
                frame = timeout(response_timeout, stream.recv()), if !self.in_flight.is_empty() => {
                    let response = match frame {
                        Ok(Ok(Some(frame))) => Appended::decode(&frame).ok(),
                        _ => None,
                    };
                    let Some(result) = response.and_then(|response| self.on_response(response)) else {
                        return Some(self.fail("the follower did not respond"));
                    };
                    return Some((Ok(result), self));
                }
                request = self.input.next(), if has_capacity && !self.is_input_exhausted => {
                    let Some(request) = request else {
                        self.is_input_exhausted = true;
                        // Send a pending notice immediately. It may be a heartbeat, which no other
                        // request follows.
                        if let Some(notice) = &mut self.notice {
                            notice.due = Instant::now();
                        }
                        continue;
                    };

                    if self.gate.is_paused() {
                        return Some(self.fail("replication is paused because this leader lost its quorum"));
                    }

                    let prev = request.prev_log_id;
                    let needs_snapshot = prev.map_or(0, |prev| prev.index()) < self.gate.min_index();
                    // Heartbeats carry no entries and are always sent.
                    if needs_snapshot && !request.entries.is_empty() {
                        return Some(self.fail("the follower is too far behind and needs a snapshot"));
                    }

                    let message = to_wire(&request).encode();
                    // This request supersedes a pending notice. If it is a notice itself, it keeps
                    // the earlier due time, so that a series of notices cannot postpone the send.
                    let pending_notice = self.notice.take();
                    let append = SentAppend { prev, bytes: message.len() };
                    if request.entries.is_empty() {
                        self.notice = Some(CommitNotice {
                            message,
                            append,
                            due: pending_notice.map_or_else(
                                || Instant::now() + COMMIT_NOTICE_DELAY,
                                |notice| notice.due,
                            ),
                        });
                        continue;
                    }

                    self.in_flight.push_back(append);
                    if stream.send(message).await.is_err() {
                        return Some(self.fail("the connection to the follower was lost"));
                    }
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if has_capacity && due.is_some() => {
                    let Some(notice) = self.notice.take() else { continue };
                    self.in_flight.push_back(notice.append);
                    if stream.send(notice.message).await.is_err() {
                        return Some(self.fail("the connection to the follower was lost"));
                    }
                }
            }
        }
    }

    /// Matches a response to the oldest request in flight. Returns `None` if it cannot belong to
    /// that request.
    fn on_response(&mut self, appended: Appended) -> Option<openraft::raft::AppendResult<Types>> {
        let SentAppend { prev, .. } = self.in_flight.pop_front()?;
        let rejection = match appended {
            Appended::UpTo(matched) => return Some(Ok(matched.map(log_id))),
            Appended::Conflict => AppendError::Conflict {
                log_id: prev?,
                hint: None,
            },
            Appended::HigherVote(vote) => AppendError::HigherVote(to_raft_vote(vote)),
        };

        // The follower ends the stream after a rejection.
        self.stream = None;
        Some(Err(rejection))
    }

    fn fail(mut self, reason: &str) -> (AppendResult, Self) {
        self.stream = None;
        let error = Unreachable::<Types>::from_string(reason.to_string());
        (Err(error.into()), self)
    }
}

fn to_wire(request: &AppendEntriesRequest<Types>) -> Append {
    let entries = request.entries.iter().map(|entry| {
        let entry = encode_entry(entry);
        (entry.at, entry.payload)
    });
    Append {
        vote: from_raft_vote(&request.vote),
        prev: request.prev_log_id.as_ref().map(position),
        committed: request.leader_commit.as_ref().map(position),
        entries: entries.collect(),
    }
}
