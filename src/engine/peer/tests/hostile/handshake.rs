//! Attacks on the handshake, and on a link right after it.

use super::*;
use crate::engine::peer::CallError;
use crate::engine::peer::auth::proof::ProofKind;
use crate::engine::peer::contacts::LinkError;
use crate::engine::peer::limits::OBSERVER_STREAMS_MAX;
use crate::engine::peer::link::handshake::{HELLO_BYTES_MAX, encode_response};
use crate::engine::transport::TransportError;
use crate::engine::transport::tests::hostile::raw::framed;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unauthenticated_peer_gets_wrong_secret_and_is_disconnected() {
    let victim = Victim::new().await;
    let other = Secret::try_from("another secret than theirs").unwrap();
    let other = ProofKeys::from_secret(&other, NETWORK);
    let mut attackers = Vec::new();
    for (name, seed) in [
        (None, [7; 32]),
        (Some("b"), [8; 32]),
        // A stolen voter TLS key without the secret.
        (Some("b"), voter_seed("b")),
        (None, voter_seed("c")),
    ] {
        let raw = victim.dial(seed).await;
        let hello = Hello::new(&other, &victim.binding(&raw), peer_info(name)).unwrap();
        let response = send_hello(&raw, &hello.to_bytes()).await;
        assert_eq!(response.unwrap_err(), Refusal::WrongSecret);
        attackers.push(raw);
    }
    // An observer's proof never authenticates a voter, whichever TLS key accompanies it.
    for seed in [[9; 32], voter_seed("b")] {
        let raw = victim.dial(seed).await;
        let mut hello = victim.hello(&raw).to_bytes();
        hello[0] = ProofKind::Voter.as_u8();
        let response = send_hello(&raw, &hello).await;
        assert_eq!(response.unwrap_err(), Refusal::WrongSecret);
        attackers.push(raw);
    }
    for raw in &attackers {
        assert_closed_by_peer(raw).await;
    }
    let metrics = victim.links.config.metrics.snapshot();
    assert_eq!(metrics.refused_secret, attackers.len() as u64);
    assert_eq!((metrics.voter_links, metrics.observer_links), (0, 0));
    victim.assert_survived().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replayed_or_reflected_proof_is_rejected() {
    let victim = Victim::new().await;
    let first = victim.observer([7; 32]).await;
    let hello = victim.hello(&first).to_bytes();
    // Replayed on another connection, by a different node and by the same one.
    for seed in [[8; 32], [7; 32]] {
        let raw = victim.dial(seed).await;
        let response = send_hello(&raw, &hello).await;
        assert_eq!(response.unwrap_err(), Refusal::WrongSecret);
    }
    // The acceptor's own proof, reflected.
    let raw = victim.dial([9; 32]).await;
    let binding = victim.binding(&raw);
    let theirs = Welcome::new(
        &observer_keys(),
        ProofKind::Observer,
        &binding,
        peer_info(Some("a")),
    );
    let mut hello = victim.hello(&raw);
    hello.proof = theirs.unwrap().proof;
    let response = send_hello(&raw, &hello.to_bytes()).await;
    assert_eq!(response.unwrap_err(), Refusal::WrongSecret);
    drop((first, raw));
    victim.assert_survived().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_without_matching_tls_key_does_not_admit_voter() {
    let victim = Victim::new().await;
    // A key that belongs to no voter, and the key of a different voter.
    for seed in [[7; 32], voter_seed("c")] {
        let raw = victim.dial(seed).await;
        let hello = Hello::new(&voter_keys(), &victim.binding(&raw), peer_info(Some("b"))).unwrap();
        let response = send_hello(&raw, &hello.to_bytes()).await;
        assert_eq!(response.unwrap_err(), Refusal::NotAVoter);
    }
    assert!(victim.links.peers().is_empty());
    victim.assert_survived().await;
}

/// An impostor with a voter's TLS key but no secret echoes the dialer's proof.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acceptor_that_echoes_proof_is_rejected() {
    let impostor = bind(voter_seed("b")).await;
    let victim = Victim::with_voters(&[("b", impostor.local_addr())]).await;
    let connection = within("a dial", impostor.accept()).await.unwrap();
    let mut first = within("a hello", connection.incoming()).await.unwrap();
    let (hello, _) = first.read(HELLO_BYTES_MAX, None).await.unwrap();
    let binding = ChannelBinding {
        exported: connection.channel_binding().unwrap(),
        dialer: victim.key().0,
        acceptor: impostor.local_key().0,
    };
    let (dialer_hello, _) = Hello::authenticate(&hello, &voter_keys(), &binding).unwrap();
    let mut welcome = Welcome::new(
        &voter_keys(),
        ProofKind::Voter,
        &binding,
        peer_info(Some("b")),
    )
    .unwrap();
    welcome.proof = dialer_hello.proof;
    first.reply(encode_response(&Ok(welcome))).await.unwrap();
    let closed = within("the end", connection.closed()).await;
    assert!(closed.by_peer, "{closed}");
    wait_until("an error is recorded for b", || {
        victim.links.link_error("b") == Some(LinkError::Refused(Refusal::WrongSecret))
    })
    .await;
    assert!(victim.links.peers().is_empty());
    impostor.close().await;
    victim.links.close("done").await;
}

/// The holder of a voter's key can stall a dialer only until the handshake timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_acceptor_times_out() {
    let unresponsive = bind(voter_seed("b")).await;
    let victim = Victim::with_voters(&[("b", unresponsive.local_addr())]).await;
    for _ in 0..2 {
        let connection = within("a dial", unresponsive.accept()).await.unwrap();
        let hello = within("a hello", connection.incoming()).await;
        let closed = within("the end", connection.closed()).await;
        assert!(closed.by_peer, "{closed}");
        drop(hello);
    }
    assert!(victim.links.peers().is_empty());
    unresponsive.close().await;
    victim.links.close("done").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_hello_is_refused() {
    let victim = Victim::new().await;
    let mut attackers = Vec::new();
    // Well-framed garbage, and a request sent before the hello.
    let noise: Vec<u8> = (0..HELLO_BYTES_MAX).map(|n| (n * 7) as u8).collect();
    let request = with_trailer(b"x", kind::REQUEST);
    for frame in [
        &[][..],
        b"GET / HTTP/1.1\r\n\r\n",
        &[1; 33],
        &noise,
        &request,
    ] {
        let raw = victim.dial([7; 32]).await;
        let response = send_hello(&raw, frame).await;
        assert_eq!(response.unwrap_err(), Refusal::WrongSecret);
        attackers.push(raw);
    }
    // Invalid framing: truncated, one byte too long, far too long, trailing bytes, and empty.
    let long = u32::try_from(HELLO_BYTES_MAX + 1).unwrap().to_le_bytes();
    for stream in [
        &[9, 0, 0, 0, 7][..],
        &[9, 0],
        &[&long[..], &[0; HELLO_BYTES_MAX + 1]].concat(),
        &[0xff; 40],
        &[1, 0, 0, 0, 7, 7],
        &[],
    ] {
        let raw = victim.dial([7; 32]).await;
        let response = within("a reset", raw.exchange(stream)).await;
        assert!(response.is_err(), "{response:?}");
        attackers.push(raw);
    }
    for raw in &attackers {
        assert_closed_by_peer(raw).await;
    }
    victim.assert_survived().await;
}

/// On an established link, a second hello is just a frame of an unknown kind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_frames_are_reset_and_link_survives() {
    let victim = Victim::new().await;
    let raw = victim.observer([7; 32]).await;
    let mut frames = vec![
        victim.hello(&raw).to_bytes(),
        vec![],
        vec![9],
        vec![kind::PING],
    ];
    frames.push(with_trailer(b"x", 200));
    for frame in &frames {
        assert!(
            within("a reset", raw.request(frame)).await.is_err(),
            "{frame:?}"
        );
    }
    let long = u32::try_from(crate::codec::FRAME_BYTES_MAX + 10).unwrap();
    for stream in [&[9, 0, 0, 0, 7][..], &long.to_le_bytes(), &[0xff; 9], &[]] {
        let response = within("a reset", raw.exchange(stream)).await;
        assert!(response.is_err(), "{response:?}");
    }
    // An oversized frame is refused by its length prefix, without waiting for the stream to end.
    let mut stream = raw.send(&long.to_le_bytes()).await.unwrap();
    within("a reset", stream.wait_for_stop()).await;
    // Bootstrap requests from an observer are always rejected.
    for request in [&[][..], b"x", &[1, 0]] {
        let response = raw
            .request(&with_trailer(request, kind::CONTROL))
            .await
            .unwrap();
        assert_eq!(response[..3], [1, 2, 0], "{request:?}");
    }
    assert!(!raw.is_closed());
    assert!(send_request(&raw, b"x").await.unwrap().ends_with(b" x"));
    drop((raw, stream));
    victim.assert_survived().await;
}

