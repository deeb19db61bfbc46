//! Long streams, on both tenants of the seam, and what only a simulated network can do to them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::super::sim::SimNet;
use super::super::*;
use super::{connect, on_both, quic};

const FRAME_MAX: usize = 1 << 20;
const FRAMES: usize = 100;

/// Nothing here asserts on speed: this only ends a hanging test.
const DEADLINE: Duration = Duration::from_secs(60);

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, work).await.expect("in vain")
}

/// A stream from a dialer to an acceptor, and the first frame on it.
async fn open(a: &dyn Transport, b: &dyn Transport) -> (WireStream, WireStream) {
    let (dialed, accepted) = connect(a, b).await;
    open_on(&*dialed, &*accepted).await
}

async fn open_on(dialed: &dyn Connection, accepted: &dyn Connection) -> (WireStream, WireStream) {
    let mut near = dialed.open().await.unwrap();
    near.sender.send(b"first".to_vec()).await.unwrap();
    let mut incoming = within(accepted.incoming()).await.unwrap();
    let (first, _) = within(incoming.read(FRAME_MAX, None)).await.unwrap();
    assert_eq!(first, b"first");
    (near, incoming.into_stream().unwrap())
}

async fn next(stream: &mut WireStream) -> Result<Option<Vec<u8>>, TransportError> {
    let frame = within(stream.receiver.recv(FRAME_MAX, None)).await?;
    Ok(frame.map(|(frame, _)| frame))
}

#[tokio::test]
async fn frames_pass_both_ways_in_order_and_each_side_ends_its_own() {
    on_both(|a, b| async move {
        let (mut near, mut far) = open(&*a, &*b).await;
        let sending = async move {
            for n in 0..100_u8 {
                near.sender.send(vec![n; usize::from(n)]).await.unwrap();
            }
            near.sender.finish();
            near.receiver
        };
        let sending = tokio::spawn(sending);
        let mut answers = Vec::new();
        for n in 0..100 {
            assert_eq!(next(&mut far).await, Ok(Some(vec![n; usize::from(n)])));
            answers.push(vec![n]);
        }
        assert_eq!(next(&mut far).await, Ok(None));
        // The other direction goes on.
        let mut receiver = within(sending).await.unwrap();
        for answer in &answers {
            far.sender.send(answer.clone()).await.unwrap();
            let (frame, _) = within(receiver.recv(9, None)).await.unwrap().unwrap();
            assert_eq!(&frame, answer);
        }
        far.sender.finish();
        assert!(within(receiver.recv(9, None)).await.unwrap().is_none());
    })
    .await;
}

