//! Before a peer is admitted, and what it may do at once when it is.

use super::*;
use crate::engine::peer::CallError;
use crate::engine::peer::auth::proof::AdmissionKind;
use crate::engine::peer::contacts::Trouble;
use crate::engine::peer::limits::OBSERVER_STREAMS_MAX;
use crate::engine::peer::link::handshake::{HELLO_BYTES_MAX, answer_to_bytes};
use crate::engine::transport::TransportError;
use crate::engine::transport::tests::hostile::raw::framed;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_proves_nothing_hears_wrong_secret_and_is_gone() {
    let victim = Victim::new().await;
    let other = Secret::try_from("another secret than theirs").unwrap();
    let other = AdmissionKeys::of_secret(&other, NETWORK);
    let mut strangers = Vec::new();
    for (name, seed) in [
        (None, [7; 32]),
        (Some("b"), [8; 32]),
        // As if a voter's TLS key had been stolen, and the secret had not.
        (Some("b"), voter_seed("b")),
        (None, voter_seed("c")),
    ] {
        let raw = victim.dial(seed).await;
        let hello = Hello::new(&other, &victim.binding(&raw), about(name)).unwrap();
        let heard = welcome(&raw, &hello.to_bytes()).await;
        assert_eq!(heard.unwrap_err(), Refusal::WrongSecret);
        strangers.push(raw);
    }
    // The proof of an observer does not prove a voter, whatever key it is sent with.
    for seed in [[9; 32], voter_seed("b")] {
        let raw = victim.dial(seed).await;
        let mut hello = victim.hello(&raw).to_bytes();
        hello[0] = AdmissionKind::Voter.as_u8();
        let heard = welcome(&raw, &hello).await;
        assert_eq!(heard.unwrap_err(), Refusal::WrongSecret);
        strangers.push(raw);
    }
    for raw in &strangers {
        is_closed(raw).await;
    }
    let figures = victim.links.config.counts.metrics();
    assert_eq!(figures.refused_secret, strangers.len() as u64);
    assert_eq!((figures.voter_links, figures.observer_links), (0, 0));
    victim.survived().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proof_is_good_on_its_own_connection_only() {
    let victim = Victim::new().await;
    let first = victim.observer([7; 32]).await;
    let hello = victim.hello(&first).to_bytes();
    // Replayed on another connection, by another and by the same node.
    for seed in [[8; 32], [7; 32]] {
        let raw = victim.dial(seed).await;
        let heard = welcome(&raw, &hello).await;
        assert_eq!(heard.unwrap_err(), Refusal::WrongSecret);
    }
    // The acceptor's own proof, sent back to it.
    let raw = victim.dial([9; 32]).await;
    let binding = victim.binding(&raw);
    let theirs = Welcome::new(
        &observer_keys(),
        AdmissionKind::Observer,
        &binding,
        about(Some("a")),
    );
    let mut hello = victim.hello(&raw);
    hello.proof = theirs.unwrap().proof;
    let heard = welcome(&raw, &hello.to_bytes()).await;
    assert_eq!(heard.unwrap_err(), Refusal::WrongSecret);
    drop((first, raw));
    victim.survived().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_secret_without_the_key_of_a_voter_makes_no_voter() {
    let victim = Victim::new().await;
    // No voter's key, and that of another voter.
    for seed in [[7; 32], voter_seed("c")] {
        let raw = victim.dial(seed).await;
        let hello = Hello::new(&voter_keys(), &victim.binding(&raw), about(Some("b"))).unwrap();
        let heard = welcome(&raw, &hello.to_bytes()).await;
        assert_eq!(heard.unwrap_err(), Refusal::NotAVoter);
    }
    assert!(victim.links.peers().is_empty());
    victim.survived().await;
}

/// A node with a voter's TLS key that does not know the secret sends back what it got.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acceptor_that_echoes_the_proof_is_not_believed() {
    let false_b = bind(voter_seed("b")).await;
    let victim = Victim::knowing(&[("b", false_b.local_addr())]).await;
    let connection = within("a dial", false_b.accept()).await.unwrap();
    let mut first = within("a hello", connection.incoming()).await.unwrap();
    let (hello, _) = first.read(HELLO_BYTES_MAX, None).await.unwrap();
    let binding = Binding {
        exported: connection.binding().unwrap(),
        dialer: victim.key().0,
        acceptor: false_b.local_key().0,
    };
    let (own, _) = Hello::admit(&hello, &voter_keys(), &binding).unwrap();
    let mut welcome = Welcome::new(
        &voter_keys(),
        AdmissionKind::Voter,
        &binding,
        about(Some("b")),
    )
    .unwrap();
    welcome.proof = own.proof;
    first.reply(answer_to_bytes(&Ok(welcome))).await.unwrap();
    let closed = within("the end", connection.closed()).await;
    assert!(closed.by_peer, "{closed}");
    until("a word on b", || {
        victim.links.trouble_with("b") == Some(Trouble::Refused(Refusal::WrongSecret))
    })
    .await;
    assert!(victim.links.peers().is_empty());
    false_b.close().await;
    victim.links.close("done").await;
}

/// Who holds a voter's key may keep its dialers waiting, but not for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acceptor_that_falls_silent_is_given_up() {
    let silent = bind(voter_seed("b")).await;
    let victim = Victim::knowing(&[("b", silent.local_addr())]).await;
    for _ in 0..2 {
        let connection = within("a dial", silent.accept()).await.unwrap();
        let hello = within("a hello", connection.incoming()).await;
        let closed = within("the end", connection.closed()).await;
        assert!(closed.by_peer, "{closed}");
        drop(hello);
    }
    assert!(victim.links.peers().is_empty());
    silent.close().await;
    victim.links.close("done").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_no_hello_is_refused() {
    let victim = Victim::new().await;
    let mut gone = Vec::new();
    // Frames that are whole, and nothing that was ever agreed; a request before the hello.
    let noise: Vec<u8> = (0..HELLO_BYTES_MAX).map(|n| (n * 7) as u8).collect();
    let request = on_the_wire(b"x", kind::REQUEST);
    for frame in [
        &[][..],
        b"GET / HTTP/1.1\r\n\r\n",
        &[1; 33],
        &noise,
        &request,
    ] {
        let raw = victim.dial([7; 32]).await;
        let heard = welcome(&raw, frame).await;
        assert_eq!(heard.unwrap_err(), Refusal::WrongSecret);
        gone.push(raw);
    }
    // Streams that are no frames: cut, too long by a byte, by far, with bytes behind, or empty.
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
        let answer = within("a reset", raw.exchange(stream)).await;
        assert!(answer.is_err(), "{answer:?}");
        gone.push(raw);
    }
    for raw in &gone {
        is_closed(raw).await;
    }
    victim.survived().await;
}

