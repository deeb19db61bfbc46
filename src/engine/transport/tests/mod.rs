//! Conformance tests for both transports, and tests specific to QUIC.

mod gateway;
pub(crate) mod hostile;
mod stream;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use iroh::endpoint::presets;
use iroh::{Endpoint, EndpointAddr, PublicKey, RelayMode, TransportAddr};

use super::sim::SimNet;
use super::*;

const FRAME_MAX: usize = 1 << 20;

fn seed(n: u8) -> [u8; 32] {
    [n; 32]
}

fn loopback() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

pub(super) async fn quic(n: u8) -> Arc<dyn Transport> {
    let bound = IrohTransport::bind(seed(n), loopback(), LinkConfig::default()).await;
    Arc::new(bound.unwrap())
}

/// Runs `test` on each transport, with a dialer (seed 1) and an acceptor (seed 2).
pub(super) async fn for_each_transport<F, R>(test: F)
where
    F: Fn(Arc<dyn Transport>, Arc<dyn Transport>) -> R,
    R: Future<Output = ()>,
{
    let net = SimNet::new(1);
    let a: Arc<dyn Transport> = Arc::new(net.bind(seed(1), loopback()).unwrap());
    let b: Arc<dyn Transport> = Arc::new(net.bind(seed(2), loopback()).unwrap());
    test(a, b).await;
    let (a, b) = (quic(1).await, quic(2).await);
    test(Arc::clone(&a), Arc::clone(&b)).await;
    a.close().await;
    b.close().await;
}

pub(super) type Pair = (Arc<dyn Connection>, Arc<dyn Connection>);

pub(super) async fn connect(a: &dyn Transport, b: &dyn Transport) -> Pair {
    let (dialed, accepted) = tokio::join!(a.dial(b.local_key(), b.local_addr()), b.accept());
    let pair = (dialed.unwrap(), accepted.unwrap());
    for connection in [&pair.0, &pair.1] {
        connection.set_allowance(Allowance {
            streams_max: 256,
            receive_window_bytes: 8 << 20,
        });
    }
    pair
}

/// Replies to every request with its frame reversed, until the connection closes.
fn serve(connection: Arc<dyn Connection>) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move {
        while let Ok(mut incoming) = connection.incoming().await {
            tokio::spawn(async move {
                if let Ok((mut frame, _)) = incoming.read(FRAME_MAX, None).await {
                    frame.reverse();
                    let _ = incoming.reply(frame).await;
                }
            });
        }
    })
}

#[tokio::test]
async fn requests_and_replies_pass_both_ways() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        assert_eq!(dialed.remote_key(), b.local_key());
        assert_eq!(accepted.remote_key(), a.local_key());
        assert_eq!(accepted.remote_addr(), Some(a.local_addr()));
        assert_eq!(dialed.remote_addr(), Some(b.local_addr()));
        serve(Arc::clone(&accepted));
        serve(Arc::clone(&dialed));
        let reply = dialed.request(b"abc".to_vec(), FRAME_MAX).await;
        assert_eq!(reply.unwrap(), b"cba");
        let reply = accepted.request(Vec::new(), FRAME_MAX).await;
        assert_eq!(reply.unwrap(), b"");
        let large: Vec<u8> = (0..FRAME_MAX).map(|i| i as u8).collect();
        let mut reply = dialed.request(large.clone(), FRAME_MAX).await.unwrap();
        reply.reverse();
        assert!(reply == large);
    })
    .await;
}

#[tokio::test]
async fn local_key_is_derived_from_seed() {
    for_each_transport(|a, _b| async move { assert_eq!(a.local_key(), public_key(&seed(1))) })
        .await;
}

#[tokio::test]
async fn wrong_key_fails_handshake() {
    for_each_transport(|a, b| async move {
        let accepting = Arc::clone(&b);
        let accepting = tokio::spawn(async move { accepting.accept().await.is_some() });
        let dialed = a.dial(public_key(&seed(3)), b.local_addr()).await;
        let err = dialed.err().unwrap();
        assert!(matches!(err, TransportError::Handshake { .. }), "{err}");
        // The acceptor sees only the next, valid dial.
        assert!(!accepting.is_finished());
        let dialed = a.dial(b.local_key(), b.local_addr()).await;
        assert!(dialed.is_ok());
        assert!(accepting.await.unwrap());
    })
    .await;
}

