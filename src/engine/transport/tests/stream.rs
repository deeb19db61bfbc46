//! Long-lived streams on both transports, and under simulated faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::super::sim::SimNet;
use super::super::*;
use super::{connect, for_each_transport, quic};

const FRAME_MAX: usize = 1 << 20;
const FRAMES: usize = 100;

/// Only ends a hanging test; nothing here asserts on speed.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, work)
        .await
        .expect("the test timed out")
}

/// Opens a stream from `a` to `b` and exchanges its first frame.
async fn open(a: &dyn Transport, b: &dyn Transport) -> (WireStream, WireStream) {
    let (dialed, accepted) = connect(a, b).await;
    open_on(&*dialed, &*accepted).await
}

async fn open_on(dialed: &dyn Connection, accepted: &dyn Connection) -> (WireStream, WireStream) {
    let mut near = dialed.open().await.unwrap();
    near.sender.send(b"first".to_vec()).await.unwrap();
    let mut incoming = with_timeout(accepted.incoming()).await.unwrap();
    let (first, _) = with_timeout(incoming.read(FRAME_MAX, None)).await.unwrap();
    assert_eq!(first, b"first");
    (near, incoming.into_stream().unwrap())
}

async fn next(stream: &mut WireStream) -> Result<Option<Vec<u8>>, TransportError> {
    let frame = with_timeout(stream.receiver.recv(FRAME_MAX, None)).await?;
    Ok(frame.map(|(frame, _)| frame))
}

#[tokio::test]
async fn frames_are_ordered_and_directions_finish_independently() {
    for_each_transport(|a, b| async move {
        let (mut near, mut far) = open(&*a, &*b).await;
        let sending = async move {
            for n in 0..100_u8 {
                near.sender.send(vec![n; usize::from(n)]).await.unwrap();
            }
            near.sender.finish();
            near.receiver
        };
        let sending = tokio::spawn(sending);
        let mut replies = Vec::new();
        for n in 0..100 {
            assert_eq!(next(&mut far).await, Ok(Some(vec![n; usize::from(n)])));
            replies.push(vec![n]);
        }
        assert_eq!(next(&mut far).await, Ok(None));
        // The other direction stays open.
        let mut receiver = with_timeout(sending).await.unwrap();
        for reply in &replies {
            far.sender.send(reply.clone()).await.unwrap();
            let (frame, _) = with_timeout(receiver.recv(9, None)).await.unwrap().unwrap();
            assert_eq!(&frame, reply);
        }
        far.sender.finish();
        assert!(
            with_timeout(receiver.recv(9, None))
                .await
                .unwrap()
                .is_none()
        );
    })
    .await;
}

#[tokio::test]
async fn stalled_reader_blocks_only_its_own_stream() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let (mut near, mut far) = open_on(&*dialed, &*accepted).await;
        let sent = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&sent);
        let writer = tokio::spawn(async move {
            for _ in 0..FRAMES {
                near.sender.send(vec![7; FRAME_MAX / 4]).await.unwrap();
                count.fetch_add(1, Ordering::Relaxed);
            }
            near.sender.finish();
        });
        // Wait until the writer stalls.
        let mut last_sent = usize::MAX;
        while last_sent != sent.load(Ordering::Relaxed) {
            last_sent = sent.load(Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert!(last_sent < FRAMES, "there is no backpressure");
        let (mut other, mut other_far) = open_on(&*dialed, &*accepted).await;
        other.sender.send(vec![1]).await.unwrap();
        assert_eq!(next(&mut other_far).await, Ok(Some(vec![1])));
        for _ in 0..FRAMES {
            let frame = next(&mut far).await.unwrap().unwrap();
            assert_eq!(frame.len(), FRAME_MAX / 4);
        }
        assert_eq!(next(&mut far).await, Ok(None));
        writer.await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn canceled_send_resets_stream() {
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
    let cut = with_timeout(far.receiver.recv(usize::MAX, None)).await;
    assert_eq!(cut.err(), Some(TransportError::Reset));
    a.close().await;
    b.close().await;
}

#[tokio::test]
async fn dropped_stream_is_reset_at_peer() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let (near, mut far) = open_on(&*dialed, &*accepted).await;
        drop(near);
        assert_eq!(next(&mut far).await, Err(TransportError::Reset));
        // The peer's sender fails too, at the latest once its next frame has arrived.
        with_timeout(async {
            while far.sender.send(vec![1]).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn stream_ends_with_its_connection() {
    for_each_transport(|a, b| async move {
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
    for_each_transport(|a, b| async move {
        let (mut near, mut far) = open(&*a, &*b).await;
        let budget = Budget::fixed(10);
        near.sender.send(vec![1; 6]).await.unwrap();
        near.sender.send(vec![2; 6]).await.unwrap();
        let (frame, charge) = with_timeout(far.receiver.recv(8, Some(&budget)))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(frame, [1; 6]);
        let error = with_timeout(far.receiver.recv(8, Some(&budget)))
            .await
            .err();
        assert_eq!(error, Some(TransportError::OverBudget { bytes: 6 }));
        drop(charge);
        let (mut near, mut far) = open(&*a, &*b).await;
        near.sender.send(vec![1; 9]).await.unwrap();
        let error = with_timeout(far.receiver.recv(8, None)).await.err();
        let too_large = TransportError::FrameTooLarge {
            bytes: 9,
            bytes_max: 8,
        };
        assert_eq!(error, Some(too_large));
    })
    .await;
}

/// The connection's window is exhausted when the peer drops a stream.
#[tokio::test]
async fn blocked_writer_fails_when_reader_is_dropped() {
    let (a, b) = (quic(1).await, quic(2).await);
    let (dialed, accepted) = connect(&*a, &*b).await;
    let mut streams = Vec::new();
    for _ in 0..10 {
        streams.push(open_on(&*dialed, &*accepted).await);
    }
    let ends = streams.into_iter().map(|(mut near, far)| {
        let writer = async move { while near.sender.send(vec![0; FRAME_MAX]).await.is_ok() {} };
        (tokio::spawn(writer), far)
    });
    let ends: Vec<_> = ends.collect();
    tokio::time::sleep(Duration::from_millis(300)).await;
    for (writer, far) in ends {
        drop(far);
        with_timeout(writer).await.unwrap();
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
async fn lost_frame_resets_only_its_stream() {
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
async fn partition_holds_frames_until_idle_timeout() {
    let net = SimNet::new(3);
    let [a, b] = nodes(&net);
    let (mut near, mut far) = open(&*a, &*b).await;
    net.cut(a.local_addr(), b.local_addr());
    near.sender.send(vec![1]).await.unwrap();
    let early_read = tokio::time::timeout(Duration::from_secs(1), next(&mut far));
    assert!(early_read.await.is_err());
    net.heal_all();
    assert_eq!(next(&mut far).await, Ok(Some(vec![1])));
    net.cut(a.local_addr(), b.local_addr());
    let idle_timeout = TransportError::Closed(Closed::idle_timeout());
    assert_eq!(next(&mut far).await, Err(idle_timeout.clone()));
    assert_eq!(near.sender.send(vec![2]).await, Err(idle_timeout));
}
