//! More than a node can take: what is too much is refused, and the others are served all the same.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::engine::peer::auth::scope::TicketScope;
use crate::engine::peer::limits::{
    OBSERVER_SHARE_BYTES, OBSERVER_STREAMS_MAX, OBSERVERS_BYTES_MAX,
};
use crate::engine::peer::link::registry::UNADMITTED_MAX;
use crate::engine::peer::tests;
use crate::engine::transport::sim::SimNet;
use crate::engine::transport::tests::hostile::raw::{self, RawStream};

/// Held by each of these tests: together they are more than a small machine can take.
static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Dials from several endpoints for as long as it may, holds what it gets, and says nothing.
struct Flood {
    stop: CancellationToken,
    /// How many strangers have come.
    came: Arc<AtomicUsize>,
    endpoints: Vec<JoinHandle<Option<()>>>,
}

impl Flood {
    fn new(victim: &Victim, endpoints: u8) -> Self {
        let (stop, came) = (CancellationToken::new(), Arc::<AtomicUsize>::default());
        let flooding = |n: u8| {
            let (key, addr, stop, came) = (victim.key(), victim.addr(), stop.clone(), came.clone());
            let flooding = async move {
                let endpoint = raw::endpoint([n + 100; 32]).await;
                let mut held = Vec::new();
                loop {
                    let dials = (0..10).map(|_| Raw::dial_from(&endpoint, key, addr));
                    held.extend(join_all(dials).await.into_iter().flatten());
                    came.fetch_add(10, Ordering::Relaxed);
                    held.retain(|raw| !raw.is_closed());
                }
            };
            tokio::spawn(async move { stop.run_until_cancelled(flooding).await })
        };
        let endpoints = (0..endpoints).map(flooding).collect();
        Self {
            stop,
            came,
            endpoints,
        }
    }

    async fn end(self) {
        self.stop.cancel();
        for flooding in self.endpoints {
            within("the flood ends", flooding).await.unwrap();
        }
    }
}

/// Strangers that say nothing fill all places: one that has something to say gets in at once. And
/// voters link whatever strangers do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_strangers_make_way_for_those_who_prove_something() {
    let _alone = ALONE.lock().await;
    let victim = Victim::new().await;
    let flood = Flood::new(&victim, 3);
    until("all places are taken", || {
        victim.unadmitted() == [UNADMITTED_MAX, 0]
    })
    .await;
    // Admitted at the first attempt: `observer` makes no other.
    let raw = victim.observer([2; 32]).await;
    assert!(!raw.is_closed());
    let b = start(config(voter_seed("b"), "b", 2, &[("a", victim.addr())]).await);
    let me = victim.links.me();
    for _ in 0..3 {
        until("b is linked", || b.linked_voters() == [me]).await;
        let came = flood.came.load(Ordering::Relaxed);
        until("more strangers come", || {
            flood.came.load(Ordering::Relaxed) > came + 50
        })
        .await;
        b.link(me)
            .unwrap()
            .connection
            .close(0, "broken by the test");
        until("it is noticed", || !b.is_linked(me)).await;
    }
    b.close("done").await;
    flood.end().await;
    drop(raw);
    victim.survived().await;
}

/// Streams of an observer that it can surely have: new credit is told in steps of an eighth.
const STREAMS: u32 = OBSERVER_STREAMS_MAX * 7 / 8;

/// As many streams, each of which announces this much and sends nothing of it.
async fn half_sent(raw: &Raw, bytes: u32) -> Vec<RawStream> {
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let opened = within("a stream", raw.send(&bytes.to_le_bytes())).await;
        streams.push(opened.unwrap());
    }
    streams
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_sent_frames_never_cost_more_than_the_budgets() {
    let _alone = ALONE.lock().await;
    let victim = Victim::new().await;
    let shared = victim.links.of_observers.clone();
    let honest = victim.honest().await;
    victim.serves(&honest).await;
    let mut attackers = Vec::new();
    // One alone gets no more than is meant for one.
    for n in 0..6 {
        let raw = victim.observer([n + 1; 32]).await;
        let streams = half_sent(&raw, 16 << 20).await;
        let expected = ((usize::from(n) + 1) * OBSERVER_BYTES_MAX).min(OBSERVERS_BYTES_MAX);
        until("it has what it can get", || shared.used() == expected).await;
        attackers.push((raw, streams));
    }
    assert_eq!(shared.peak(), OBSERVERS_BYTES_MAX);
    // There is nothing left to share, and everybody has a share of his own.
    victim.serves(&honest).await;
    victim.works().await;
    let late = victim.observer([99; 32]).await;
    let small = ask(&late, &vec![1; OBSERVER_SHARE_BYTES / 2]).await;
    assert!(small.is_ok(), "{small:?}");
    let large = ask(&late, &vec![1; 2 * OBSERVER_SHARE_BYTES]).await;
    assert!(large.is_err());
    assert!(!late.is_closed());
    drop(attackers);
    until("all is given back", || shared.used() == 0).await;
    let large = ask(&late, &vec![1; 2 * OBSERVER_SHARE_BYTES]).await;
    assert!(large.is_ok());
    assert_eq!(shared.peak(), OBSERVERS_BYTES_MAX);
    drop(late);
    honest.close("done").await;
    victim.survived().await;
}

