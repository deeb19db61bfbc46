//! Requests of this node to voters. Small commands go on one long stream to each voter, see
//! `request_stream.rs`: all that wait travel together. Each other request is a message of its own,
//! and so are all requests to voters of level 1.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures::future::join_all;
use tokio::sync::{Notify, oneshot};

use super::Server;
use super::request_stream::{ANSWERED_AT_ONCE, ITEMS_MAX, NumberedFrames};
use crate::codec::{self, AtMost};
use crate::engine::peer::{FrameReceiver, FrameSender, Links, Peer};
use crate::engine::protocol::{Ask, Request, Response};
use crate::engine::raft::StreamKind;
use crate::engine::state_machine::{Command, Op, Record, Reply, level};
use crate::id::NodeId;
use crate::sync::lock;

/// A larger request goes alone, in bytes: the others would wait until it has arrived.
const SMALL_BYTES_MAX: usize = 16 * 1024;

/// A frame with so many bytes takes no further request.
const FRAME_BYTES: usize = 64 * 1024;

/// The first byte of a message with several requests, and of its answer. Only nodes of level 1 send
/// it.
pub(super) const FRAME: u8 = 3;

/// How many requests such a message has at most.
const REQUESTS_A_MESSAGE: usize = 64;

/// How large the answers to one message are at most together, in bytes. The first one always fits.
const ANSWERS_BYTES_MAX: usize = 1024 * 1024;

type Frames = AtMost<Vec<u8>, REQUESTS_A_MESSAGE>;

pub(crate) struct RequestQueue {
    links: Arc<Links>,
    /// Those to which a stream is open.
    voters: Mutex<BTreeMap<NodeId, Arc<VoterQueue>>>,
}

#[derive(Default)]
struct VoterQueue {
    requests: Mutex<QueuedRequests>,
    /// There is a new request, or room for one that waits.
    changed: Notify,
}

#[derive(Default)]
struct QueuedRequests {
    waiting: VecDeque<(Vec<u8>, oneshot::Sender<Vec<u8>>)>,
    /// Who waits for the answers to those that were sent, by number.
    sent: BTreeMap<u64, oneshot::Sender<Vec<u8>>>,
    last: u64,
}

impl RequestQueue {
    pub(crate) fn new(links: Arc<Links>) -> Arc<Self> {
        Arc::new(Self {
            links,
            voters: Mutex::default(),
        })
    }

    /// Asks exactly this voter. There is no deadline here: dropping the future gives up the answer.
    pub(crate) async fn ask(self: &Arc<Self>, to: NodeId, request: &Request) -> Response {
        let frame = request.encode();
        let is_small = matches!(request.ask, Ask::Commit(_)) && frame.len() <= SMALL_BYTES_MAX;
        let knows_streams = |peer: Arc<Peer>| peer.level > level::FIRST;
        let answer = if is_small && self.links.peer(to).is_some_and(knows_streams) {
            let (answer, answered) = oneshot::channel();
            self.add(to, frame, answer);
            answered.await.ok()
        } else {
            self.links.call_for_program(to, frame).await.ok()
        };
        // Without an answer, the voter may have received the request.
        let answer = answer.and_then(|bytes| Response::decode(&bytes).ok());
        whole(answer.unwrap_or(Response::Unclear), request)
    }

    fn add(self: &Arc<Self>, to: NodeId, frame: Vec<u8>, answer: oneshot::Sender<Vec<u8>>) {
        let mut new = None;
        let mut voters = lock(&self.voters);
        let queue = voters.entry(to).or_insert_with(|| {
            let queue = Arc::<VoterQueue>::default();
            new = Some(RequestStream {
                requests: self.clone(),
                to,
                queue: queue.clone(),
            });
            queue
        });
        // Under both locks, or the stream could end in between and forget it.
        lock(&queue.requests).waiting.push_back((frame, answer));
        queue.changed.notify_one();
        drop(voters);
        if let Some(stream) = new {
            // Without the lock: a runtime that has ended drops the stream at once.
            self.links.spawn(stream.run());
        }
    }
}

/// The stream to one voter, as long as it works.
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
        let (told, heard) = stream.split();
        // Not in turn: each side would wait until the other one reads.
        tokio::select! {
            () = self.queue.send_all(told) => {}
            () = self.queue.take_answers(heard) => {}
        }
    }
}

/// Nobody knows what became of the requests that are left: those who wait ask again.
impl Drop for RequestStream {
    fn drop(&mut self) {
        let mut voters = lock(&self.requests.voters);
        voters.remove(&self.to);
        drop(voters);
        let left = std::mem::take(&mut *lock(&self.queue.requests));
        drop(left);
    }
}

impl VoterQueue {
    async fn send_all(&self, mut told: FrameSender) {
        loop {
            let requests = self.next().await;
            let frame = NumberedFrames(AtMost::new(requests)).encode();
            if told.send(frame).await.is_err() {
                return;
            }
        }
    }

    /// The requests of the next frame, as soon as there are any.
    async fn next(&self) -> Vec<(u64, Vec<u8>)> {
        loop {
            let requests = lock(&self.requests).take();
            if !requests.is_empty() {
                return requests;
            }
            self.changed.notified().await;
        }
    }

