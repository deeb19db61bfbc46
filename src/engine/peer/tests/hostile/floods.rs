//! Resource exhaustion: a node sheds the excess and keeps serving honest peers.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::engine::peer::auth::scope::TicketScope;
use crate::engine::peer::limits::{
    OBSERVER_POOL_BYTES_MAX, OBSERVER_SHARE_BYTES, OBSERVER_STREAMS_MAX,
};
use crate::engine::peer::link::registry::HANDSHAKES_MAX;
use crate::engine::peer::tests;
use crate::engine::transport::sim::SimNet;
use crate::engine::transport::tests::hostile::raw::{self, RawStream};

/// Serializes the heavy tests, which together would overload a small machine.
static SERIAL: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Opens connections continuously from several endpoints and holds them without sending anything.
struct Flood {
    stop: CancellationToken,
    /// The number of connection attempts so far.
    dial_count: Arc<AtomicUsize>,
    endpoints: Vec<JoinHandle<Option<()>>>,
}

impl Flood {
    fn new(victim: &Victim, endpoints: u8) -> Self {
        let (stop, dial_count) = (CancellationToken::new(), Arc::<AtomicUsize>::default());
        let spawn_flood = |n: u8| {
            let (key, addr, stop, dial_count) = (
                victim.key(),
                victim.addr(),
                stop.clone(),
                dial_count.clone(),
            );
            let flooding = async move {
                let endpoint = raw::endpoint([n + 100; 32]).await;
                let mut held = Vec::new();
                loop {
                    let dials = (0..10).map(|_| RawPeer::dial_from(&endpoint, key, addr));
                    held.extend(join_all(dials).await.into_iter().flatten());
                    dial_count.fetch_add(10, Ordering::Relaxed);
                    held.retain(|raw| !raw.is_closed());
                }
            };
            tokio::spawn(async move { stop.run_until_cancelled(flooding).await })
        };
        let endpoints = (0..endpoints).map(spawn_flood).collect();
        Self {
            stop,
            dial_count,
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

/// Idle connections take every handshake permit, yet a peer that authenticates is admitted
/// immediately, and voters link regardless.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_flood_does_not_block_authenticated_peers() {
    let _serial = SERIAL.lock().await;
    let victim = Victim::new().await;
    let flood = Flood::new(&victim, 3);
    wait_until("the flood has dialed once for each permit", || {
        flood.dial_count.load(Ordering::Relaxed) >= HANDSHAKES_MAX
    })
    .await;
    // On a busy machine, its first connections have timed out by now. These holders stand in for
    // them, and are evicted in the same way.
    let pool = &victim.links.handshake_pools[0];
    let mut idle_holders = Vec::new();
    wait_until("all handshake permits are taken", || {
        idle_holders.extend((pool.len()..HANDSHAKES_MAX).map(|_| pool.acquire()));
        victim.pending_handshakes() == [HANDSHAKES_MAX, 0]
    })
    .await;
    // `observer` does not retry, so the first attempt must succeed.
    let raw = victim.observer([2; 32]).await;
    assert!(!raw.is_closed());
    let b = start(config(voter_seed("b"), "b", 2, &[("a", victim.addr())]).await);
    let victim_id = victim.links.local.id();
    for _ in 0..3 {
        wait_until("b is linked", || b.linked_voters() == [victim_id]).await;
        let dials_before = flood.dial_count.load(Ordering::Relaxed);
        wait_until("the flood continues", || {
            flood.dial_count.load(Ordering::Relaxed) > dials_before + 50
        })
        .await;
        let broken = b.link(victim_id).unwrap();
        broken.connection.close(0, "broken by the test");
        // A new link can replace it between two polls.
        let is_new = |link| !Arc::ptr_eq(&link, &broken);
        wait_until("the link is lost", || b.link(victim_id).is_none_or(is_new)).await;
    }
    b.close("done").await;
    flood.end().await;
    drop((raw, idle_holders));
    victim.assert_survived().await;
}

/// The streams that an observer can always open, given that QUIC grants credit in steps of an
/// eighth.
const STREAMS: u32 = OBSERVER_STREAMS_MAX * 7 / 8;

/// Opens `STREAMS` streams that each announce a frame of `bytes` and send none of it.
async fn open_partial_frames(raw: &RawPeer, bytes: u32) -> Vec<RawStream> {
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let opened = within("a stream", raw.send(&bytes.to_le_bytes())).await;
        streams.push(opened.unwrap());
    }
    streams
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partial_frames_never_exceed_budgets() {
    let _serial = SERIAL.lock().await;
    let victim = Victim::new().await;
    let pool = victim.links.observer_pool.clone();
    let honest = victim.start_honest_observer().await;
    victim.assert_serves(&honest).await;
    let mut attackers = Vec::new();
    // No single observer gets more than its own limit.
    for n in 0..6 {
        let raw = victim.observer([n + 1; 32]).await;
        let streams = open_partial_frames(&raw, 16 << 20).await;
        let expected = ((usize::from(n) + 1) * OBSERVER_BYTES_MAX).min(OBSERVER_POOL_BYTES_MAX);
        wait_until("the observer has reached its limit", || {
            pool.used() == expected
        })
        .await;
        attackers.push((raw, streams));
    }
    assert_eq!(pool.peak(), OBSERVER_POOL_BYTES_MAX);
    // The pool is exhausted, but each observer still has its guaranteed share.
    victim.assert_serves(&honest).await;
    victim.assert_works().await;
    let late = victim.observer([99; 32]).await;
    let small = send_request(&late, &vec![1; OBSERVER_SHARE_BYTES / 2]).await;
    assert!(small.is_ok(), "{small:?}");
    let large = send_request(&late, &vec![1; 2 * OBSERVER_SHARE_BYTES]).await;
    assert!(large.is_err());
    assert!(!late.is_closed());
    drop(attackers);
    wait_until("the pool is released", || pool.used() == 0).await;
    let large = send_request(&late, &vec![1; 2 * OBSERVER_SHARE_BYTES]).await;
    assert!(large.is_ok());
    assert_eq!(pool.peak(), OBSERVER_POOL_BYTES_MAX);
    drop(late);
    honest.close("done").await;
    victim.assert_survived().await;
}

/// A frame that trickles in times out, and its charge is released.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_frame_times_out_and_releases_budget() {
    let victim = Victim::new().await;
    let raw = victim.observer([7; 32]).await;
    let budget = victim.links.observer_pool.clone();
    let mut stream = raw.send(&[0, 0, 16, 0]).await.unwrap();
    wait_until("the frame is charged", || budget.used() == 1 << 20).await;
    let mut sent = 0;
    while stream.write(&[0]).await.is_ok() {
        sent += 1;
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(sent < 600, "the read never timed out");
    }
    wait_until("the charge is released", || budget.used() == 0).await;
    drop((raw, stream));
    victim.assert_survived().await;
}

/// Unread responses count against the budget and eventually time out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_responses_are_bounded_and_time_out() {
    let _serial = SERIAL.lock().await;
    let victim = Victim::new().await;
    let pool = victim.links.observer_pool.clone();
    let raw = victim.observer([1; 32]).await;
    // The echoed response has the same size.
    let request = raw::framed(&with_trailer(&vec![1; 8 << 20], kind::REQUEST));
    let mut streams = Vec::new();
    for _ in 0..4 {
        let mut stream = within("the request is sent", raw.send(&request))
            .await
            .unwrap();
        stream.finish();
        streams.push(stream);
    }
    wait_until("the responses are buffered", || {
        pool.used() > 4 * (8 << 20) - 1
    })
    .await;
    victim.assert_works().await;
    wait_until("the responses time out", || pool.used() == 0).await;
    assert!(pool.peak() <= OBSERVER_BYTES_MAX);
    drop((raw, streams));
    victim.assert_survived().await;
}

