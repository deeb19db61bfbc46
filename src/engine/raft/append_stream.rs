//! Log entries on their way to one follower: one long stream, with a few messages in flight.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use futures::{Stream, StreamExt};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use tokio::time::{Instant, sleep_until, timeout};

use super::config::{APPENDS_IN_FLIGHT_MAX, COMMIT_NOTICE_DELAY, RPC_TIMEOUT};
use super::messages::{Append, Appended};
use super::replication_gate::Sending;
use super::types::{LogId, Types, encode_entry, log_id, position, raft_vote, vote_of};
use crate::engine::peer::{FrameStream, transfer_time};
use crate::sync::lock;

pub(super) type Answered = Result<StreamAppendResult<Types>, RPCError<Types>>;

/// A stream to one follower that nothing is in flight on: the next entries go there, too.
pub(super) type Idle = Arc<Mutex<Option<FrameStream>>>;

/// Sends what openraft has for a follower, and hands over the answers in order.
pub(super) struct AppendStream<S> {
    /// `None` once the stream has failed.
    stream: Option<FrameStream>,
    input: S,
    /// There is nothing more to send.
    has_ended: bool,
    /// The messages that wait for their answers.
    in_flight: VecDeque<SentAppend>,
    notice: Option<CommitNotice>,
    idle: Idle,
    sending: Sending,
}

/// A message without entries. It only says how far the log is committed, and the next message says
/// that, too.
struct CommitNotice {
    message: Vec<u8>,
    append: SentAppend,
    /// When it is sent if there is no other message.
    due: Instant,
}

struct SentAppend {
    /// The log ids before the message and at its end.
    prev: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
    /// It went out in place of a notice, which ended at `prev`.
    has_replaced_notice: bool,
}

impl SentAppend {
    /// openraft would take an answer that ends at this entry for one to this message, too.
    fn is_taken_for(&self, last: Option<LogId>) -> bool {
        self.last == last || self.has_replaced_notice && self.prev == last
    }
}

impl<S> AppendStream<S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
{
    pub(super) fn new(stream: FrameStream, input: S, idle: Idle, sending: Sending) -> Self {
        Self {
            stream: Some(stream),
            input,
            has_ended: false,
            in_flight: VecDeque::new(),
            notice: None,
            idle,
            sending,
        }
    }

