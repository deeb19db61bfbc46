//! Sends this node's requests to voters. Small commands are batched on one long-lived stream per
//! voter (see `request_stream.rs`). Other requests are sent individually.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::request_batch::{IN_FLIGHT_MAX, ITEMS_MAX, NumberedFrames};
use super::{REQUEST_TIMEOUT_MAX, STEP_TIMEOUT};
use crate::codec::AtMost;
use crate::engine::peer::{FrameReceiver, FrameSender, Links, Purpose};
use crate::engine::protocol::{Request, RequestBody, Response};
use crate::engine::raft::StreamKind;
use crate::engine::state_machine::{Command, Proposal, Record, Reply};
use crate::id::NodeId;
use crate::sync::lock;

/// The largest request that is batched. A larger one would cause head-of-line blocking.
const SMALL_BYTES_MAX: usize = 16 * 1024;

/// A batch is closed once it reaches this size. A voter starts no command of a frame until it has
/// all of it, so on a slow link a much larger frame would delay the first response by seconds, and
/// a stopping node would take that for a stall.
const FRAME_BYTES: usize = 8 * 1024;

type ResponseSender = oneshot::Sender<Vec<u8>>;

/// Sends requests to voters, with one queue and one batching stream for each.
pub(crate) struct RequestQueue {
    links: Arc<Links>,
    /// The queue of each voter to which a stream is open.
    voters: Mutex<BTreeMap<NodeId, Arc<VoterQueue>>>,
}

#[derive(Default)]
struct VoterQueue {
    requests: Mutex<QueuedRequests>,
    /// Notified when a request is queued, or when a queued one can be sent.
    changed: Notify,
}

#[derive(Default)]
struct QueuedRequests {
    waiting: VecDeque<Waiting>,
    /// The length of `waiting` after canceled requests were last removed from it.
    waiting_after_purge: usize,
    /// The sent requests, by request ID. A canceled request stays until its response arrives,
    /// because the voter still works on it.
    in_flight: BTreeMap<u64, InFlight>,
    last_id: u64,
}

struct Waiting {
    frame: Vec<u8>,
    /// The time after which the voter responds even without a result.
    timeout: Duration,
    response_tx: ResponseSender,
}

struct InFlight {
    /// When the response would have arrived on a link without a backlog.
    overdue_at: Instant,
    response_tx: ResponseSender,
}

impl RequestQueue {
    pub(crate) fn new(links: Arc<Links>) -> Arc<Self> {
        Arc::new(Self {
            links,
            voters: Mutex::default(),
        })
    }

    /// Sends a request to one voter and waits for the response. There is no timeout; drop the
    /// future to cancel. Passing the command's `proposal` saves decoding it when it has won.
    pub(crate) async fn send(
        self: &Arc<Self>,
        to: NodeId,
        request: &Request,
        proposal: Option<&Proposal>,
    ) -> Response {
        let frame = request.encode();
        let is_small =
            matches!(request.body, RequestBody::Commit(_)) && frame.len() <= SMALL_BYTES_MAX;

        let response = if is_small && self.links.is_linked(to) {
            let (response_tx, response_rx) = oneshot::channel();
            let waiting = Waiting {
                frame,
                timeout: Duration::from_millis(request.timeout_ms).min(REQUEST_TIMEOUT_MAX),
                response_tx,
            };

            self.enqueue(to, waiting);
            response_rx.await.ok()
        } else {
            // A ReadIndex stands for all of a voter's reads, so like a heartbeat it must not wait
            // behind other requests.
            let is_heartbeat =
                request.body.is_heartbeat() || request.body == RequestBody::ReadIndex;
            let call = async {
                let link = self.links.voter_link(to, Purpose::Requests).await?;
                link.call_for_client(frame, is_heartbeat).await
            };

            // This is boxed like every rare and large branch of a write: see `route.rs`.
            call.boxed().await.ok()
        };

        // The voter may have executed the request even though no response arrived.
        let response = response.and_then(|bytes| Response::decode(&bytes).ok());
        expand_response(
            response.unwrap_or(Response::Indeterminate),
            request,
            proposal,
        )
    }

