//! Establishing, replacing and refusing links.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;

use super::super::contacts::LinkError;
use super::super::limits::VOTER_CLIENT_REQUESTS_MAX;
use super::super::refusal::Refusal;
use super::super::rollback::refuse_stale_disk;
use super::*;

fn voters_in(network: u8) -> [Disk; 3] {
    [("a", 1), ("b", 2), ("c", 3)].map(|(name, id)| disk_in(name, id, Some(network)))
}

fn id(n: u64) -> NodeId {
    NodeId::from_u64(n)
}

fn member(name: &str, n: u64) -> Member {
    Member {
        id: id(n),
        name: name.into(),
        addr: addr_of(name).to_string(),
        key: key_of(name),
    }
}

async fn wait_for_full_mesh(nodes: &[Arc<Links>]) {
    wait_until("all are linked", || {
        nodes
            .iter()
            .all(|node| node.linked_voters().len() == nodes.len() - 1)
    })
    .await;
}

/// Starts three linked voters of one cluster.
async fn start_three_voters(net: &SimNet) -> (Vec<Arc<Links>>, [Disk; 3]) {
    let disks = voters_in(7);
    let nodes = ["a", "b", "c"].iter().zip(&disks);
    let nodes: Vec<_> = nodes
        .map(|(name, disk)| start_voter(net, name, disk, "abc"))
        .collect();
    wait_for_full_mesh(&nodes).await;
    (nodes, disks)
}

