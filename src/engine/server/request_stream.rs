//! Serves small commands that another node batches on one long-lived stream. Responses are batched
//! too, because a separate message would cost far more than the command itself.

use std::collections::VecDeque;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, SelectAll, Stream, StreamExt, poll_fn};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep_until, timeout};

use super::Server;
use super::request_batch::{IN_FLIGHT_MAX, ITEMS_MAX, NumberedFrames};
use super::route::Route;
use crate::codec::{AtMost, FRAME_BYTES_MAX};
use crate::engine::peer::{FrameStream, Peer};
use crate::engine::protocol::{RequestBody, Response};

/// The target size of a response frame. Only a single response may exceed it.
const RESPONSE_FRAME_BYTES: usize = 1024 * 1024;

/// The largest response that fits into a frame, with a margin for the frame's own encoding.
const RESPONSE_BYTES_MAX: usize = FRAME_BYTES_MAX - 64;

/// How long a node may take to read one response frame, which this voter buffers meanwhile.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves requests until the stream ends. The node retries any that have no response by then.
pub(super) async fn serve(server: &Server, from: &Peer, stream: FrameStream) {
    let Some(voter) = server.voter.get() else {
        return;
    };

    let (mut tx, mut rx) = stream.split();
    let mut frames = SelectAll::new();
    // `in_flight` counts the requests that were received and whose responses are not yet sent.
    let mut in_flight = 0;
    let mut ready = VecDeque::new();

    loop {
        tokio::select! {
            biased;
            Some(responses) = frames.next() => ready.extend(responses),
            frame = rx.recv(), if in_flight < IN_FLIGHT_MAX => {
                let Ok(Some(frame)) = frame else { return };
                let Ok(NumberedFrames(requests)) = NumberedFrames::decode(&frame) else {
                    server.metrics.refused_malformed.increment();
                    return;
                };

                // Release a voter's memory charge immediately. Its commands must not block its Raft
                // messages, which are needed to commit them.
                let charge = rx.take_charge().filter(|_| !from.is_voter());

                in_flight += requests.len();
                let route = Route::new(server, voter);
                frames.push(serve_frame(server, route, from, requests.into_vec(), charge));
            }
        }

        // Collect all finished responses, so that commands that committed together share a frame.
        // tokio's cooperative budget would split the batch. This loop admits no new request.
        while let Some(Some(responses)) = unconstrained(frames.next()).now_or_never() {
            ready.extend(responses);
        }
        in_flight -= ready.len();

        while !ready.is_empty() {
            let frame = next_frame(&mut ready);
            let sending = async {
                if from.is_voter() {
                    tx.send(frame).await
                } else {
                    tx.send_charged(frame).await
                }
            };
            let sent = timeout(SEND_TIMEOUT, sending).await;
            if !matches!(sent, Ok(Ok(()))) {
                return;
            }
        }
    }
}