#[tokio::test]
async fn oversized_request_is_rejected_by_responder() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let responder = async {
            let mut incoming = accepted.incoming().await.unwrap();
            incoming.read(99, None).await.err().unwrap()
        };
        let (reply, error) = tokio::join!(dialed.request(vec![7; 100], 0), responder);
        assert_eq!(
            error,
            TransportError::FrameTooLarge {
                bytes: 100,
                bytes_max: 99
            }
        );
        assert_eq!(reply.unwrap_err(), TransportError::Reset);
        serve(accepted);
        assert!(dialed.request(b"on".to_vec(), 2).await.is_ok());
    })
    .await;
}

#[tokio::test]
async fn oversized_reply_is_rejected_by_requester() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        serve(accepted);
        let error = dialed.request(vec![7; 100], 99).await.unwrap_err();
        assert_eq!(
            error,
            TransportError::FrameTooLarge {
                bytes: 100,
                bytes_max: 99
            }
        );
        assert!(dialed.request(b"on".to_vec(), 2).await.is_ok());
    })
    .await;
}

#[tokio::test]
async fn request_dropped_by_responder_fails_immediately() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let responder = async { drop(accepted.incoming().await.unwrap()) };
        let (reply, ()) = tokio::join!(dialed.request(b"x".to_vec(), 1), responder);
        assert_eq!(reply.unwrap_err(), TransportError::Reset);
        let responder = async {
            let mut incoming = accepted.incoming().await.unwrap();
            incoming.read(1, None).await.unwrap();
        };
        let (reply, ()) = tokio::join!(dialed.request(b"x".to_vec(), 1), responder);
        assert_eq!(reply.unwrap_err(), TransportError::Reset);
    })
    .await;
}

#[tokio::test]
async fn canceled_request_leaves_connection_usable() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let short_timeout = Duration::from_millis(20);
        for _ in 0..300 {
            // More requests than `streams_max`, to show that canceled streams are released.
            let request = dialed.request(vec![1; 10], 10);
            let _ = tokio::time::timeout(Duration::ZERO, request).await;
        }
        let request = dialed.request(vec![1; 10], 10);
        assert!(tokio::time::timeout(short_timeout, request).await.is_err());
        serve(accepted);
        assert!(dialed.request(b"on".to_vec(), 2).await.is_ok());
    })
    .await;
}

#[tokio::test]
async fn incoming_is_cancel_safe() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let requests = join_all((0..50).map(|n| dialed.request(vec![n], 1)));
        let responder = async {
            let mut reply_count = 0;
            while reply_count < 50 {
                // Dropped as soon as it would wait.
                let Some(incoming) = accepted.incoming().now_or_never() else {
                    tokio::task::yield_now().await;
                    continue;
                };
                let mut incoming = incoming.unwrap();
                let (frame, _) = incoming.read(1, None).await.unwrap();
                incoming.reply(frame).await.unwrap();
                reply_count += 1;
            }
        };
        let exchange = async { tokio::join!(requests, responder) };
        let result = tokio::time::timeout(Duration::from_secs(60), exchange).await;
        let (replies, ()) = result.expect("no request is lost");
        assert!(replies.iter().all(Result::is_ok));
    })
    .await;
}

#[tokio::test]
async fn close_reason_reaches_peer_and_all_waiters() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let request_task = Arc::clone(&accepted);
        let request_task = tokio::spawn(async move { request_task.request(vec![1], 1).await });
        let incoming = Arc::clone(&accepted);
        let incoming = tokio::spawn(async move { incoming.incoming().await.err() });
        let pending_request = dialed.incoming().await.unwrap();
        dialed.close(7, "other network");
        let by_peer = Closed {
            code: Some(7),
            reason: "other network".into(),
            by_peer: true,
        };
        assert_eq!(accepted.closed().await, by_peer);
        let by_peer = TransportError::Closed(by_peer);
        assert_eq!(request_task.await.unwrap().unwrap_err(), by_peer);
        assert_eq!(incoming.await.unwrap().unwrap(), by_peer);
        let local = Closed::locally(7, "other network");
        assert_eq!(dialed.closed().await, local);
        let local = TransportError::Closed(local);
        assert_eq!(dialed.request(vec![], 0).await.unwrap_err(), local);
        assert_eq!(dialed.incoming().await.err().unwrap(), local);
        drop(pending_request);
    })
    .await;
}

