//! Small commands of another node, on one long stream: all that wait travel in one frame, and so do
//! the answers. A message for each of them would cost much more than the command.
//!
//! Nodes of level 1 do not know this stream. They send messages, see `request_queue.rs`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use super::{Server, WITHIN_MAX};
use crate::codec::{AtMost, Decode, Encode, FRAME_BYTES_MAX, versioned};
use crate::engine::peer::{FrameStream, Peer};
use crate::engine::protocol::{Ask, Request, Response};
use crate::engine::raft::Payload;
use crate::engine::state_machine::Op;

const VERSION: u8 = 1;

/// How many requests or answers one frame has at most.
pub(super) const ITEMS_MAX: usize = 1_024;

/// How many requests of one node are answered at a time. The next ones wait on their way.
pub(super) const ANSWERED_AT_ONCE: usize = 1_024;

/// A frame with so many bytes takes no further answer.
const ANSWERS_BYTES: usize = 1024 * 1024;

/// An answer that is longer does not fit into a frame.
const ANSWER_BYTES_MAX: usize = FRAME_BYTES_MAX - 64;

/// How long a node may take to read one frame of answers. This voter holds the frame meanwhile.
const READ_WITHIN: Duration = Duration::from_secs(60);

/// Requests, or the answers to them: each has the number that the asker gave it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct NumberedFrames(pub(super) AtMost<(u64, Vec<u8>), ITEMS_MAX>);

versioned!(VERSION: NumberedFrames);

/// Answers until the stream ends. The node asks again what has no answer by then.
pub(super) async fn serve(server: &Server, from: &Peer, stream: FrameStream) {
    let (mut told, mut asked) = stream.split();
    let mut answering = FuturesUnordered::new();
    let mut ready = VecDeque::new();
    loop {
        tokio::select! {
            biased;
            Some(answer) = answering.next() => ready.push_back(answer),
            frame = asked.recv(), if answering.len() < ANSWERED_AT_ONCE => {
                let Ok(Some(frame)) = frame else { return };
                let Ok(NumberedFrames(requests)) = NumberedFrames::decode(&frame) else {
                    server.counts.refused_malformed.one();
                    return;
                };
                // Commands of a voter must not stand in the way of its Raft messages, by which they
                // are committed.
                let charge = Arc::new(asked.take_charge().filter(|_| !from.is_voter()));
                answering.extend(requests.into_vec().into_iter().map(|(number, request)| {
                    let charge = charge.clone();
                    async move {
                        let answer = answer(server, from, &request).await;
                        drop(charge);
                        (number, shortened(answer))
                    }
                }));
            }
        }
        // What was committed together is answered together.
        while let Some(Some(answer)) = answering.next().now_or_never() {
            ready.push_back(answer);
        }
        while !ready.is_empty() {
            let frame = next_frame(&mut ready);
            let sending = async {
                if from.is_voter() {
                    told.send(frame).await
                } else {
                    told.send_counted(frame).await
                }
            };
            let sent = timeout(READ_WITHIN, sending).await;
            if !matches!(sent, Ok(Ok(()))) {
                return;
            }
        }
    }
}

async fn answer(server: &Server, from: &Peer, request: &[u8]) -> Response {
    if from.scope.is_none()
        && let Some(answer) = write_slot(server, from, request).await
    {
        return answer;
    }
    let may = |ask: &Ask| matches!(ask, Ask::Commit(_));
    // In a box, since there may be a thousand, and most do not come here.
    Box::pin(server.answer_frame(from, request, may)).await
}

/// The short way of most commands, if this voter leads. `None`: the general way says what is wrong,
/// with the same proposal.
async fn write_slot(server: &Server, from: &Peer, request: &[u8]) -> Option<Response> {
    let request = Request::decode(request).ok()?;
    let command = request.ask.check().ok()??;
    let is_short = matches!(command.op, Op::Set { .. } | Op::Touch { .. })
        && !command.is_of_operator()
        && request.ticket.is_none();
    let Ask::Commit(bytes) = request.ask else {
        return None;
    };
    if !is_short || !server.raft()?.leads() {
        return None;
    }
    let (group, peer, hops_left) = (command.group, from.id, request.hops_left);
    tracing::debug!(?group, %command, %peer, hops_left, "asked to commit");
    let within = Duration::from_millis(request.within_ms).min(WITHIN_MAX);
    match timeout(within, server.write_here(Payload(bytes))).await {
        Ok(answer) => {
            let answer = answer?;
            server.counts.proposals_of_others.one();
            Some(answer)
        }
        Err(_) => Some(Response::Unclear),
    }
}