/// A second hello is a frame like any other then: of no known kind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_that_make_no_sense_are_reset_and_the_link_lives_on() {
    let victim = Victim::new().await;
    let raw = victim.observer([7; 32]).await;
    let mut frames = vec![
        victim.hello(&raw).to_bytes(),
        vec![],
        vec![9],
        vec![kind::PING],
    ];
    frames.push(on_the_wire(b"x", 200));
    for frame in &frames {
        assert!(
            within("a reset", raw.request(frame)).await.is_err(),
            "{frame:?}"
        );
    }
    let long = u32::try_from(crate::codec::FRAME_BYTES_MAX + 10).unwrap();
    for stream in [&[9, 0, 0, 0, 7][..], &long.to_le_bytes(), &[0xff; 9], &[]] {
        let answer = within("a reset", raw.exchange(stream)).await;
        assert!(answer.is_err(), "{answer:?}");
    }
    // Longer than a frame may be, and no end of the stream: refused by its length alone.
    let mut stream = raw.send(&long.to_le_bytes()).await.unwrap();
    within("a reset", stream.refused()).await;
    // What voters ask each other is answered to no observer but by a no.
    for question in [&[][..], b"x", &[1, 0]] {
        let answer = raw
            .request(&on_the_wire(question, kind::QUESTION))
            .await
            .unwrap();
        assert_eq!(answer[..3], [1, 2, 0], "{question:?}");
    }
    assert!(!raw.is_closed());
    assert!(ask(&raw, b"x").await.unwrap().ends_with(b" x"));
    drop((raw, stream));
    victim.survived().await;
}