#[tokio::test]
async fn late_close_keeps_the_reason_of_the_peer() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        dialed.close(7, "old copy");
        let first = accepted.closed().await;
        accepted.close(1, "not admitted");
        assert_eq!(accepted.closed().await, first);
    })
    .await;
}

#[tokio::test]
async fn dropped_connection_is_closed() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        drop(dialed);
        let closed = accepted.closed().await;
        assert_eq!((closed.code, closed.by_peer), (Some(0), true));
    })
    .await;
}

#[tokio::test]
async fn concurrent_requests_all_get_replies() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        serve(accepted);
        let requests = (0..64u8).map(|n| dialed.request(vec![n, 200], 2));
        for (n, reply) in join_all(requests).await.into_iter().enumerate() {
            assert_eq!(reply.unwrap(), [200, n as u8]);
        }
    })
    .await;
}

#[tokio::test]
async fn channel_binding_is_shared_and_unique() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        let (second, _accepted) = connect(&*a, &*b).await;
        let binding = dialed.channel_binding().unwrap();
        assert_eq!(binding, accepted.channel_binding().unwrap());
        assert_ne!(binding, second.channel_binding().unwrap());
    })
    .await;
}

#[tokio::test]
async fn bind_error_names_address_and_close_frees_it() {
    for_each_transport(|a, b| async move {
        let (dialed, accepted) = connect(&*a, &*b).await;
        b.close().await;
        assert!(b.accept().await.is_none());
        let closed = dialed.closed().await;
        assert_eq!((closed.code, closed.by_peer), (Some(0), true));
        assert!(!accepted.closed().await.by_peer);
        assert!(b.dial(a.local_key(), a.local_addr()).await.is_err());
        b.close().await;
    })
    .await;

    let (a, b) = (quic(1).await, quic(3).await);
    let addr = a.local_addr();
    // Handles that are still held do not keep the socket open.
    let (dialed, accepted) = connect(&*b, &*a).await;
    let server_task = serve(Arc::clone(&accepted));
    let request_task = tokio::spawn(async move { accepted.request(vec![], 0).await });
    let result = IrohTransport::bind(seed(2), addr, LinkConfig::default()).await;
    let err = result.err().unwrap();
    assert!(matches!(err, TransportError::Bind { addr: reported, .. } if reported == addr));
    assert!(err.to_string().contains(&addr.to_string()), "{err}");
    a.close().await;
    drop(std::net::UdpSocket::bind(addr).unwrap());
    let rebound = IrohTransport::bind(seed(2), addr, LinkConfig::default()).await;
    rebound.unwrap().close().await;
    assert!(request_task.await.unwrap().is_err());
    assert!(dialed.closed().await.by_peer);
    server_task.await.unwrap();
    b.close().await;
}

#[tokio::test]
async fn close_aborts_accept_and_dial_without_waiting_for_peers() {
    // Timeouts so long that waiting for either would fail the test.
    let config = LinkConfig {
        idle_timeout_ms: 3_600_000,
        handshake_timeout_ms: 3_600_000,
        ..LinkConfig::default()
    };
    let bind = async |n| {
        let bound = IrohTransport::bind(seed(n), loopback(), config).await;
        Arc::new(bound.unwrap()) as Arc<dyn Transport>
    };
    let (a, b) = (bind(1).await, bind(2).await);
    let _pair = connect(&*a, &*b).await;
    // One peer disappears without closing.
    let crashed = bind(3).await;
    let _dead_pair = connect(&*crashed, &*b).await;
    drop(crashed);
    let accepting = Arc::clone(&b);
    let accepting = tokio::spawn(async move { accepting.accept().await.is_none() });
    // One handshake stalls. Its first packet shows that it is in progress.
    let black_hole = tokio::net::UdpSocket::bind(loopback()).await.unwrap();
    let (dialing, to) = (Arc::clone(&b), black_hole.local_addr().unwrap());
    let dialing = tokio::spawn(async move { dialing.dial(public_key(&seed(9)), to).await.err() });
    black_hole.recv_from(&mut [0; 2_048]).await.unwrap();
    let shutdown = async {
        b.close().await;
        assert!(accepting.await.unwrap());
        let error = dialing.await.unwrap().unwrap();
        assert_ne!(error, TransportError::TimedOut);
    };
    let result = tokio::time::timeout(Duration::from_secs(60), shutdown).await;
    result.expect("close must not wait for peers");
    a.close().await;
}