    async fn take_answers(&self, mut heard: FrameReceiver) {
        while let Ok(Some(frame)) = heard.recv().await {
            let Ok(NumberedFrames(answers)) = NumberedFrames::decode(&frame) else {
                return;
            };
            let mut requests = lock(&self.requests);
            for (number, answer) in answers.into_vec() {
                if let Some(asker) = requests.sent.remove(&number) {
                    // The asker may have given up.
                    let _ = asker.send(answer);
                }
            }
            let has_room_for_more = !requests.waiting.is_empty();
            drop(requests);
            if has_room_for_more {
                self.changed.notify_one();
            }
        }
    }
}

impl QueuedRequests {
    fn take(&mut self) -> Vec<(u64, Vec<u8>)> {
        if self.sent.len() >= ANSWERED_AT_ONCE {
            // A voter without a majority answers late. Those who gave up keep no place.
            self.sent.retain(|_, answer| !answer.is_closed());
        }
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while taken.len() < ITEMS_MAX && bytes < FRAME_BYTES && self.sent.len() < ANSWERED_AT_ONCE {
            let Some((frame, answer)) = self.waiting.pop_front() else {
                break;
            };
            // An asker that gave up may have asked again since.
            if answer.is_closed() {
                continue;
            }
            self.last += 1;
            bytes += frame.len();
            self.sent.insert(self.last, answer);
            taken.push((self.last, frame));
        }
        taken
    }
}

/// A voter leaves out the record if it is what this node has asked to be written.
fn whole(answer: Response, request: &Request) -> Response {
    let (Response::Won { version, leader }, Ask::Commit(command)) = (&answer, &request.ask) else {
        return answer;
    };
    let (version, leader) = (*version, *leader);
    match Command::decode(command).map(|command| command.op) {
        Ok(Op::Set { proposal, .. }) => {
            let record = Some(Arc::new(Record { proposal, version }));
            let reply = Reply {
                record,
                ..Reply::at(version)
            };
            Response::Committed { reply, leader }
        }
        _ => Response::Unclear,
    }
}

/// Answers a message with several requests.
pub(super) async fn answer(server: &Server, from: &Peer, message: &[u8]) -> Vec<u8> {
    let Ok(requests) = codec::decode::<Frames>(FRAME, message) else {
        server.counts.refused_malformed.one();
        return Vec::new();
    };
    // Other requests can wait for long. Meanwhile the answers to the rest would fill the memory.
    let may = |ask: &Ask| matches!(ask, Ask::Commit(_));
    let room = Room::default();
    let answers = requests.iter().map(|frame| async {
        let answer = server.answer_frame(from, frame, may).await;
        room.take(answer.encode())
    });
    codec::encode(FRAME, &Frames::new(join_all(answers).await))
}

/// The room for the answers to one message, in the order in which they come.
#[derive(Default)]
struct Room {
    bytes: AtomicUsize,
}

impl Room {
    fn take(&self, answer: Vec<u8>) -> Vec<u8> {
        let before = self.bytes.fetch_add(answer.len(), Ordering::Relaxed);
        if before == 0 || before + answer.len() <= ANSWERS_BYTES_MAX {
            return answer;
        }
        self.bytes.fetch_sub(answer.len(), Ordering::Relaxed);
        // The command is committed: the asker tries again, and gets the same answer.
        Response::Unclear.encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_that_do_not_fit_into_one_message_are_unclear() {
        let is_kept = |room: &Room, bytes: usize| {
            let reason = "x".repeat(bytes);
            let frame = room.take(Response::Refused { reason }.encode());
            !matches!(Response::decode(&frame), Ok(Response::Unclear))
        };
        let (half, room) = (ANSWERS_BYTES_MAX / 2 - 100, Room::default());
        let kept = [half, half, half, 9].map(|bytes| is_kept(&room, bytes));
        assert_eq!(kept, [true, true, false, true]);
        // The largest value, and what stands around it.
        assert!(is_kept(&Room::default(), ANSWERS_BYTES_MAX + 100));
    }

    /// Queues requests of so many bytes. Their askers wait until they are dropped.
    fn queue(
        requests: &mut QueuedRequests,
        count: usize,
        bytes: usize,
    ) -> Vec<oneshot::Receiver<Vec<u8>>> {
        let ask = |_| {
            let (answer, answered) = oneshot::channel();
            requests.waiting.push_back((vec![0; bytes], answer));
            answered
        };
        (0..count).map(ask).collect()
    }

    #[test]
    fn full_frame_takes_no_further_request() {
        let mut requests = QueuedRequests::default();
        let _askers = queue(&mut requests, 6, FRAME_BYTES / 4);
        assert_eq!([(); 3].map(|()| requests.take().len()), [4, 2, 0]);
    }

    #[test]
    fn only_askers_that_gave_up_make_room_for_others() {
        let mut requests = QueuedRequests::default();
        let mut askers = queue(&mut requests, ANSWERED_AT_ONCE + 9, 1);
        assert_eq!(requests.take().len(), ANSWERED_AT_ONCE);
        assert_eq!(requests.take().len(), 0);
        askers.drain(..2);
        assert_eq!(requests.take().len(), 2);
    }
}