    /// Queues a request for the stream to `to`, and starts that stream if there is none.
    fn enqueue(self: &Arc<Self>, to: NodeId, request: Waiting) {
        let mut new_stream = None;
        let mut voters = lock(&self.voters);
        let queue = voters.entry(to).or_insert_with(|| {
            let queue = Arc::<VoterQueue>::default();
            new_stream = Some(RequestStream {
                requests: self.clone(),
                to,
                queue: queue.clone(),
            });
            queue
        });

        // Push while holding both locks, or the stream could end in between and lose the request.
        lock(&queue.requests).push(request);
        queue.changed.notify_one();
        drop(voters);

        if let Some(stream) = new_stream {
            // Spawn after unlocking: a runtime that has shut down drops the stream immediately, and
            // its `Drop` takes the lock.
            self.links.context.spawn(stream.run());
        }
    }
}

/// The batching stream to one voter, which runs until it fails.
///
/// It also ends if a response arrives while a request is overdue. The link then works but is full,
/// and the reset discards the requests whose callers have left, which would take the bandwidth that
/// replication needs.
///
/// It never ends for being silent. If the path drops large packets, only their retransmission makes
/// the connection time out.
struct RequestStream {
    requests: Arc<RequestQueue>,
    to: NodeId,
    queue: Arc<VoterQueue>,
}

impl RequestStream {
    async fn run(self) {
        let Ok(mut stream) = self.requests.links.open(self.to).await else {
            return;
        };
        if stream.send(StreamKind::Requests.encode()).await.is_err() {
            return;
        }

        let (tx, rx) = stream.split();
        // Send and receive concurrently. Otherwise both peers can block on flow control and
        // deadlock.
        tokio::select! {
            () = self.queue.send_batches(tx) => {}
            () = self.queue.receive_responses(rx) => {}
        }
    }
}

/// Drops the response channels of all unfinished requests. Their callers see an indeterminate
/// outcome and retry.
impl Drop for RequestStream {
    fn drop(&mut self) {
        lock(&self.requests.voters).remove(&self.to);
        let unfinished = std::mem::take(&mut *lock(&self.queue.requests));
        drop(unfinished);
    }
}

impl VoterQueue {
    async fn send_batches(&self, mut tx: FrameSender) {
        loop {
            let requests = lock(&self.requests).take_batch();
            if requests.is_empty() {
                self.changed.notified().await;
                continue;
            }

            let frame = NumberedFrames(AtMost::new(requests)).encode();
            if tx.send(frame).await.is_err() {
                return;
            }
        }
    }

    async fn receive_responses(&self, mut rx: FrameReceiver) {
        while let Ok(Some(frame)) = rx.recv().await {
            let Ok(NumberedFrames(responses)) = NumberedFrames::decode(&frame) else {
                return;
            };

            let mut requests = lock(&self.requests);
            for (id, response) in responses.into_vec() {
                if let Some(request) = requests.in_flight.remove(&id) {
                    // The caller may have canceled.
                    let _ = request.response_tx.send(response);
                }
            }

            if requests.has_stale_backlog() {
                return;
            }

            // The responses have made room for requests that were waiting.
            if !requests.waiting.is_empty() {
                self.changed.notify_one();
            }
        }
    }
}

impl QueuedRequests {
    fn push(&mut self, request: Waiting) {
        // Admission bounds the live requests, but canceled ones would pile up while the voter is
        // unresponsive. The threshold grows with the live requests, which keeps this scan rare.
        if self.waiting.len() >= IN_FLIGHT_MAX + 2 * self.waiting_after_purge {
            self.waiting
                .retain(|waiting| !waiting.response_tx.is_closed());
            self.waiting_after_purge = self.waiting.len();
        }

        self.waiting.push_back(request);
    }

    /// Returns whether the oldest request in flight is overdue.
    fn has_stale_backlog(&self) -> bool {
        let oldest = self.in_flight.values().next();
        oldest.is_some_and(|oldest| oldest.overdue_at <= Instant::now())
    }