#[tokio::test]
async fn dial_without_response_times_out() {
    let a = quic(1).await;
    let black_hole = std::net::UdpSocket::bind(loopback()).unwrap();
    let err = a
        .dial(public_key(&seed(2)), black_hole.local_addr().unwrap())
        .await;
    assert_eq!(err.err(), Some(TransportError::TimedOut));
    a.close().await;
}

#[tokio::test]
async fn only_requested_address_is_bound() {
    let a = IrohTransport::bind(seed(1), loopback(), LinkConfig::default()).await;
    let a = a.unwrap();
    assert_eq!(a.bound_addrs(), [a.local_addr()]);
    assert!(a.local_addr().ip().is_loopback());
    a.close().await;
}

#[tokio::test]
async fn rebind_is_due_after_accept_limit_and_keeps_address() {
    let config = LinkConfig {
        accepted_max: 2,
        ..LinkConfig::default()
    };
    let bound = IrohTransport::bind(seed(1), loopback(), config).await;
    let (a, b) = (bound.unwrap(), quic(2).await);
    let mut pairs = Vec::new();
    for due in [
        RebindDue::No,
        RebindDue::WhenIdle,
        RebindDue::WhenIdle,
        RebindDue::Now,
    ] {
        pairs.push(connect(&*b, &a).await);
        assert_eq!(a.rebind_due(), due);
    }
    let accepting = async { a.accept().await.unwrap() };
    // An `accept` that is pending during the rebind receives the next connection.
    let (accepted, ()) = tokio::join!(accepting, async {
        a.rebind().await;
        for (dialed, accepted) in &pairs {
            assert!(dialed.closed().await.by_peer);
            assert!(!accepted.closed().await.by_peer);
        }
        b.dial(a.local_key(), a.local_addr()).await.unwrap();
    });
    assert_eq!(accepted.remote_key(), b.local_key());
    assert_eq!(
        (a.rebind_due(), a.bound_addrs()),
        (RebindDue::No, vec![a.local_addr()])
    );
    let (dialed, _) = connect(&a, &*b).await;
    assert_eq!(dialed.remote_key(), b.local_key());
    a.close().await;
    b.close().await;
}

#[tokio::test]
async fn rebind_requested_during_a_rebind_leaves_the_node_reachable() {
    let (a, b) = (quic(1).await, quic(2).await);
    let (_dialed, accepted) = connect(&*b, &*a).await;
    tokio::join!(a.rebind(), async {
        // The old endpoint is closing, and the new one is not bound yet.
        accepted.closed().await;
        a.rebind().await;
    });
    let dialed = b.dial(a.local_key(), a.local_addr()).await;
    assert_eq!(dialed.unwrap().remote_key(), a.local_key());
    a.close().await;
    b.close().await;
}

/// Connects a peer that speaks QUIC but not the framing protocol.
async fn connect_raw(to: &dyn Transport) -> (Endpoint, iroh::endpoint::Connection) {
    let endpoint = Endpoint::builder(presets::Minimal)
        .relay_mode(RelayMode::Disabled)
        .clear_ip_transports()
        .bind_addr(loopback())
        .unwrap()
        .bind()
        .await
        .unwrap();
    let id = PublicKey::from_bytes(&to.local_key().0).unwrap();
    let addr = EndpointAddr::from_parts(id, [TransportAddr::Ip(to.local_addr())]);
    let connection = endpoint.connect(addr, b"raft-once/1").await.unwrap();
    (endpoint, connection)
}

