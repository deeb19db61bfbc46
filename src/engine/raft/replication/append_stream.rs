//! Pipelined AppendEntries: one long-lived stream per follower, with a bounded number of requests
//! in flight.
//!
//! Resetting a stream discards its requests, which then cross the link again. On a slow link, that
//! could repeat forever. A stream therefore outlasts both a pause and a late response, and a dead
//! follower is left to the connection's idle timeout.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::time::{Instant, sleep_until, timeout};

use crate::engine::peer::FrameStream;
use crate::engine::raft::config::{
    APPEND_BYTES_IN_FLIGHT_MAX, APPENDS_IN_FLIGHT_MAX, COMMIT_NOTICE_DELAY, MESSAGE_BYTES_MAX,
};
use crate::engine::raft::messages::{Append, Appended, unreachable};
use crate::engine::raft::replication_gate::ReplicationGate;
use crate::engine::raft::types::{
    LogId, Types, encode_entry, from_raft_vote, log_id, position, to_raft_vote,
};
use crate::sync::lock;

/// How long a connected follower may take for its next response. The largest entry needs less on
/// the slowest link. This only frees the stream of a follower whose disk hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// How often a stream that waits checks whether its entries are to be purged.
const PURGE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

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
            let has_capacity = self.has_capacity();
            let stream = self.stream.as_mut()?;
            let due = self.notice.as_ref().map(|notice| notice.due);

            // Everything is sent and acknowledged, so keep the stream for the next entries.
            if self.is_input_exhausted && self.in_flight.is_empty() && due.is_none() {
                let mut idle = lock(&self.idle);
                *idle = self.stream.take();
                return None;
            }

            let oldest = self.in_flight.front().and_then(|sent| sent.prev);
            tokio::select! {
                biased;
                frame = wait_for_follower(&self.gate, oldest, stream.recv()), if !self.in_flight.is_empty() => {
                    let response = match frame {
                        Some(Ok(Some(frame))) => Appended::decode(&frame).ok(),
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

                    // With requests in flight, `has_capacity` holds the following ones back instead.
                    if self.gate.is_paused() && self.in_flight.is_empty() {
                        return Some(self.fail("replication is paused because this leader steps aside"));
                    }

                    let prev = request.prev_log_id;
                    // Heartbeats carry no entries and are always sent.
                    if needs_snapshot(&self.gate, prev) && !request.entries.is_empty() {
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

                    if !self.send(message, append).await {
                        return Some(self.fail("the connection to the follower was lost"));
                    }
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if has_capacity && due.is_some() => {
                    let Some(notice) = self.notice.take() else { continue };
                    if !self.send(notice.message, notice.append).await {
                        return Some(self.fail("the connection to the follower was lost"));
                    }
                }
            }
        }
    }

    /// Returns whether another request may be sent before the next response.
    fn has_capacity(&self) -> bool {
        if self.in_flight.is_empty() {
            return true;
        }

        let sizes = || self.in_flight.iter().map(|sent| sent.bytes);
        let small = sizes().filter(|bytes| *bytes < MESSAGE_BYTES_MAX / 2);
        small.count() < APPENDS_IN_FLIGHT_MAX
            && sizes().sum::<usize>() < APPEND_BYTES_IN_FLIGHT_MAX
            && !self.gate.is_paused()
    }

    /// Sends a request, which waits if the follower is not reading. Returns whether it was sent.
    async fn send(&mut self, message: Vec<u8>, append: SentAppend) -> bool {
        let oldest = self.in_flight.front().unwrap_or(&append).prev;
        self.in_flight.push_back(append);

        let Some(stream) = &mut self.stream else {
            return false;
        };
        let sent = wait_for_follower(&self.gate, oldest, stream.send(message)).await;
        matches!(sent, Some(Ok(())))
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
        (Err(unreachable(reason).into()), self)
    }
}

/// Returns whether the entries after `prev` are to be purged.
fn needs_snapshot(gate: &ReplicationGate, prev: Option<LogId>) -> bool {
    prev.map_or(0, |prev| prev.index()) < gate.min_index()
}

/// Waits for a step that depends on the follower, which has not acknowledged the entries after
/// `prev`. Gives up once those are to be purged, because openraft retains them until then.
async fn wait_for_follower<F: Future>(
    gate: &ReplicationGate,
    prev: Option<LogId>,
    step: F,
) -> Option<F::Output> {
    let mut step = pin!(step);
    let mut waited = Duration::ZERO;

    loop {
        if let Ok(output) = timeout(PURGE_CHECK_INTERVAL, &mut step).await {
            return Some(output);
        }

        waited += PURGE_CHECK_INTERVAL;
        if waited >= RESPONSE_TIMEOUT || needs_snapshot(gate, prev) {
            return None;
        }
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

#[cfg(test)]
mod tests;