/// Long-lived streams have the same budget as requests and end with their link.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_buffers_one_frame_and_ends_with_its_link() {
    let victim = Victim::new().await;
    let pool = victim.links.observer_pool.clone();
    let raw = victim.observer([1; 32]).await;
    let open = raw::framed(&with_trailer(&[], kind::STREAM));
    let mut stream = raw.send(&open).await.unwrap();
    let frame = raw::framed(&[&vec![5; 1 << 20][..], &[0; SYNCED_BYTES]].concat());
    // The echo is never read, so backpressure keeps the node from reading a second frame.
    let writing = async {
        loop {
            stream.write(&frame).await.unwrap();
        }
    };
    let writing = tokio::time::timeout(Duration::from_secs(1), writing).await;
    assert!(writing.is_err());
    // The frame exceeds one observer's share, so it shows up in the pool.
    let peak = pool.peak();
    assert!((1 << 20..=frame.len()).contains(&peak), "{peak}");
    drop((raw, stream));
    victim.assert_survived().await;
}

/// Concurrent handshakes race for the last free link.
#[tokio::test(start_paused = true)]
async fn observer_link_limit_is_enforced() {
    let net = SimNet::new(1);
    let disk = disk_in("a", 1, Some(7));
    let name_and_addr = ("a", tests::addr_of("a"));
    let mut config = tests::voter_config(&net, name_and_addr, &disk, "a");
    config.limits = config.limits.observer_links_max(3);
    let voter = start(config);
    voter.set_handler(echo());
    let observers: Vec<_> = (0..5)
        .map(|_| start(tests::observer_config(&net, "a")))
        .collect();
    let linked = |observer: &&Arc<Links>| observer.is_linked(voter.local.id());
    wait_until("three observers are linked", || {
        observers.iter().filter(linked).count() == 3
    })
    .await;
    wait_until("the others are refused", || {
        let is_refused = |observer: &&Arc<Links>| {
            observer.link_error("a") == Some(Refusal::TooManyObservers { links_max: 3 }.into())
        };
        observers.iter().filter(is_refused).count() == 2
    })
    .await;
    assert_eq!(voter.peers().len(), 3);
    let mut config = tests::observer_config(&net, "a");
    config.access = tests::ticket_access(TicketScope::admin());
    let operator = start(config);
    wait_until("the operator is linked", || {
        operator.is_linked(voter.local.id())
    })
    .await;
    operator.close("done").await;
    let first = observers.iter().find(linked).unwrap();
    first.close("done").await;
    wait_until("another observer takes the free link", || {
        observers.iter().filter(linked).count() == 3
    })
    .await;
}