#[tokio::test(start_paused = true)]
async fn voters_of_one_network_link_and_exchange_requests() {
    let net = SimNet::new(1);
    let (nodes, _) = start_three_voters(&net).await;
    assert_eq!(nodes[0].linked_voters(), [id(2), id(3)]);
    assert_eq!(nodes[0].call(id(2), b"x".to_vec()).await.unwrap(), b"a x");
    assert_eq!(nodes[2].call(id(2), b"x".to_vec()).await.unwrap(), b"c x");
    let mut stream = nodes[0].open(id(3)).await.unwrap();
    for n in 0..9 {
        stream.send(vec![n; 3]).await.unwrap();
        assert_eq!(stream.recv().await.unwrap(), Some(vec![n; 3]));
    }
    let (mut frames, mut echoes) = stream.split();
    frames.send(vec![9]).await.unwrap();
    assert_eq!(echoes.next().await, Some(vec![9]));
    let unknown = nodes[0].call(id(9), Vec::new()).await;
    assert_eq!(unknown, Err(CallError::NoLink(id(9))));
    // After a simultaneous dial one link remains, and it is stable.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before = net.counts().connections;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(net.counts().connections, before);
    for node in &nodes {
        node.close("done").await;
    }
    assert!(nodes[0].call(id(2), Vec::new()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn further_dials_of_an_observer_cut_off_no_request() {
    let net = SimNet::new(1);
    let (_voters, _disks) = start_three_voters(&net).await;
    let observer = start(observer_config(&net, "a"));
    let addr = addr_of("a").to_string();
    let dial = || super::super::link_voter(&observer, "a", &addr);

    let (first, second) = tokio::join!(dial(), dial());
    assert_eq!((first, second), (Ok(()), Ok(())));
    let mut stream = observer.open(id(1)).await.unwrap();
    assert_eq!(dial().await, Ok(()));

    tokio::time::sleep(Duration::from_secs(10)).await;
    stream.send(vec![1]).await.unwrap();
    assert_eq!(stream.recv().await.unwrap(), Some(vec![1]));
}

/// Never responds to `wait` requests, like a voter without a leader.
#[derive(Default)]
struct LeaderlessHandler {
    waiting: AtomicUsize,
}

impl Handler for LeaderlessHandler {
    fn handle_request(
        self: Arc<Self>,
        _: Arc<Peer>,
        frame: Vec<u8>,
    ) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(async move {
            if frame == b"wait" {
                self.waiting.fetch_add(1, Ordering::Relaxed);
                std::future::pending::<()>().await;
            }
            frame
        })
    }

    fn handle_stream(self: Arc<Self>, _: Arc<Peer>, _: FrameStream) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn is_member_since(&self, _: MembershipPosition) -> bool {
        false
    }

    fn is_revoked(&self, _: &str) -> Option<bool> {
        Some(false)
    }

    fn on_ticket_used(self: Arc<Self>, _: &TicketScope) {}
}

#[tokio::test(start_paused = true)]
async fn client_requests_leave_streams_for_votes() {
    let net = SimNet::new(1);
    let [a, b, _] = voters_in(7);
    let client = start_voter(&net, "a", &a, "ab");
    let busy = Arc::<LeaderlessHandler>::default();
    let server = start(voter_config(&net, ("b", addr_of("b")), &b, "ab"));
    server.set_handler(&busy);
    wait_for_full_mesh(&[client.clone(), server.clone()]).await;
    let link = async || client.voter_link(id(2), Purpose::Requests).await.unwrap();
    let (flooded, link) = (link().await, link().await);
    let requests = tokio::spawn(async move {
        let requests = (0..1_000).map(|_| flooded.call_for_client(b"wait".to_vec(), false));
        futures::future::join_all(requests).await
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    let waiting = || busy.waiting.load(Ordering::Relaxed);
    assert_eq!(waiting(), VOTER_CLIENT_REQUESTS_MAX);
    assert_eq!(client.call(id(2), b"vote".to_vec()).await.unwrap(), b"vote");
    let heartbeat = link.call_for_client(b"heartbeat".to_vec(), true);
    assert_eq!(heartbeat.await.unwrap(), b"heartbeat");
    // Canceled requests release their permits.
    requests.abort();
    let later = link.call_for_client(b"later".to_vec(), false);
    assert_eq!(later.await.unwrap(), b"later");
    server.close("done").await;
    client.close("done").await;
}

/// Both ends must keep the same one of the two connections.
#[tokio::test(start_paused = true)]
async fn link_is_stable_after_simultaneous_dial() {
    for seed in 0..30 {
        let net = SimNet::new(seed);
        net.set_delay(Duration::ZERO, Duration::from_millis(30));
        let (nodes, _) = start_three_voters(&net).await;
        for _ in 0..3_000 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            for node in &nodes {
                assert_eq!(node.linked_voters().len(), 2, "seed {seed}");
            }
        }
        for node in &nodes {
            node.close("done").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn broken_link_is_reestablished() {
    let net = SimNet::new(1);
    let (nodes, _) = start_three_voters(&net).await;
    net.isolate(addr_of("a"));
    wait_until("a is partitioned", || nodes[0].linked_voters().is_empty()).await;
    wait_until("a reports the error", || {
        let error = nodes[0].link_error("b").map(|error| error.to_string());
        error.is_some_and(|error| error.contains("no answer from 127.0.0.1:98"))
    })
    .await;
    net.heal_all();
    wait_for_full_mesh(&nodes).await;
    assert_eq!(nodes[0].link_error("b"), None);
}

#[tokio::test(start_paused = true)]
async fn restarted_voter_replaces_its_dead_link_promptly() {
    let net = SimNet::new(1);
    let (nodes, disks) = start_three_voters(&net).await;
    let pending = nodes[0].call(id(2), Vec::new());
    // The request is addressed to the dead process.
    net.kill(addr_of("b"));
    let b = start_voter(&net, "b", &disks[1], "abc");
    let started_at = tokio::time::Instant::now();
    assert!(pending.await.is_err());
    wait_until("b is linked again", || b.linked_voters().len() == 2).await;
    // In simulated time, this is long before the old link would time out.
    assert!(started_at.elapsed() < Duration::from_millis(1_000));
    assert_eq!(nodes[0].call(id(2), b"x".to_vec()).await.unwrap(), b"a x");
}

/// Voters with the same list and secret can still belong to different clusters.
#[tokio::test(start_paused = true)]
async fn voters_of_two_networks_refuse_each_other() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "abc");
    let b = start_voter(&net, "b", &disk_in("b", 2, Some(8)), "abc");
    let other = Refusal::NetworkMismatch {
        theirs: NetworkId([7; 16]),
        ours: NetworkId([8; 16]),
    };
    wait_until("a is refused", || {
        a.link_error("b") == Some(LinkError::Refused(other.clone()))
    })
    .await;
    assert!(a.peers().is_empty() && b.peers().is_empty());
    assert!(other.to_string().contains("keep its data directory"));
}

#[tokio::test(start_paused = true)]
async fn unjoined_voter_is_linked_but_gets_no_requests() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "abc");
    let unjoined = start_voter(&net, "b", &disk_in("b", 2, None), "abc");
    wait_until("they are linked", || {
        a.is_linked(id(2)) && unjoined.is_linked(id(1))
    })
    .await;
    assert!(a.linked_voters().is_empty() && unjoined.linked_voters().is_empty());
    assert_eq!(
        a.call(id(2), Vec::new()).await,
        Err(CallError::NotJoined(id(2)))
    );
    assert_eq!(
        unjoined.call(id(1), Vec::new()).await,
        Err(CallError::NotJoined(id(1)))
    );
    assert!(unjoined.open(id(1)).await.is_err());
    let peer = a.peer_named("b").unwrap();
    assert_eq!((peer.id, peer.network, peer.level), (id(2), None, FLOOR));
    assert_eq!(peer.voter.as_ref().unwrap().addr, addr_of("b").to_string());
}

#[tokio::test(start_paused = true)]
async fn dialer_retires_a_voter_only_if_it_is_a_witness_and_the_log_agrees() {
    for (network, missing, is_retired) in
        [(Some(7), 1, true), (Some(7), 0, false), (None, 1, false)]
    {
        let net = SimNet::new(1);
        let disk = disk_in("a", 1, Some(7));
        let a = start_voter(&net, "a", &disk, "a");
        let b = start_voter(&net, "b", &disk_in("b", 2, network), "ab");
        wait_until("they are linked", || b.is_linked(id(1))).await;
        refuse_stale_disk(&*b.link(id(1)).unwrap().connection, disk.synced() + missing);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(
            a.local.retirement().is_some(),
            is_retired,
            "{network:?} {missing}"
        );
    }
}

/// During joint consensus, it may be the only one that remembers the last writes.
#[tokio::test(start_paused = true)]
async fn outgoing_voter_is_consulted_as_a_witness() {
    let net = SimNet::new(1);
    let [stale, witness, lagging] = voters_in(7);
    witness.record_peer_synced(id(1), stale.synced() + 90);
    net.set_latency(addr_of("b"), addr_of("c"), Duration::from_millis(30));
    let _a = start_voter(&net, "a", &stale, "ac");
    let _b = start_voter(&net, "b", &witness, "bc");
    let c = start_voter(&net, "c", &lagging, "ac");
    c.set_members(&[member("a", 1), member("c", 3)], &[member("b", 2)]);
    wait_until("a is linked", || c.is_linked(id(1))).await;
    assert!(c.call(id(1), Vec::new()).await.is_err());
    assert_eq!(lagging.peer_synced(id(1)), witness.peer_synced(id(1)));
}

/// Log truncation is no rollback: Raft indexes can decrease, but record numbers never do.
#[tokio::test(start_paused = true)]
async fn rolled_back_disk_is_refused() {
    let net = SimNet::new(1);
    let (nodes, disks) = start_three_voters(&net).await;
    let copy = disks[1].copy();
    for synced in [4, 5] {
        disks[1].with(|data| data.synced = synced);
        nodes[1].call(id(1), Vec::new()).await.unwrap();
        assert_eq!(disks[0].peer_synced(id(2)), synced);
    }
    net.kill(addr_of("b"));
    // An intact disk has at least the records that it reported.
    let intact = start_voter(&net, "b", &disks[1], "abc");
    wait_until("b is linked", || intact.is_linked(id(1))).await;
    wait_until("c has the number too", || disks[2].peer_synced(id(2)) == 5).await;
    intact.close("").await;
    disks[0].with(|data| data.synced = 9);
    let recorded = copy.with(|data| data.peers.clone());
    let restored = start_voter(&net, "b", &copy, "abc");
    let expected = Some(LinkError::Retired(Retirement::OldCopy));
    wait_until("all know that b is refused", || {
        let mut errors = [&nodes[0], &nodes[2]]
            .map(|node| node.link_error("b"))
            .into_iter();
        restored.link_error("a") == expected && errors.all(|error| error == expected)
    })
    .await;
    assert!(restored.peers().is_empty());
    // Recording a peer's number appends a log record. After a few of those, the copy would look
    // current and could vote twice.
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(copy.with(|data| data.peers.clone()), recorded);
}

#[tokio::test(start_paused = true)]
async fn voter_keeps_its_link_if_another_knows_a_newer_number_than_its_last_frame() {
    let net = SimNet::new(1);
    let (nodes, disks) = start_three_voters(&net).await;
    disks[1].with(|data| data.synced = 4);
    tokio::time::sleep(Duration::from_millis(10_100)).await;
    let link = nodes[2].link(id(2)).unwrap();
    disks[1].with(|data| data.synced = 9);
    disks[0].record_peer_synced(id(2), 9);
    net.cut(addr_of("a"), addr_of("b"));
    net.set_latency(addr_of("b"), addr_of("c"), Duration::from_millis(100));
    nodes[0].close("").await;
    let _restarted = start_voter(&net, "a", &disks[0], "abc");
    assert_eq!(disks[2].peer_synced(id(2)), 4);
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(disks[2].peer_synced(id(2)), 9);
    assert!(Arc::ptr_eq(&link, &nodes[2].link(id(2)).unwrap()));
}

/// A VM snapshot resumes the same process with an older disk.
#[tokio::test(start_paused = true)]
async fn voter_restored_from_vm_snapshot_is_refused() {
    let net = SimNet::new(1);
    let (nodes, disks) = start_three_voters(&net).await;
    disks[1].with(|data| data.synced = 5);
    nodes[1].call(id(1), Vec::new()).await.unwrap();
    assert_eq!(disks[0].peer_synced(id(2)), 5);
    disks[1].with(|data| data.synced = 3);
    net.isolate(addr_of("b"));
    wait_until("the links are lost", || nodes[1].peers().is_empty()).await;
    net.heal_all();
    wait_until("b is refused", || {
        nodes[1].local.retirement() == Some(Retirement::OldCopy)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn idle_voters_exchange_synced_record_numbers() {
    let net = SimNet::new(1);
    let (_nodes, disks) = start_three_voters(&net).await;
    for synced in [5, 6] {
        disks[1].with(|data| data.synced = synced);
        wait_until("the others have the number", || {
            [0, 2]
                .iter()
                .all(|n| disks[*n].peer_synced(id(2)) == synced)
        })
        .await;
    }
    // No traffic is sent while the logs do not grow.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before = net.counts().delivered;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(net.counts().delivered, before);
}

#[tokio::test(start_paused = true)]
async fn cloned_voter_is_refused_while_original_is_alive() {
    let net = SimNet::new(1);
    // High latency must not make the original look dead.
    let delay = Duration::from_millis(200);
    net.set_delay(delay, delay);
    let (nodes, disks) = start_three_voters(&net).await;
    let clone_addr = "127.0.0.1:500".parse().unwrap();
    let clone = start(voter_config(
        &net,
        ("b", clone_addr),
        &disks[1].copy(),
        "abc",
    ));
    wait_until("the clone is refused", || {
        ["a", "c"]
            .iter()
            .all(|name| clone.link_error(name) == Some(LinkError::Refused(Refusal::Duplicate)))
    })
    .await;
    assert!(clone.peers().is_empty());
    wait_for_full_mesh(&nodes).await;
    nodes[1].close("").await;
    wait_until("the clone is admitted", || clone.linked_voters().len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn observer_stays_with_first_network() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "abc");
    let observer = start(observer_config(&net, "abc"));
    wait_until("it is linked", || observer.linked_voters() == [id(1)]).await;
    let response = observer.call(id(1), b"x".to_vec()).await.unwrap();
    assert_eq!(
        response,
        format!("observer {} (run) x", observer.local.id()).into_bytes()
    );
    assert_eq!(
        observer.local.identity().borrow().network,
        Some(NetworkId([7; 16]))
    );
    assert_eq!(a.call(observer.local.id(), Vec::new()).await.ok(), None);
    let b = start_voter(&net, "b", &disk_in("b", 2, Some(8)), "b");
    wait_until("the other cluster is refused", || {
        let error = observer.link_error("b");
        matches!(
            error,
            Some(LinkError::Refused(Refusal::NetworkMismatch { .. }))
        )
    })
    .await;
    assert!(b.peers().is_empty());
    // An observer whose ticket names a cluster ID links only to that cluster.
    let mut config = observer_config(&net, "abc");
    config.network_id = Some(NetworkId([8; 16]));
    let other = start(config);
    wait_until("it links to its own cluster", || {
        other.linked_voters() == [id(2)]
    })
    .await;
    assert!(!other.is_linked(id(1)));
}

#[tokio::test(start_paused = true)]
async fn members_are_dialed_in_addition_to_configured_voters() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "a");
    // b's list does not include a, so b never dials.
    let b = start_voter(&net, "b", &disk_in("b", 2, Some(7)), "b");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(a.peers().is_empty());
    a.set_members(&[member("b", 2)], &[]);
    wait_until("they are linked", || {
        a.is_linked(id(2)) && b.is_linked(id(1))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn duplicated_hello_is_not_treated_as_request() {
    let net = SimNet::new(1);
    net.set_duplication(1_000);
    let disks = [disk_in("a", 1, Some(7)), disk_in("b", 2, Some(7))];
    disks
        .iter()
        .for_each(|disk| disk.with(|data| data.synced = 3));
    let a = start_voter(&net, "a", &disks[0], "ab");
    let b = start_voter(&net, "b", &disks[1], "ab");
    wait_until("a link", || {
        a.is_linked(b.local.id()) && b.is_linked(a.local.id())
    })
    .await;
    let has_peer_number = |disk: &Disk| disk.with(|data| !data.peers.is_empty());
    wait_until("both have the other's number", || {
        disks.iter().all(has_peer_number)
    })
    .await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    for disk in disks {
        let highest = disk.with(|data| data.peers.values().copied().max());
        assert_eq!(highest, Some(3));
    }
}

#[tokio::test(start_paused = true)]
async fn observer_staggers_its_dials() {
    let net = SimNet::new(1);
    let (voters, _) = start_three_voters(&net).await;
    let before = net.counts().connections;
    let observer = start(observer_config(&net, "abc"));
    wait_until("it is linked", || !observer.linked_voters().is_empty()).await;
    assert_eq!(net.counts().connections, before + 1);
    wait_until("all voters are linked", || {
        observer.linked_voters().len() == voters.len()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn observer_dials_the_next_voter_as_soon_as_one_refuses() {
    for last in ["a", "b", "c"] {
        let net = SimNet::new(1);
        let _voter = start_voter(&net, last, &disk_in(last, 1, Some(7)), "abc");

        let started_at = tokio::time::Instant::now();
        let observer = start(observer_config(&net, "abc"));
        super::super::wait_for_voter_link(&observer).await;
        let elapsed = started_at.elapsed();
        assert!(elapsed < Duration::from_millis(50), "{last}: {elapsed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn observer_that_needs_every_voter_dials_them_together() {
    let net = SimNet::new(1);
    let (_voters, _) = start_three_voters(&net).await;
    let before = net.counts().connections;

    let observer = start(observer_config(&net, "abc"));
    observer.dial_stagger.cancel();
    wait_until("it is linked", || !observer.linked_voters().is_empty()).await;
    assert_eq!(net.counts().connections, before + 3);
}

#[tokio::test(start_paused = true)]
async fn required_level_excludes_old_voter_but_not_observer() {
    let net = SimNet::new(1);
    let start_at = |name: &str, number, level| {
        let disk = disk_in(name, number, Some(7));
        let mut config = voter_config(&net, (name, addr_of(name)), &disk, "abc");
        config.level = level;
        let links = start(config);
        links.set_handler(echo());
        links
    };
    let (new, old) = (start_at("a", 1, FLOOR + 1), start_at("b", 2, FLOOR));
    let observer = start(observer_config(&net, "abc"));
    wait_until("all are linked", || {
        new.is_linked(id(2)) && old.is_linked(id(1)) && observer.linked_voters().len() == 2
    })
    .await;
    new.require_level(FLOOR + 1);
    wait_until("the old voter is disconnected", || {
        !new.is_linked(id(2)) && !old.is_linked(id(1))
    })
    .await;
    // Both redial and receive the refusal.
    wait_until("the old voter is refused", || {
        let error = old.link_error("a").map(|error| error.to_string());
        error.is_some_and(|error| error.contains("run the newer release"))
    })
    .await;
    assert!(!new.is_linked(id(2)) && observer.is_linked(id(1)));
}

#[tokio::test(start_paused = true)]
async fn peer_below_the_floor_is_refused_with_the_step_to_take() {
    let net = SimNet::new(1);
    let below_floor = |config| {
        start(Config {
            level: FLOOR - 1,
            ..config
        })
    };
    let voter = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "ab");
    let observer = start(observer_config(&net, "b"));
    let old_disk = disk_in("b", 2, Some(7));
    let old_voter = below_floor(voter_config(&net, ("b", addr_of("b")), &old_disk, "ab"));
    old_voter.set_handler(echo());
    let old_observer = below_floor(observer_config(&net, "a"));

    for (dialer, dialed) in [
        (&voter, "b"),
        (&observer, "b"),
        (&old_voter, "a"),
        (&old_observer, "a"),
    ] {
        wait_until("the error names the step", || {
            let error = dialer.link_error(dialed).map(|error| error.to_string());
            error.is_some_and(|error| error.contains("upgrade all nodes to 0.2.0 and finalize"))
        })
        .await;
    }
    assert!(voter.peers().is_empty() && observer.peers().is_empty());
}

/// A whole node would hide the fault if its subscriber, which never gives up, waited first.
#[tokio::test(start_paused = true)]
async fn cancelled_call_does_not_extend_discovery_timeout() {
    let net = SimNet::new(1);
    let _voter = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "a");
    let observer = start(observer_config(&net, "abc"));
    wait_until("the observer is linked", || observer.is_linked(id(1))).await;
    // The discovery timeout of 3 s ends during the second call.
    let call = || {
        let confirmed = observer.wait_until_network_confirmed();
        tokio::time::timeout(Duration::from_secs(2), confirmed)
    };
    assert!(call().await.is_err());
    assert!(call().await.is_ok());
}