/// At every point at which a peer can stop talking, and with streams that never end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_falls_silent_before_it_is_admitted_is_gone_after_a_while() {
    let victim = Victim::new().await;
    let silent = victim.dial([1; 32]).await;
    let begun = victim.dial([2; 32]).await;
    let _stream = begun.send(&[40, 0, 0, 0, 1]).await.unwrap();
    // A byte at a time, and never to the end.
    let slow = victim.dial([4; 32]).await;
    let hello = framed(&victim.hello(&slow).to_bytes());
    let mut stream = slow.send(&[]).await.unwrap();
    let dripping = async {
        for byte in &hello[..hello.len() - 1] {
            if stream.more(&[*byte]).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let ends = async {
        for raw in [&silent, &begun, &slow] {
            is_closed(raw).await;
        }
    };
    until("all have come", || victim.unadmitted()[0] == 3).await;
    tokio::join!(dripping, ends);
    // One that vanishes without a word frees its place too.
    let vanishing = victim.dial([5; 32]).await;
    until("it is noticed", || victim.unadmitted()[0] == 1).await;
    vanishing.close();
    victim.is_alone().await;
    victim.survived().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_keeps_its_small_allowance_until_it_is_admitted() {
    let victim = Victim::new().await;
    let raw = victim.dial([1; 32]).await;
    let never = Duration::from_millis(200);
    let _one = raw.send(&[1]).await.unwrap();
    let _two = raw.send(&[1]).await.unwrap();
    assert!(tokio::time::timeout(never, raw.send(&[1])).await.is_err());
    let admitted = victim.observer([2; 32]).await;
    let mut streams = Vec::new();
    // New credit is told in steps of an eighth.
    for _ in 0..OBSERVER_STREAMS_MAX * 7 / 8 {
        let opened = within("a stream", admitted.send(&[1])).await;
        streams.push(opened.unwrap());
    }
    while let Ok(opened) = tokio::time::timeout(never, admitted.send(&[1])).await {
        streams.push(opened.unwrap());
        assert!(streams.len() <= OBSERVER_STREAMS_MAX as usize);
    }
    drop((raw, admitted, streams));
    victim.survived().await;
}

/// An observer has little to say: it is only pinged, and a long answer of it is not read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_answer_of_an_observer_is_refused() {
    let victim = Victim::new().await;
    let liar = bind([7; 32]).await;
    let connection = liar.dial(victim.key(), victim.addr()).await.unwrap();
    let binding = Binding {
        exported: connection.binding().unwrap(),
        dialer: liar.local_key().0,
        acceptor: victim.key().0,
    };
    let hello = Hello::new(&observer_keys(), &binding, about(None)).unwrap();
    connection
        .request(hello.to_bytes(), HELLO_BYTES_MAX)
        .await
        .unwrap();
    let peer = victim.links.peers()[0].id;
    let refused = victim.links.call(peer, vec![1]).await;
    assert_eq!(refused, Err(CallError::NoLink(peer)));
    let link = victim.links.link(peer).unwrap();
    let asked = link.ask(kind::PING, vec![1]);
    let answering = async {
        let mut incoming = connection.incoming().await.unwrap();
        incoming.read(4_096, None).await.unwrap();
        incoming.reply(vec![0; 5_000]).await
    };
    let (answer, _) = within("an answer", async { tokio::join!(asked, answering) }).await;
    let too_large = |error: &TransportError| matches!(error, TransportError::FrameTooLarge { .. });
    assert!(
        matches!(&answer, Err(error) if too_large(error)),
        "{answer:?}"
    );
    liar.close().await;
    victim.survived().await;
}