/// Covers each point at which a peer can stall, and streams that never end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_handshake_times_out() {
    let victim = Victim::new().await;
    let idle = victim.dial([1; 32]).await;
    let partial = victim.dial([2; 32]).await;
    let _stream = partial.send(&[40, 0, 0, 0, 1]).await.unwrap();
    // Slowloris: one byte at a time, never completing the hello.
    let slow = victim.dial([4; 32]).await;
    let hello = framed(&victim.hello(&slow).to_bytes());
    let mut stream = slow.send(&[]).await.unwrap();
    let dripping = async {
        for byte in &hello[..hello.len() - 1] {
            if stream.write(&[*byte]).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let all_closed = async {
        for raw in [&idle, &partial, &slow] {
            assert_closed_by_peer(raw).await;
        }
    };
    wait_until("all three handshakes are pending", || {
        victim.pending_handshakes()[0] == 3
    })
    .await;
    tokio::join!(dripping, all_closed);
    // A peer that disconnects without sending anything also frees its permit.
    let vanishing = victim.dial([5; 32]).await;
    wait_until("the handshake is pending", || {
        victim.pending_handshakes()[0] == 1
    })
    .await;
    vanishing.close();
    victim.wait_for_idle().await;
    victim.assert_survived().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_limit_stays_low_until_handshake_ends() {
    let victim = Victim::new().await;
    let raw = victim.dial([1; 32]).await;
    let blocked_timeout = Duration::from_millis(200);
    let _first = raw.send(&[1]).await.unwrap();
    let _second = raw.send(&[1]).await.unwrap();
    assert!(
        tokio::time::timeout(blocked_timeout, raw.send(&[1]))
            .await
            .is_err()
    );
    let admitted = victim.observer([2; 32]).await;
    let mut streams = Vec::new();
    // QUIC grants new stream credit in steps of an eighth.
    for _ in 0..OBSERVER_STREAMS_MAX * 7 / 8 {
        let opened = within("a stream", admitted.send(&[1])).await;
        streams.push(opened.unwrap());
    }
    while let Ok(opened) = tokio::time::timeout(blocked_timeout, admitted.send(&[1])).await {
        streams.push(opened.unwrap());
        assert!(streams.len() <= OBSERVER_STREAMS_MAX as usize);
    }
    drop((raw, admitted, streams));
    victim.assert_survived().await;
}

/// Observers are only ever pinged, so a large response from one is not read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_observer_response_is_refused() {
    let victim = Victim::new().await;
    let attacker = bind([7; 32]).await;
    let connection = attacker.dial(victim.key(), victim.addr()).await.unwrap();
    let binding = ChannelBinding {
        exported: connection.channel_binding().unwrap(),
        dialer: attacker.local_key().0,
        acceptor: victim.key().0,
    };
    let hello = Hello::new(&observer_keys(), &binding, peer_info(None)).unwrap();
    connection
        .request(hello.to_bytes(), HELLO_BYTES_MAX)
        .await
        .unwrap();
    let peer = victim.links.peers()[0].id;
    let refused = victim.links.call(peer, vec![1]).await;
    assert_eq!(refused, Err(CallError::NoLink(peer)));
    let link = victim.links.link(peer).unwrap();
    let request = link.request(kind::PING, vec![1]);
    let responding = async {
        let mut incoming = connection.incoming().await.unwrap();
        incoming.read(4_096, None).await.unwrap();
        incoming.reply(vec![0; 5_000]).await
    };
    let (response, _) = within("a response", async { tokio::join!(request, responding) }).await;
    let too_large = |error: &TransportError| matches!(error, TransportError::FrameTooLarge { .. });
    assert!(
        matches!(&response, Err(error) if too_large(error)),
        "{response:?}"
    );
    attacker.close().await;
    victim.assert_survived().await;
}