#[tokio::test]
async fn large_reply_ends_when_its_request_is_canceled() {
    const REPLY_BYTES: usize = 500_000;

    let b = quic(2).await;
    let ((endpoint, raw), accepted) = tokio::join!(connect_raw(&*b), b.accept());
    let accepted = accepted.unwrap();
    let exchange = async || {
        let (mut send, recv) = raw.open_bi().await.unwrap();
        send.write_all(&[1, 0, 0, 0, 7]).await.unwrap();
        send.finish().unwrap();

        let mut incoming = accepted.incoming().await.unwrap();
        incoming.read(FRAME_MAX, None).await.unwrap();
        incoming.reply(vec![7; REPLY_BYTES]).await.unwrap();
        recv
    };

    // Streams share the connection evenly, so the first reply would end before the second.
    drop(exchange().await);
    let whole = exchange().await.read_to_end(FRAME_MAX).await.unwrap();
    assert!(whole.ends_with(&[7; REPLY_BYTES]));

    let received = raw.stats().udp_rx.bytes as usize;
    assert!(received < REPLY_BYTES * 3 / 2, "{received} bytes");

    endpoint.close().await;
    b.close().await;
}

#[tokio::test]
async fn stream_is_mid_frame_only_while_the_rest_of_a_frame_is_missing() {
    let b = quic(2).await;
    let ((endpoint, raw), accepted) = tokio::join!(connect_raw(&*b), b.accept());
    let mut stream = accepted.unwrap().open().await.unwrap();
    stream.sender.send(vec![1]).await.unwrap();
    let (mut send, _recv) = raw.accept_bi().await.unwrap();
    assert!(!stream.receiver.is_mid_frame());

    // These bytes share a packet: a whole frame, and half of the next.
    let first = [1, 0, 0, 0, 7, 2, 0, 0, 0, 8];
    send.write_all(&first).await.unwrap();
    stream.receiver.recv(FRAME_MAX, None).await.unwrap();
    assert!(
        stream
            .receiver
            .recv(FRAME_MAX, None)
            .now_or_never()
            .is_none()
    );
    assert!(stream.receiver.is_mid_frame());

    send.write_all(&[9]).await.unwrap();
    let received = stream.receiver.recv(FRAME_MAX, None).await.unwrap();
    assert_eq!(received.unwrap().0, [8, 9]);
    assert!(!stream.receiver.is_mid_frame());

    endpoint.close().await;
    b.close().await;
}

#[tokio::test]
async fn trailing_bytes_and_truncated_frames_are_rejected() {
    let b = quic(2).await;
    let ((endpoint, raw), accepted) = tokio::join!(connect_raw(&*b), b.accept());
    let accepted = accepted.unwrap();
    let (trailing, short) = ([1, 0, 0, 0, 7, 7], [9, 0, 0, 0, 7]);
    for stream in [&trailing[..], &short[..]] {
        let (mut send, mut recv) = raw.open_bi().await.unwrap();
        send.write_all(stream).await.unwrap();
        send.finish().unwrap();
        let mut incoming = accepted.incoming().await.unwrap();
        let err = match incoming.read(FRAME_MAX, None).await {
            Ok((frame, _)) => incoming.reply(frame).await.unwrap_err(),
            Err(err) => {
                drop(incoming);
                err
            }
        };
        assert!(matches!(err, TransportError::Malformed(_)), "{err}");
        assert!(recv.read_to_end(9).await.is_err());
    }
    let (mut send, _recv) = raw.open_bi().await.unwrap();
    send.write_all(&[9, 0, 0, 0, 7]).await.unwrap();
    let mut incoming = accepted.incoming().await.unwrap();
    send.reset(1u32.into()).unwrap();
    let err = incoming.read(FRAME_MAX, None).await.err();
    assert_eq!(err, Some(TransportError::Reset));
    endpoint.close().await;
    b.close().await;
}

#[tokio::test]
async fn unidirectional_streams_and_datagrams_are_refused() {
    let b = quic(2).await;
    let ((endpoint, raw), _accepted) = tokio::join!(connect_raw(&*b), b.accept());
    assert!(raw.max_datagram_size().is_none());
    let short_timeout = Duration::from_millis(50);
    assert!(
        tokio::time::timeout(short_timeout, raw.open_uni())
            .await
            .is_err()
    );
    endpoint.close().await;
    b.close().await;
}
