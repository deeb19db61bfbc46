//! Pipelined AppendEntries: one long-lived stream per follower, with a bounded number of requests
//! in flight.
//!
//! Invariant: openraft never sees a response that it could attribute to a later, unacknowledged
//! request. Linearizable reads depend on this.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use futures::{Stream, StreamExt};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use tokio::time::{Instant, sleep_until, timeout};

use super::config::{APPENDS_IN_FLIGHT_MAX, COMMIT_NOTICE_DELAY, RPC_TIMEOUT};
use super::messages::{Append, Appended};
use super::replication_gate::ReplicationGate;
use super::types::{LogId, Types, encode_entry, from_raft_vote, log_id, position, to_raft_vote};
use crate::engine::peer::{FrameStream, transfer_time};
use crate::sync::lock;

pub(super) type AppendResult = Result<StreamAppendResult<Types>, RPCError<Types>>;

/// Holds a follower's stream between uses, so that the next entries can reuse it.
pub(super) type IdleStream = Arc<Mutex<Option<FrameStream>>>;

/// Sends openraft's requests to one follower and yields the responses in order.
pub(super) struct AppendStream<S> {
    /// `None` once the stream has failed.
    stream: Option<FrameStream>,
    input: S,
    /// Whether `input` is exhausted.
    is_input_exhausted: bool,
    /// Requests that await a response, oldest first.
    in_flight: VecDeque<SentAppend>,
    notice: Option<CommitNotice>,
    idle: IdleStream,
    gate: ReplicationGate,
}

/// An AppendEntries request without entries. It only advances the commit index, so it is delayed in
/// the hope that the next request supersedes it.
struct CommitNotice {
    message: Vec<u8>,
    append: SentAppend,
    /// When to send the notice if no other request supersedes it.
    due: Instant,
}

struct SentAppend {
    /// The log ID that precedes the request. `last` is the one at which it ends.
    prev: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
    /// Whether this request superseded a commit notice, which ended at `prev`.
    has_replaced_notice: bool,
}

impl SentAppend {
    /// Returns whether openraft would treat a response that ends at `last` as acknowledging this
    /// request too.
    fn is_acknowledged_by(&self, last: Option<LogId>) -> bool {
        self.last == last || self.has_replaced_notice && self.prev == last
    }
}

impl<S> AppendStream<S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
{
    pub(super) fn new(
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
    pub(super) async fn next(mut self) -> Option<(AppendResult, Self)> {
        loop {
            let stream = self.stream.as_mut()?;
            let has_capacity = self.in_flight.len() < APPENDS_IN_FLIGHT_MAX;
            let due = self.notice.as_ref().map(|notice| notice.due);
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
                    let Some(response) = response else {
                        return Some(self.fail("the follower did not respond"));
                    };
                    if let Some(result) = self.on_response(response) {
                        return Some((Ok(result), self));
                    }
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
                    let last = request.entries.last().map(|entry| entry.log_id).or(prev);
                    let message = to_wire(&request).encode();
                    let pending_notice = self.notice.take();
                    let has_replaced_notice = pending_notice.is_some();
                    let append = SentAppend { prev, last, bytes: message.len(), has_replaced_notice };
                    // A pending notice withholds the response that ends at the same entry. Do not
                    // delay the notice if that response may be the one that commits the entry.
                    let may_delay = request.leader_commit >= last
                        || self.in_flight.back().is_none_or(|sent| !sent.is_acknowledged_by(last));
                    if request.entries.is_empty() && may_delay {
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

    /// Matches a response to the oldest request in flight. Returns `None` if it must be withheld
    /// from openraft.
    ///
    /// openraft applies a response to every request with the same last log ID, including later ones
    /// that are still unacknowledged. It would then believe that the follower accepted this leader
    /// after those were sent, and a linearizable read could be stale. The response is therefore
    /// withheld while the next request ends at the same log ID; the response to that request
    /// carries the same information. openraft regards a pending or superseded commit notice as
    /// sent.
    fn on_response(&mut self, appended: Appended) -> Option<StreamAppendResult<Types>> {
        let SentAppend { prev, last, .. } = self.in_flight.pop_front()?;
        let response = match appended {
            Appended::UpTo(matched) => AppendEntriesResponse::PartialSuccess(matched.map(log_id)),
            Appended::Conflict => AppendEntriesResponse::Conflict,
            Appended::HigherVote(vote) => AppendEntriesResponse::HigherVote(to_raft_vote(vote)),
        };
        let is_error = !matches!(response, AppendEntriesResponse::PartialSuccess(_));
        if is_error {
            self.stream = None;
        } else {
            let notice = self.notice.as_ref().map(|notice| &notice.append);
            let next = self.in_flight.front().or(notice);
            if next.is_some_and(|next| next.is_acknowledged_by(last)) {
                return None;
            }
        }
        Some(response.into_stream_result(prev, last))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::storage::LogPosition;

    fn at(index: u64) -> LogPosition {
        LogPosition { term: 1, index }
    }

    fn append(prev: u64, last: u64) -> SentAppend {
        SentAppend {
            prev: Some(log_id(at(prev))),
            last: Some(log_id(at(last))),
            bytes: 0,
            has_replaced_notice: false,
        }
    }

    /// Returns which responses reach openraft if the follower acknowledges these indexes.
    fn delivered<const N: usize>(
        in_flight: [SentAppend; N],
        notice: Option<SentAppend>,
        acknowledged: [u64; N],
    ) -> [bool; N] {
        let notice = notice.map(|append| CommitNotice {
            message: Vec::new(),
            append,
            due: Instant::now(),
        });
        let mut stream = AppendStream {
            stream: None,
            input: futures::stream::empty::<AppendEntriesRequest<Types>>(),
            is_input_exhausted: true,
            in_flight: in_flight.into(),
            notice,
            idle: IdleStream::default(),
            gate: ReplicationGate::default(),
        };
        acknowledged.map(|last| stream.on_response(Appended::UpTo(Some(at(last)))).is_some())
    }

    #[test]
    fn response_is_withheld_while_next_request_ends_at_same_entry() {
        let in_flight = [append(7, 7), append(7, 7)];
        assert_eq!(delivered(in_flight, None, [7, 7]), [false, true]);
        assert_eq!(delivered([append(6, 7)], Some(append(7, 7)), [7]), [false]);
    }

    #[test]
    fn response_is_withheld_while_request_that_superseded_a_notice_is_in_flight() {
        for has_replaced_notice in [false, true] {
            let next = SentAppend {
                has_replaced_notice,
                ..append(7, 8)
            };
            let deliveries = delivered([append(6, 7), next], None, [7, 8]);
            assert_eq!(deliveries, [!has_replaced_notice, true]);
        }
    }
}
