//! The resource limits that apply to an unauthenticated peer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use self::raw::{RawPeer, framed};
use super::super::*;

pub(crate) mod raw;

const FRAME_MAX: usize = 1 << 20;

/// Only ends a hanging test; nothing here asserts on speed.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A future that is still pending after this long counts as blocked.
const PENDING_TIMEOUT: Duration = Duration::from_millis(200);

async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, work)
        .await
        .expect("the test timed out")
}

async fn assert_pending<T>(work: impl Future<Output = T>) {
    assert!(tokio::time::timeout(PENDING_TIMEOUT, work).await.is_err());
}

async fn acceptor() -> IrohTransport {
    acceptor_with(LinkConfig::default()).await
}

async fn acceptor_with(config: LinkConfig) -> IrohTransport {
    let addr = SocketAddr::from(([127, 0, 0, 1], 0));
    IrohTransport::bind([2; 32], addr, config).await.unwrap()
}

async fn connect_raw(target: &IrohTransport) -> (RawPeer, Arc<dyn Connection>) {
    let dial = RawPeer::dial([1; 32], target.local_key(), target.local_addr());
    let (raw, accepted) = with_timeout(async { tokio::join!(dial, target.accept()) }).await;
    (raw, accepted.unwrap())
}

#[tokio::test]
async fn unauthenticated_peer_is_limited_to_two_streams() {
    let target = acceptor().await;
    let (raw, accepted) = connect_raw(&target).await;
    let _first = raw.send(&[1]).await.unwrap();
    let _second = raw.send(&[1]).await.unwrap();
    assert_pending(raw.send(&[1])).await;
    accepted.set_allowance(Allowance {
        streams_max: 4,
        ..Allowance::UNAUTHENTICATED
    });
    let _third = with_timeout(raw.send(&[1])).await.unwrap();
    let _fourth = with_timeout(raw.send(&[1])).await.unwrap();
    assert_pending(raw.send(&[1])).await;
    target.close().await;
}

#[tokio::test]
async fn unauthenticated_peer_has_small_window() {
    let target = acceptor().await;
    let (raw, accepted) = connect_raw(&target).await;
    let window = Allowance::UNAUTHENTICATED.receive_window_bytes as usize;
    // Nothing reads the stream, so no credit is returned.
    let mut stream = with_timeout(raw.send(&vec![0; window])).await.unwrap();
    assert_pending(stream.write(&[0])).await;
    let mut other = with_timeout(raw.send(&[])).await.unwrap();
    assert_pending(other.write(&[0])).await;
    accepted.set_allowance(Allowance {
        streams_max: 2,
        receive_window_bytes: 1 << 20,
    });
    let remainder = vec![0; (1 << 20) - window];
    with_timeout(stream.write(&remainder[2..])).await.unwrap();
    assert_pending(stream.write(&[0; 3])).await;
    target.close().await;
}

#[tokio::test]
async fn frame_larger_than_window_passes_when_read() {
    let target = acceptor().await;
    let (raw, accepted) = connect_raw(&target).await;
    let responder = async {
        let mut incoming = accepted.incoming().await.unwrap();
        let (frame, _) = incoming.read(FRAME_MAX, None).await.unwrap();
        incoming.reply(frame).await.unwrap();
    };
    let frame = vec![7; 300 * 1024];
    let (reply, ()) = with_timeout(async { tokio::join!(raw.request(&frame), responder) }).await;
    assert!(reply.unwrap() == frame);
    target.close().await;
}

