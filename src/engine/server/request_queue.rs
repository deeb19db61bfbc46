//! Sends this node's requests to voters. Small commands are batched on one long-lived stream per
//! voter (see `request_stream.rs`). Other requests, and all requests to voters at feature level 1,
//! are sent individually.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use tokio::sync::{Notify, oneshot};

use super::request_batch::{IN_FLIGHT_MAX, ITEMS_MAX, NumberedFrames};
use crate::codec::AtMost;
use crate::engine::peer::{FrameReceiver, FrameSender, Links, Peer, Purpose};
use crate::engine::protocol::{Request, RequestBody, Response};
use crate::engine::raft::StreamKind;
use crate::engine::state_machine::{Command, Proposal, Record, Reply, level};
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
    waiting: VecDeque<(Vec<u8>, ResponseSender)>,
    /// The length of `waiting` after canceled requests were last removed from it.
    waiting_after_purge: usize,
    /// The response channels of sent requests, by request ID. A canceled request stays until its
    /// response arrives, because the voter still works on it.
    in_flight: BTreeMap<u64, ResponseSender>,
    last_id: u64,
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
        let supports_streams = |peer: Arc<Peer>| peer.level > level::INITIAL;

        let response = if is_small && self.links.peer(to).is_some_and(supports_streams) {
            let (tx, rx) = oneshot::channel();
            self.enqueue(to, frame, tx);
            rx.await.ok()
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
    fn enqueue(self: &Arc<Self>, to: NodeId, frame: Vec<u8>, response_tx: ResponseSender) {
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
        lock(&queue.requests).push(frame, response_tx);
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
/// It is never replaced for being silent. If the path drops large packets, only their retransmission
/// makes the connection time out, and a reset would discard them.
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
        let mut voters = lock(&self.requests.voters);
        voters.remove(&self.to);
        drop(voters);
        let unfinished = std::mem::take(&mut *lock(&self.queue.requests));
        drop(unfinished);
    }
}

impl VoterQueue {
    async fn send_batches(&self, mut tx: FrameSender) {
        loop {
            let requests = self.next_batch().await;
            let frame = NumberedFrames(AtMost::new(requests)).encode();
            if tx.send(frame).await.is_err() {
                return;
            }
        }
    }

    /// Waits for queued requests and returns the next batch.
    async fn next_batch(&self) -> Vec<(u64, Vec<u8>)> {
        loop {
            let requests = lock(&self.requests).take_batch();
            if !requests.is_empty() {
                return requests;
            }
            self.changed.notified().await;
        }
    }

    async fn receive_responses(&self, mut rx: FrameReceiver) {
        while let Ok(Some(frame)) = rx.recv().await {
            let Ok(NumberedFrames(responses)) = NumberedFrames::decode(&frame) else {
                return;
            };

            let mut requests = lock(&self.requests);
            for (id, response) in responses.into_vec() {
                if let Some(response_tx) = requests.in_flight.remove(&id) {
                    // The caller may have canceled.
                    let _ = response_tx.send(response);
                }
            }

            // The responses have made room for requests that were waiting.
            if !requests.waiting.is_empty() {
                self.changed.notify_one();
            }
        }
    }
}

impl QueuedRequests {
    fn push(&mut self, frame: Vec<u8>, response_tx: ResponseSender) {
        // Admission bounds the live requests, but canceled ones would pile up while the voter is
        // unresponsive. The threshold grows with the live requests, which keeps this scan rare.
        if self.waiting.len() >= IN_FLIGHT_MAX + 2 * self.waiting_after_purge {
            self.waiting.retain(|(_, tx)| !tx.is_closed());
            self.waiting_after_purge = self.waiting.len();
        }

        self.waiting.push_back((frame, response_tx));
    }

    /// Moves waiting requests into flight, as many as the frame and the in-flight limit allow.
    fn take_batch(&mut self) -> Vec<(u64, Vec<u8>)> {
        let mut batch = Vec::new();
        let mut bytes = 0;

        while batch.len() < ITEMS_MAX && bytes < FRAME_BYTES && self.in_flight.len() < IN_FLIGHT_MAX
        {
            let Some((frame, response_tx)) = self.waiting.pop_front() else {
                break;
            };
            // Skip canceled requests, whose callers may already have retried.
            if response_tx.is_closed() {
                continue;
            }

            self.last_id += 1;
            bytes += frame.len();
            self.in_flight.insert(self.last_id, response_tx);
            batch.push((self.last_id, frame));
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

    /// Queues `count` requests of `bytes` bytes. Dropping a returned receiver cancels its request.
    fn queue(
        requests: &mut QueuedRequests,
        count: usize,
        bytes: usize,
    ) -> Vec<impl Future + use<>> {
        let enqueue = |_| {
            let (tx, rx) = oneshot::channel();
            requests.push(vec![0; bytes], tx);
            rx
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