#[tokio::test]
async fn a_reader_that_stops_holds_up_the_writer_and_nobody_else() {
    on_both(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let (mut near, mut far) = open_on(&*dialed, &*accepted).await;
        let sent = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&sent);
        let writing = tokio::spawn(async move {
            for _ in 0..FRAMES {
                near.sender.send(vec![7; FRAME_MAX / 4]).await.unwrap();
                count.fetch_add(1, Ordering::Relaxed);
            }
            near.sender.finish();
        });
        // Until nothing moves for a while.
        let mut before = usize::MAX;
        while before != sent.load(Ordering::Relaxed) {
            before = sent.load(Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert!(before < FRAMES, "nothing holds it up");
        let (mut other, mut other_far) = open_on(&*dialed, &*accepted).await;
        other.sender.send(vec![1]).await.unwrap();
        assert_eq!(next(&mut other_far).await, Ok(Some(vec![1])));
        for _ in 0..FRAMES {
            let frame = next(&mut far).await.unwrap().unwrap();
            assert_eq!(frame.len(), FRAME_MAX / 4);
        }
        assert_eq!(next(&mut far).await, Ok(None));
        writing.await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_frame_that_is_cut_short_breaks_the_stream() {
    let (a, b) = (quic(1).await, quic(2).await);
    let (dialed, accepted) = connect(&*a, &*b).await;
    let (mut near, mut far) = open_on(&*dialed, &*accepted).await;
    let huge = near.sender.send(vec![7; 20 << 20]);
    assert!(
        tokio::time::timeout(Duration::from_millis(50), huge)
            .await
            .is_err()
    );
    assert_eq!(near.sender.send(vec![1]).await, Err(TransportError::Reset));
    let cut = within(far.receiver.recv(usize::MAX, None)).await;
    assert_eq!(cut.err(), Some(TransportError::Reset));
    a.close().await;
    b.close().await;
}

#[tokio::test]
async fn a_stream_that_is_dropped_unfinished_breaks_at_the_peer() {
    on_both(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let (near, mut far) = open_on(&*dialed, &*accepted).await;
        drop(near);
        assert_eq!(next(&mut far).await, Err(TransportError::Reset));
        // The writer learns it too, at the latest when its next frame has arrived.
        within(async {
            while far.sender.send(vec![1]).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn a_stream_ends_with_its_connection() {
    on_both(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let (mut near, mut far) = open_on(&*dialed, &*accepted).await;
        dialed.close(3, "enough");
        let closed = next(&mut far).await.unwrap_err();
        let by_peer = matches!(&closed, TransportError::Closed(closed) if closed.by_peer);
        assert!(by_peer, "{closed}");
        assert!(next(&mut near).await.is_err());
        assert!(near.sender.send(vec![1]).await.is_err());
    })
    .await;
}

#[tokio::test]
async fn frames_beyond_the_limits_are_refused() {
    on_both(|a, b| async move {
        let (mut near, mut far) = open(&*a, &*b).await;
        let budget = Budget::alone(10);
        near.sender.send(vec![1; 6]).await.unwrap();
        near.sender.send(vec![2; 6]).await.unwrap();
        let (frame, charge) = within(far.receiver.recv(8, Some(&budget)))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(frame, [1; 6]);
        let refused = within(far.receiver.recv(8, Some(&budget))).await.err();
        assert_eq!(refused, Some(TransportError::OverBudget { bytes: 6 }));
        drop(charge);
        let (mut near, mut far) = open(&*a, &*b).await;
        near.sender.send(vec![1; 9]).await.unwrap();
        let refused = within(far.receiver.recv(8, None)).await.err();
        let too_large = TransportError::FrameTooLarge {
            bytes: 9,
            bytes_max: 8,
        };
        assert_eq!(refused, Some(too_large));
    })
    .await;
}

/// All that the connection may have under way is used up, and the peer gives one stream up.
#[tokio::test]
async fn a_writer_that_waits_for_room_learns_that_nobody_reads() {
    let (a, b) = (quic(1).await, quic(2).await);
    let (dialed, accepted) = connect(&*a, &*b).await;
    let mut streams = Vec::new();
    for _ in 0..10 {
        streams.push(open_on(&*dialed, &*accepted).await);
    }
    let ends = streams.into_iter().map(|(mut near, far)| {
        let writing = async move { while near.sender.send(vec![0; FRAME_MAX]).await.is_ok() {} };
        (tokio::spawn(writing), far)
    });
    let ends: Vec<_> = ends.collect();
    tokio::time::sleep(Duration::from_millis(300)).await;
    for (writing, far) in ends {
        drop(far);
        within(writing).await.unwrap();
    }
    a.close().await;
    b.close().await;
}

fn nodes(net: &SimNet) -> [Arc<dyn Transport>; 2] {
    [1, 2].map(|n| {
        let addr = std::net::SocketAddr::from(([127, 0, 0, 1], n));
        Arc::new(net.bind([n as u8; 32], addr).unwrap()) as Arc<dyn Transport>
    })
}

#[tokio::test(start_paused = true)]
async fn delays_do_not_change_the_order_of_frames() {
    let net = SimNet::new(3);
    net.set_delay(Duration::ZERO, Duration::from_millis(50));
    let [a, b] = nodes(&net);
    let (mut near, mut far) = open(&*a, &*b).await;
    let sending = async {
        for n in 0..200 {
            near.sender.send(vec![n]).await.unwrap();
        }
    };
    let receiving = async {
        for n in 0..200 {
            assert_eq!(next(&mut far).await, Ok(Some(vec![n])));
        }
    };
    tokio::join!(sending, receiving);
    assert!(net.counts().reordered > 0);
}

#[tokio::test(start_paused = true)]
async fn a_lost_frame_breaks_the_stream_and_spares_the_link() {
    let net = SimNet::new(3);
    let [a, b] = nodes(&net);
    let (mut near, mut far) = open(&*a, &*b).await;
    let (mut other, mut other_far) = open(&*a, &*b).await;
    net.set_loss(1_000);
    near.sender.send(vec![1]).await.unwrap();
    net.set_loss(0);
    assert_eq!(next(&mut far).await, Err(TransportError::Reset));
    assert_eq!(next(&mut near).await, Err(TransportError::Reset));
    assert_eq!(near.sender.send(vec![2]).await, Err(TransportError::Reset));
    other.sender.send(vec![3]).await.unwrap();
    assert_eq!(next(&mut other_far).await, Ok(Some(vec![3])));
}

#[tokio::test(start_paused = true)]
async fn a_cut_holds_frames_back_and_ends_the_stream_after_the_idle_timeout() {
    let net = SimNet::new(3);
    let [a, b] = nodes(&net);
    let (mut near, mut far) = open(&*a, &*b).await;
    net.cut(a.local_addr(), b.local_addr());
    near.sender.send(vec![1]).await.unwrap();
    let soon = tokio::time::timeout(Duration::from_secs(1), next(&mut far));
    assert!(soon.await.is_err());
    net.heal_all();
    assert_eq!(next(&mut far).await, Ok(Some(vec![1])));
    net.cut(a.local_addr(), b.local_addr());
    let silence = TransportError::Closed(Closed::silence());
    assert_eq!(next(&mut far).await, Err(silence.clone()));
    assert_eq!(near.sender.send(vec![2]).await, Err(silence));
}