    /// The next answer, and the stream to go on with.
    pub(super) async fn next(mut self) -> Option<(Answered, Self)> {
        loop {
            let stream = self.stream.as_mut()?;
            let has_room = self.in_flight.len() < APPENDS_IN_FLIGHT_MAX;
            let due = self.notice.as_ref().map(|notice| notice.due);
            if self.has_ended && self.in_flight.is_empty() && due.is_none() {
                let mut idle = lock(&self.idle);
                *idle = self.stream.take();
                return None;
            }
            // They may all be on their way yet: a message counts as sent when QUIC has taken it.
            let patience =
                RPC_TIMEOUT + transfer_time(self.in_flight.iter().map(|sent| sent.bytes).sum());
            tokio::select! {
                biased;
                frame = timeout(patience, stream.recv()), if !self.in_flight.is_empty() => {
                    let answer = match frame {
                        Ok(Ok(Some(frame))) => Appended::decode(&frame).ok(),
                        _ => None,
                    };
                    let Some(answer) = answer else {
                        return Some(self.failed("the follower does not answer"));
                    };
                    if let Some(answered) = self.answered(answer) {
                        return Some((Ok(answered), self));
                    }
                }
                request = self.input.next(), if has_room && !self.has_ended => {
                    let Some(request) = request else {
                        self.has_ended = true;
                        // It may be a heartbeat: these come alone.
                        if let Some(notice) = &mut self.notice {
                            notice.due = Instant::now();
                        }
                        continue;
                    };
                    if self.sending.is_silent() {
                        return Some(self.failed("this leader is silent"));
                    }
                    let prev = request.prev_log_id;
                    let is_too_old = prev.map_or(0, |prev| prev.index()) < self.sending.from();
                    // Heartbeats pass: they have no entries.
                    if is_too_old && !request.entries.is_empty() {
                        return Some(self.failed("the follower is so far behind that it gets the state"));
                    }
                    let last = request.entries.last().map(|entry| entry.log_id).or(prev);
                    let message = message(&request).encode();
                    let before = self.notice.take();
                    let has_replaced_notice = before.is_some();
                    let append = SentAppend { prev, last, bytes: message.len(), has_replaced_notice };
                    // While a notice waits, openraft gets no answer that ends at the same entry. So it
                    // must not wait if that answer may be the one that commits the entry.
                    let may_wait = request.leader_commit >= last
                        || self.in_flight.back().is_none_or(|sent| !sent.is_taken_for(last));
                    if request.entries.is_empty() && may_wait {
                        self.notice = Some(CommitNotice {
                            message,
                            append,
                            due: before.map_or_else(
                                || Instant::now() + COMMIT_NOTICE_DELAY,
                                |earlier| earlier.due,
                            ),
                        });
                        continue;
                    }
                    self.in_flight.push_back(append);
                    if stream.send(message).await.is_err() {
                        return Some(self.failed("the link to the follower is lost"));
                    }
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if has_room && due.is_some() => {
                    let Some(notice) = self.notice.take() else { continue };
                    self.in_flight.push_back(notice.append);
                    if stream.send(notice.message).await.is_err() {
                        return Some(self.failed("the link to the follower is lost"));
                    }
                }
            }
        }
    }

    /// What openraft may be told of this answer.
    ///
    /// openraft takes an answer for that to every message with the same last log id, also to later
    /// ones that are not answered yet. It would then count the follower as heard from since those
    /// were sent, and a linearizable read could be stale. So the answer is kept back while the next
    /// message ends at the same log id: the answer to that one says the same. For openraft, a notice
    /// that waits or was replaced is a message that was sent.
    fn answered(&mut self, answer: Appended) -> Option<StreamAppendResult<Types>> {
        let SentAppend { prev, last, .. } = self.in_flight.pop_front()?;
        let response = match answer {
            Appended::UpTo(upto) => AppendEntriesResponse::PartialSuccess(upto.map(log_id)),
            Appended::Conflict => AppendEntriesResponse::Conflict,
            Appended::HigherVote(vote) => AppendEntriesResponse::HigherVote(raft_vote(vote)),
        };
        let is_error = !matches!(response, AppendEntriesResponse::PartialSuccess(_));
        if is_error {
            self.stream = None;
        } else {
            let notice = self.notice.as_ref().map(|notice| &notice.append);
            let next = self.in_flight.front().or(notice);
            if next.is_some_and(|next| next.is_taken_for(last)) {
                return None;
            }
        }
        Some(response.into_stream_result(prev, last))
    }

    fn failed(mut self, reason: &str) -> (Answered, Self) {
        self.stream = None;
        let error = Unreachable::<Types>::from_string(reason.to_string());
        (Err(error.into()), self)
    }
}

fn message(request: &AppendEntriesRequest<Types>) -> Append {
    let entries = request.entries.iter().map(|entry| {
        let entry = encode_entry(entry);
        (entry.at, entry.payload)
    });
    Append {
        vote: vote_of(&request.vote),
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

    /// Which answers openraft hears, if the follower has the log up to these entries.
    fn heard<const N: usize>(
        in_flight: [SentAppend; N],
        notice: Option<SentAppend>,
        answers: [u64; N],
    ) -> [bool; N] {
        let notice = notice.map(|append| CommitNotice {
            message: Vec::new(),
            append,
            due: Instant::now(),
        });
        let mut stream = AppendStream {
            stream: None,
            input: futures::stream::empty::<AppendEntriesRequest<Types>>(),
            has_ended: true,
            in_flight: in_flight.into(),
            notice,
            idle: Idle::default(),
            sending: Sending::default(),
        };
        answers.map(|last| stream.answered(Appended::UpTo(Some(at(last)))).is_some())
    }

    #[test]
    fn an_answer_is_held_back_while_the_next_message_ends_at_the_same_entry() {
        let in_flight = [append(7, 7), append(7, 7)];
        assert_eq!(heard(in_flight, None, [7, 7]), [false, true]);
        assert_eq!(heard([append(6, 7)], Some(append(7, 7)), [7]), [false]);
    }

    #[test]
    fn an_answer_is_held_back_while_a_message_is_in_flight_that_has_replaced_a_notice() {
        for has_replaced_notice in [false, true] {
            let next = SentAppend {
                has_replaced_notice,
                ..append(7, 8)
            };
            let heard = heard([append(6, 7), next], None, [7, 8]);
            assert_eq!(heard, [!has_replaced_notice, true]);
        }
    }
}