#[tokio::test]
async fn partial_frame_is_charged_and_excess_is_rejected_immediately() {
    let target = acceptor().await;
    let (raw, accepted) = connect_raw(&target).await;
    accepted.set_allowance(Allowance {
        streams_max: 9,
        ..Allowance::UNAUTHENTICATED
    });
    let budget = Budget::fixed(1_000);
    // A frame that is announced but never sent is charged in full.
    let announced = raw.send(&600_u32.to_le_bytes()).await.unwrap();
    let mut partial = with_timeout(accepted.incoming()).await.unwrap();
    let shared_budget = budget.clone();
    let reader =
        tokio::spawn(async move { partial.read(FRAME_MAX, Some(&shared_budget)).await.err() });
    while budget.try_acquire(401).is_some() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // The next frame is rejected as soon as its length arrives, without affecting others.
    let mut second = raw.send(&401_u32.to_le_bytes()).await.unwrap();
    let mut incoming = with_timeout(accepted.incoming()).await.unwrap();
    let error = with_timeout(incoming.read(FRAME_MAX, Some(&budget))).await;
    let error = error.err().unwrap();
    assert_eq!(error, TransportError::OverBudget { bytes: 401 });
    drop(incoming);
    with_timeout(second.wait_for_stop()).await;
    let third = raw.send(&framed(&[7; 400])).await.unwrap();
    let mut third = (third, with_timeout(accepted.incoming()).await.unwrap());
    third.0.finish();
    let (frame, charge) = with_timeout(third.1.read(FRAME_MAX, Some(&budget)))
        .await
        .unwrap();
    assert_eq!(frame, [7; 400]);
    assert!(budget.try_acquire(1).is_none());
    drop(charge);
    // Resetting the first stream releases its charge.
    drop(announced);
    assert!(with_timeout(reader).await.unwrap().is_some());
    assert!(budget.try_acquire(1_000).is_some());
    target.close().await;
}

/// Spawns a UDP proxy to `target` that forwards the dialer's packets until the acceptor responds
/// with anything but a Retry. This stalls the handshake, which is then counted in `started`.
/// Retransmissions pass until then, because a busy machine drops datagrams even on loopback.
async fn spawn_stalling_proxy(target: SocketAddr, started: Arc<AtomicUsize>) -> SocketAddr {
    let local = SocketAddr::from(([127, 0, 0, 1], 0));
    let near = tokio::net::UdpSocket::bind(local).await.unwrap();
    let far = tokio::net::UdpSocket::bind(local).await.unwrap();
    let addr = near.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut packet, mut response) = (vec![0; 2_048], vec![0; 2_048]);
        let (mut dialer, mut is_stalled) = (None, false);
        loop {
            tokio::select! {
                Ok((bytes, from)) = near.recv_from(&mut packet) => {
                    dialer = Some(from);
                    if !is_stalled {
                        let _ = far.send_to(&packet[..bytes], target).await;
                    }
                }
                Ok((bytes, _)) = far.recv_from(&mut response) => {
                    // A long header of type 3 is a retry.
                    let is_retry = response[0] & 0xf0 == 0xf0;
                    if !is_retry && !std::mem::replace(&mut is_stalled, true) {
                        started.fetch_add(1, Ordering::Relaxed);
                    }
                    if let Some(dialer) = dialer {
                        let _ = near.send_to(&response[..bytes], dialer).await;
                    }
                }
            }
        }
    });
    addr
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_new_ones() {
    // Keep the stalled handshakes from timing out.
    let config = LinkConfig {
        handshake_timeout_ms: 600_000,
        idle_timeout_ms: 600_000,
        ..LinkConfig::default()
    };
    let target = acceptor_with(config).await;
    let started = Arc::new(AtomicUsize::new(0));
    let count = HANDSHAKES_MAX + 20;
    let mut stalled_dials = Vec::new();
    for n in 0..count {
        let proxy_addr = spawn_stalling_proxy(target.local_addr(), started.clone()).await;
        let (endpoint, key) = (raw::endpoint([n as u8 + 10; 32]).await, target.local_key());
        stalled_dials.push(tokio::spawn(async move {
            // The dialer considers the handshake complete, but its last packet never arrives.
            if let Some(raw) = RawPeer::dial_from(&endpoint, key, proxy_addr).await {
                raw.closed().await;
            }
        }));
    }
    with_timeout(async {
        while started.load(Ordering::Relaxed) < count {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let (raw, _accepted) = connect_raw(&target).await;
    assert!(!raw.is_closed());
    for task in stalled_dials {
        task.abort();
    }
    target.close().await;
}