/// Starts the commands of one frame, and yields their responses as they finish. The commands share
/// the latest of their deadlines, which is harmless because each sender has its own timer. `charge`
/// is held until the last response.
fn serve_frame<'a>(
    server: &'a Server,
    route: Route<'a>,
    from: &Peer,
    requests: Vec<(u64, Vec<u8>)>,
    charge: impl Send,
) -> impl Stream<Item = Vec<(u64, Response)>> + Unpin {
    let mut responses = Vec::new();
    // The request ID of each command that was started, until it has a response.
    let mut outstanding = Vec::with_capacity(requests.len());
    let mut running = FuturesUnordered::new();
    let mut deadline = Instant::now();

    // The commands of an observer all have one ticket, so they are checked once.
    let mut checked_ticket = None;
    for (id, bytes) in requests {
        let is_allowed = |body: &RequestBody| matches!(body, RequestBody::Commit(_));
        let validated = server.validate_frame(from, &bytes, is_allowed);
        let checked = validated.map_err(Response::refused).and_then(|request| {
            if checked_ticket.as_ref() != Some(&request.ticket) {
                route.check(true, request.ticket.as_deref())?;
                checked_ticket = Some(request.ticket.clone());
            }
            Ok(request)
        });

        match checked {
            Ok(request) => {
                deadline = deadline.max(request.deadline);
                let index = outstanding.len();
                outstanding.push(Some(id));
                running.push(route.handle(request).map(move |response| (index, response)));
            }
            Err(refusal) => responses.push((id, refusal)),
        }
    }

    let mut expired = Box::pin(route.expired(sleep_until(deadline)));
    poll_fn(move |cx| {
        // Mentioning the charge moves it into the stream.
        let _held = &charge;

        while let Poll::Ready(Some((index, response))) = running.poll_next_unpin(cx) {
            if let Some(id) = outstanding[index].take() {
                responses.push((id, compact_response(response)));
            }
        }

        // After the deadline or a leader change, the unfinished commands may still commit.
        if !running.is_empty() && expired.poll_unpin(cx).is_ready() {
            running.clear();
            let ids = outstanding.drain(..).flatten();
            responses.extend(ids.map(|id| (id, Response::Indeterminate)));
        }

        if !responses.is_empty() {
            Poll::Ready(Some(std::mem::take(&mut responses)))
        } else if running.is_empty() {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    })
}

/// Omits the record from the response if the sender's own proposal won. That is the case if the
/// record has the version of this very command.
fn compact_response(response: Response) -> Response {
    match response {
        Response::Committed { reply, leader }
            if reply
                .record
                .as_ref()
                .is_some_and(|record| record.version == reply.version) =>
        {
            let version = reply.version;
            Response::Won { version, leader }
        }
        response => response,
    }
}

/// Encodes a frame with at least one response, and as many more as fit.
fn next_frame(ready: &mut VecDeque<(u64, Response)>) -> Vec<u8> {
    let mut responses = Vec::new();
    let mut bytes = 0;

    while let Some((id, response)) = ready.pop_front() {
        let mut frame = response.encode();
        if frame.len() > RESPONSE_BYTES_MAX {
            frame = Response::refused("the response is too large").encode();
        }

        if !responses.is_empty() && bytes + frame.len() > RESPONSE_FRAME_BYTES {
            // It is encoded again for the next frame, which is acceptable because large responses
            // are rare.
            ready.push_front((id, response));
            break;
        }

        bytes += frame.len();
        responses.push((id, frame));
        if responses.len() == ITEMS_MAX {
            break;
        }
    }

    NumberedFrames(AtMost::new(responses)).encode()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::engine::state_machine::{Record, Reply, generate};
    use crate::id::{NodeId, Version};

    #[test]
    fn responses_that_do_not_fit_spill_into_next_frame() {
        let half = "x".repeat(RESPONSE_FRAME_BYTES / 2 - 100);
        let long = "x".repeat(RESPONSE_BYTES_MAX);
        let responses = [&half, &half, &half, "", &long, ""];
        let mut ready: VecDeque<_> = (0..)
            .zip(responses)
            .map(|(id, reason)| (id, Response::refused(reason)))
            .collect();
        let mut frames = Vec::new();
        while !ready.is_empty() {
            let frame = next_frame(&mut ready);
            assert!(frame.len() <= FRAME_BYTES_MAX);
            let NumberedFrames(responses) = NumberedFrames::decode(&frame).unwrap();
            frames.push(responses.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        }
        assert_eq!(frames, [vec![0, 1], vec![2, 3, 4, 5]]);
    }

    #[test]
    fn responses_per_frame_are_bounded() {
        let responses = (0..3_000).map(|id| (id, Response::Indeterminate));
        let mut ready: VecDeque<_> = responses.collect();
        let first = NumberedFrames::decode(&next_frame(&mut ready)).unwrap();
        assert_eq!((first.0.len(), ready.len()), (ITEMS_MAX, 3_000 - ITEMS_MAX));
    }

    #[test]
    fn responses_at_exact_limit_fit_in_one_frame() {
        let response_of_size = |bytes: usize| {
            let overhead = Response::refused("x".repeat(bytes)).encode().len() - bytes;
            Response::refused("x".repeat(bytes - overhead))
        };
        for sizes in [vec![RESPONSE_BYTES_MAX], vec![RESPONSE_FRAME_BYTES / 2; 2]] {
            let mut ready = sizes
                .iter()
                .map(|bytes| (0, response_of_size(*bytes)))
                .collect();
            let NumberedFrames(responses) =
                NumberedFrames::decode(&next_frame(&mut ready)).unwrap();
            let sent: Vec<_> = responses
                .iter()
                .map(|(_, response)| response.len())
                .collect();
            assert_eq!(sent, sizes);
        }
    }

    #[test]
    fn record_is_omitted_only_for_the_winner() {
        let record = Arc::new(Record {
            proposal: generate::proposal(&mut StdRng::seed_from_u64(1)),
            version: Version::new(7),
        });
        let (version, leader) = (record.version, NodeId::from_u64(1));
        let committed = |at| {
            let record = Some(record.clone());
            let reply = Reply {
                record,
                ..Reply::empty(at)
            };
            Response::Committed { reply, leader }
        };
        assert_eq!(
            compact_response(committed(version)),
            Response::Won { version, leader }
        );
        let late = committed(Version::new(8));
        assert_eq!(compact_response(late.clone()), late);
    }
}