    /// Moves waiting requests into flight, as many as the frame and the in-flight limit allow.
    fn take_batch(&mut self) -> Vec<(u64, Vec<u8>)> {
        let room = ITEMS_MAX.min(IN_FLIGHT_MAX.saturating_sub(self.in_flight.len()));
        let mut requests = Vec::new();
        let mut bytes = 0;

        while requests.len() < room && bytes < FRAME_BYTES {
            let Some(request) = self.waiting.pop_front() else {
                break;
            };

            // Skip canceled requests, whose callers may already have retried.
            if !request.response_tx.is_closed() {
                bytes += request.frame.len();
                requests.push(request);
            }
        }

        // The voter gives all commands of a frame the longest of their timeouts.
        let Some(timeout) = requests.iter().map(|request| request.timeout).max() else {
            return Vec::new();
        };
        let overdue_at = Instant::now() + timeout + STEP_TIMEOUT;

        let mut batch = Vec::with_capacity(requests.len());
        for request in requests {
            let sent = InFlight {
                overdue_at,
                response_tx: request.response_tx,
            };

            self.last_id += 1;
            self.in_flight.insert(self.last_id, sent);
            batch.push((self.last_id, request.frame));
        }
        batch
    }
}

/// Expands a compact `Won` response to `Committed`, restoring the record from the request's own
/// proposal.
fn expand_response(response: Response, request: &Request, proposal: Option<&Proposal>) -> Response {
    let (&Response::Won { version, leader }, RequestBody::Commit(bytes)) =
        (&response, &request.body)
    else {
        return response;
    };

    let decoded = || Command::decode(bytes).ok()?.op.proposal().cloned();
    match proposal.cloned().or_else(decoded) {
        Some(proposal) => {
            let record = Some(Arc::new(Record { proposal, version }));
            let reply = Reply {
                record,
                ..Reply::empty(version)
            };
            Response::Committed { reply, leader }
        }
        None => Response::Indeterminate,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    /// Queues `count` requests of `bytes` bytes. Dropping a returned receiver cancels its request.
    fn queue(
        requests: &mut QueuedRequests,
        count: usize,
        bytes: usize,
    ) -> Vec<impl Future + use<>> {
        let enqueue = |_| {
            let (response_tx, response_rx) = oneshot::channel();
            requests.push(Waiting {
                frame: vec![0; bytes],
                timeout: TIMEOUT,
                response_tx,
            });
            response_rx
        };
        (0..count).map(enqueue).collect()
    }

    #[test]
    fn full_frame_takes_no_further_request() {
        let mut requests = QueuedRequests::default();
        let _callers = queue(&mut requests, 6, FRAME_BYTES / 4);
        assert_eq!([(); 3].map(|()| requests.take_batch().len()), [4, 2, 0]);
    }

    #[test]
    fn canceled_requests_keep_their_capacity_once_sent() {
        let mut requests = QueuedRequests::default();
        let mut callers = queue(&mut requests, IN_FLIGHT_MAX + 9, 1);
        assert_eq!(requests.take_batch().len(), IN_FLIGHT_MAX);
        callers.drain(..2);
        assert_eq!(requests.take_batch().len(), 0);
        requests.in_flight.pop_first();
        assert_eq!(requests.take_batch().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_is_stale_a_step_after_the_longest_timeout_of_its_oldest_frame() {
        let mut requests = QueuedRequests::default();
        let _callers = queue(&mut requests, 2, 1);
        requests.waiting[0].timeout = Duration::ZERO;
        assert_eq!(requests.take_batch().len(), 2);

        tokio::time::sleep(TIMEOUT + STEP_TIMEOUT / 2).await;
        let _later = queue(&mut requests, 1, 1);
        assert_eq!(requests.take_batch().len(), 1);
        assert!(!requests.has_stale_backlog());

        tokio::time::sleep(STEP_TIMEOUT / 2).await;
        assert!(requests.has_stale_backlog());

        requests.in_flight.retain(|id, _| *id > 2);
        assert!(!requests.has_stale_backlog());
    }

    #[test]
    fn canceled_requests_do_not_pile_up_unsent() {
        let mut requests = QueuedRequests::default();
        (0..10 * IN_FLIGHT_MAX).for_each(|_| drop(queue(&mut requests, 1, 1)));
        assert!(requests.waiting.len() <= IN_FLIGHT_MAX);
    }

    #[test]
    fn canceled_requests_do_not_pile_up_behind_live_ones() {
        let mut requests = QueuedRequests::default();
        let _callers = queue(&mut requests, 100, 1);
        (0..10 * IN_FLIGHT_MAX).for_each(|_| drop(queue(&mut requests, 1, 1)));
        assert!(requests.waiting.len() <= 2 * IN_FLIGHT_MAX);
        assert_eq!(requests.take_batch().len(), 100);
    }
}