/// Leaves out the value if it is the one that was asked to be written.
fn shortened(answer: Response) -> Response {
    match answer {
        Response::Committed { reply, leader }
            if reply
                .record
                .as_ref()
                .is_some_and(|record| record.version == reply.version) =>
        {
            let version = reply.version;
            Response::Won { version, leader }
        }
        answer => answer,
    }
}

/// At least one answer, and as many more as fit.
fn next_frame(ready: &mut VecDeque<(u64, Response)>) -> Vec<u8> {
    let (mut answers, mut bytes) = (Vec::new(), 0);
    while let Some((number, answer)) = ready.pop_front() {
        let mut frame = answer.encode();
        if frame.len() > ANSWER_BYTES_MAX {
            frame = Response::refused("the answer is too long").encode();
        }
        if !answers.is_empty() && bytes + frame.len() > ANSWERS_BYTES {
            // It is encoded again with the next frame: large answers are rare.
            ready.push_front((number, answer));
            break;
        }
        bytes += frame.len();
        answers.push((number, frame));
        if answers.len() == ITEMS_MAX {
            break;
        }
    }
    NumberedFrames(AtMost::new(answers)).encode()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::engine::state_machine::{Record, Reply, generate};
    use crate::id::{NodeId, Version};

    #[test]
    fn answers_that_do_not_fit_into_one_frame_come_in_the_next_ones() {
        let half = "x".repeat(ANSWERS_BYTES / 2 - 100);
        let long = "x".repeat(ANSWER_BYTES_MAX);
        let answers = [&half, &half, &half, "", &long, ""];
        let mut ready: VecDeque<_> = (0..)
            .zip(answers)
            .map(|(number, reason)| (number, Response::refused(reason)))
            .collect();
        let mut frames = Vec::new();
        while !ready.is_empty() {
            let frame = next_frame(&mut ready);
            assert!(frame.len() <= FRAME_BYTES_MAX);
            let NumberedFrames(answers) = NumberedFrames::decode(&frame).unwrap();
            frames.push(
                answers
                    .iter()
                    .map(|(number, _)| *number)
                    .collect::<Vec<_>>(),
            );
        }
        assert_eq!(frames, [vec![0, 1], vec![2, 3, 4, 5]]);
    }

    #[test]
    fn thousands_of_answers_come_in_several_frames() {
        let answers = (0..3_000).map(|number| (number, Response::Unclear));
        let mut ready: VecDeque<_> = answers.collect();
        let first = NumberedFrames::decode(&next_frame(&mut ready)).unwrap();
        assert_eq!((first.0.len(), ready.len()), (ITEMS_MAX, 3_000 - ITEMS_MAX));
    }

    #[test]
    fn answers_that_just_fit_come_whole_in_one_frame() {
        let answer_of = |bytes: usize| {
            let around = Response::refused("x".repeat(bytes)).encode().len() - bytes;
            Response::refused("x".repeat(bytes - around))
        };
        for sizes in [vec![ANSWER_BYTES_MAX], vec![ANSWERS_BYTES / 2; 2]] {
            let mut ready = sizes.iter().map(|bytes| (0, answer_of(*bytes))).collect();
            let NumberedFrames(answers) = NumberedFrames::decode(&next_frame(&mut ready)).unwrap();
            let sent: Vec<_> = answers.iter().map(|(_, answer)| answer.len()).collect();
            assert_eq!(sent, sizes);
        }
    }

    #[test]
    fn only_the_winner_does_not_get_the_value_back() {
        let record = Arc::new(Record {
            proposal: generate::proposal(&mut StdRng::seed_from_u64(1)),
            version: Version::new(7),
        });
        let (version, leader) = (record.version, NodeId::from_u64(1));
        let committed = |at| {
            let record = Some(record.clone());
            let reply = Reply {
                record,
                ..Reply::at(at)
            };
            Response::Committed { reply, leader }
        };
        assert_eq!(
            shortened(committed(version)),
            Response::Won { version, leader }
        );
        let late = committed(Version::new(8));
        assert_eq!(shortened(late.clone()), late);
    }
}