/// A frame a byte at a time: it is given up, and what it was charged for is free again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frame_that_takes_too_long_is_given_up() {
    let victim = Victim::new().await;
    let raw = victim.observer([7; 32]).await;
    let budget = victim.links.of_observers.clone();
    let mut stream = raw.send(&[0, 0, 16, 0]).await.unwrap();
    until("it is charged", || budget.used() == 1 << 20).await;
    let mut sent = 0;
    while stream.more(&[0]).await.is_ok() {
        sent += 1;
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(sent < 600, "it goes on for ever");
    }
    until("it is free again", || budget.used() == 0).await;
    drop((raw, stream));
    victim.survived().await;
}

/// Answers that are never read: they are paid for too, and given up after a while.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_that_nobody_reads_are_bounded_and_given_up() {
    let _alone = ALONE.lock().await;
    let victim = Victim::new().await;
    let shared = victim.links.of_observers.clone();
    let raw = victim.observer([1; 32]).await;
    // Its echo is as long.
    let request = raw::framed(&on_the_wire(&vec![1; 8 << 20], kind::REQUEST));
    let mut streams = Vec::new();
    for _ in 0..4 {
        let mut stream = within("it is sent", raw.send(&request)).await.unwrap();
        stream.finish();
        streams.push(stream);
    }
    until("answers wait", || shared.used() > 4 * (8 << 20) - 1).await;
    victim.works().await;
    until("they are given up", || shared.used() == 0).await;
    assert!(shared.peak() <= OBSERVER_BYTES_MAX);
    drop((raw, streams));
    victim.survived().await;
}

/// Long streams are limited as requests are, and end with their link.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_stream_holds_one_frame_and_ends_with_its_link() {
    let victim = Victim::new().await;
    let shared = victim.links.of_observers.clone();
    let raw = victim.observer([1; 32]).await;
    let open = raw::framed(&on_the_wire(&[], kind::STREAM));
    let mut stream = raw.send(&open).await.unwrap();
    let frame = raw::framed(&[&vec![5; 1 << 20][..], &[0; SYNCED_BYTES]].concat());
    // Its echo is never read: so the second frame is not, either.
    let writing = async {
        loop {
            stream.more(&frame).await.unwrap();
        }
    };
    let writing = tokio::time::timeout(Duration::from_secs(1), writing).await;
    assert!(writing.is_err());
    // More than the share of one observer.
    let peak = shared.peak();
    assert!((1 << 20..=frame.len()).contains(&peak), "{peak}");
    drop((raw, stream));
    victim.survived().await;
}

/// Two are welcome at the same moment, and there is one place left for a link.
#[tokio::test(start_paused = true)]
async fn no_more_observers_are_linked_than_there_are_places() {
    let net = SimNet::new(1);
    let disk = disk_in("a", 1, Some(7));
    let place = ("a", tests::addr_of("a"));
    let mut config = tests::voter_config(&net, place, &disk, "a");
    config.limits = config.limits.observer_links_max(3);
    let voter = start(config);
    voter.serve(echo());
    let observers: Vec<_> = (0..5)
        .map(|_| start(tests::observer_config(&net, "a")))
        .collect();
    let linked = |observer: &&Arc<Links>| observer.is_linked(voter.me());
    until("three have got in", || {
        observers.iter().filter(linked).count() == 3
    })
    .await;
    until("the others hear why", || {
        let crowded = |observer: &&Arc<Links>| {
            observer.trouble_with("a") == Some(Refusal::Crowded { links_max: 3 }.into())
        };
        observers.iter().filter(crowded).count() == 2
    })
    .await;
    assert_eq!(voter.peers().len(), 3);
    let mut config = tests::observer_config(&net, "a");
    config.access = tests::ticket_access(TicketScope::admin());
    let operator = start(config);
    until("an operator has got in", || operator.is_linked(voter.me())).await;
    operator.close("done").await;
    let first = observers.iter().find(linked).unwrap();
    first.close("done").await;
    until("there is a place again", || {
        observers.iter().filter(linked).count() == 3
    })
    .await;
}
