//! Links, and who is refused.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;

use super::super::contacts::Trouble;
use super::super::limits::REQUESTS_OF_PROGRAMS_MAX;
use super::super::refusal::Refusal;
use super::*;

fn voters_in(network: u8) -> [Disk; 3] {
    [("a", 1), ("b", 2), ("c", 3)].map(|(name, id)| disk_in(name, id, Some(network)))
}

fn id(n: u64) -> NodeId {
    NodeId::from_u64(n)
}

async fn all_linked(nodes: &[Arc<Links>]) {
    until("all are linked", || {
        nodes
            .iter()
            .all(|node| node.linked_voters().len() == nodes.len() - 1)
    })
    .await;
}

/// Three voters of one network.
async fn three(net: &SimNet) -> (Vec<Arc<Links>>, [Disk; 3]) {
    let disks = voters_in(7);
    let nodes = ["a", "b", "c"].iter().zip(&disks);
    let nodes: Vec<_> = nodes
        .map(|(name, disk)| start_voter(net, name, disk, "abc"))
        .collect();
    all_linked(&nodes).await;
    (nodes, disks)
}

#[tokio::test(start_paused = true)]
async fn voters_of_one_network_link_and_answer_each_other() {
    let net = SimNet::new(1);
    let (nodes, _) = three(&net).await;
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
    let nobody = nodes[0].call(id(9), Vec::new()).await;
    assert_eq!(nobody, Err(CallError::NoLink(id(9))));
    // Both dialed each other: one link is left, and it stays.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before = net.counts().connections;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(net.counts().connections, before);
    for node in &nodes {
        node.close("done").await;
    }
    assert!(nodes[0].call(id(2), Vec::new()).await.is_err());
}

/// Answers nothing that is to wait, as a voter without a leader.
#[derive(Default)]
struct WithoutLeader {
    waiting: AtomicUsize,
}

impl Handler for WithoutLeader {
    fn answer(self: Arc<Self>, _: Arc<Peer>, frame: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(async move {
            if frame == b"wait" {
                self.waiting.fetch_add(1, Ordering::Relaxed);
                std::future::pending::<()>().await;
            }
            frame
        })
    }

    fn stream(self: Arc<Self>, _: Arc<Peer>, _: FrameStream) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn is_member_since(&self, _: MembershipPosition) -> bool {
        false
    }

    fn is_revoked(&self, _: &str) -> bool {
        false
    }

    fn ticket_used(self: Arc<Self>, _: &TicketScope) {}
}

#[tokio::test(start_paused = true)]
async fn requests_of_programs_leave_streams_for_votes() {
    let net = SimNet::new(1);
    let [a, b, _] = voters_in(7);
    let asks = start_voter(&net, "a", &a, "ab");
    let busy = Arc::<WithoutLeader>::default();
    let answers = start(voter_config(&net, ("b", addr_of("b")), &b, "ab"));
    answers.serve(&busy);
    all_linked(&[asks.clone(), answers.clone()]).await;
    let requests = (0..1_000).map(|_| asks.call_for_program(id(2), b"wait".to_vec()));
    let requests = tokio::spawn(futures::future::join_all(requests));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let waiting = || busy.waiting.load(Ordering::Relaxed);
    assert_eq!(waiting(), REQUESTS_OF_PROGRAMS_MAX);
    assert_eq!(asks.call(id(2), b"vote".to_vec()).await.unwrap(), b"vote");
    // Those that are given up make room.
    requests.abort();
    let later = asks.call_for_program(id(2), b"later".to_vec());
    assert_eq!(later.await.unwrap(), b"later");
    answers.close("done").await;
    asks.close("done").await;
}

/// Each dials the other at the same time, and both must keep the same one of the two connections.
#[tokio::test(start_paused = true)]
async fn a_link_stays_when_both_ends_dialed_at_once() {
    for seed in 0..30 {
        let net = SimNet::new(seed);
        net.set_delay(Duration::ZERO, Duration::from_millis(30));
        let (nodes, _) = three(&net).await;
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
async fn a_link_that_broke_is_made_anew() {
    let net = SimNet::new(1);
    let (nodes, _) = three(&net).await;
    net.isolate(addr_of("a"));
    until("a is alone", || nodes[0].linked_voters().is_empty()).await;
    until("a says why", || {
        let trouble = nodes[0]
            .trouble_with("b")
            .map(|trouble| trouble.to_string());
        trouble.is_some_and(|trouble| trouble.contains("no answer from 127.0.0.1:98"))
    })
    .await;
    net.heal_all();
    all_linked(&nodes).await;
    assert_eq!(nodes[0].trouble_with("b"), None);
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_is_started_anew_replaces_its_dead_link_at_once() {
    let net = SimNet::new(1);
    let (nodes, disks) = three(&net).await;
    let unanswered = nodes[0].call(id(2), Vec::new());
    // The request is on its way to a process that is dead.
    net.kill(addr_of("b"));
    let b = start_voter(&net, "b", &disks[1], "abc");
    let began = tokio::time::Instant::now();
    assert!(unanswered.await.is_err());
    until("b is linked anew", || b.linked_voters().len() == 2).await;
    // In simulated time: long before the old link would have timed out.
    assert!(began.elapsed() < Duration::from_millis(1_000));
    assert_eq!(nodes[0].call(id(2), b"x".to_vec()).await.unwrap(), b"a x");
}

/// Schedules 13 and 3: what meets is not always one network.
#[tokio::test(start_paused = true)]
async fn voters_of_two_networks_refuse_each_other() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "abc");
    let b = start_voter(&net, "b", &disk_in("b", 2, Some(8)), "abc");
    let other = Refusal::OtherNetwork {
        theirs: NetworkId([7; 16]),
        ours: NetworkId([8; 16]),
    };
    until("a hears why", || {
        a.trouble_with("b") == Some(Trouble::Refused(other.clone()))
    })
    .await;
    assert!(a.peers().is_empty() && b.peers().is_empty());
    assert!(other.to_string().contains("empty its data directory"));
}

#[tokio::test(start_paused = true)]
async fn a_voter_without_a_network_is_linked_and_asked_nothing() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "abc");
    let guest = start_voter(&net, "b", &disk_in("b", 2, None), "abc");
    until("they are linked", || {
        a.is_linked(id(2)) && guest.is_linked(id(1))
    })
    .await;
    assert!(a.linked_voters().is_empty() && guest.linked_voters().is_empty());
    assert_eq!(
        a.call(id(2), Vec::new()).await,
        Err(CallError::NoMember(id(2)))
    );
    assert_eq!(
        guest.call(id(1), Vec::new()).await,
        Err(CallError::NoMember(id(1)))
    );
    assert!(guest.open(id(1)).await.is_err());
    let peer = a.peer_named("b").unwrap();
    assert_eq!((peer.id, peer.network, peer.level), (id(2), None, 1));
    assert_eq!(peer.voter.as_ref().unwrap().addr, addr_of("b").to_string());
}

/// Schedule 8 is not here: indexes go back, the numbers of records never do.
#[tokio::test(start_paused = true)]
async fn a_disk_that_was_put_back_from_a_copy_is_refused_by_who_knows_more() {
    let net = SimNet::new(1);
    let (nodes, disks) = three(&net).await;
    let copy = disks[1].copy();
    for synced in [4, 5] {
        disks[1].with(|data| data.synced = synced);
        nodes[1].call(id(1), Vec::new()).await.unwrap();
        assert_eq!(disks[0].peer_synced(id(2)), synced);
    }
    net.kill(addr_of("b"));
    // It knows no less than it told: a sound disk.
    let sound = start_voter(&net, "b", &disks[1], "abc");
    until("b is linked", || sound.is_linked(id(1))).await;
    until("c hears it, too", || disks[2].peer_synced(id(2)) == 5).await;
    sound.close("").await;
    disks[0].with(|data| data.synced = 9);
    let noted = copy.with(|data| data.peers.clone());
    let restored = start_voter(&net, "b", &copy, "abc");
    let expected = Refusal::Restored { has: 0, had: 5 };
    until("b hears why", || {
        ["a", "c"]
            .iter()
            .all(|name| restored.trouble_with(name) == Some(Trouble::Refused(expected.clone())))
    })
    .await;
    assert!(restored.peers().is_empty());
    // Notes are records. With a few of them, the copy would know enough, and vote a second time.
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(copy.with(|data| data.peers.clone()), noted);
}

/// Its process goes on where the snapshot was taken.
#[tokio::test(start_paused = true)]
async fn a_machine_that_was_put_back_with_its_memory_is_refused() {
    let net = SimNet::new(1);
    let (nodes, disks) = three(&net).await;
    disks[1].with(|data| data.synced = 5);
    nodes[1].call(id(1), Vec::new()).await.unwrap();
    assert_eq!(disks[0].peer_synced(id(2)), 5);
    disks[1].with(|data| data.synced = 3);
    net.isolate(addr_of("b"));
    until("the links are lost", || nodes[1].peers().is_empty()).await;
    net.heal_all();
    let expected = Refusal::Restored { has: 3, had: 5 };
    until("b hears why", || {
        nodes[1].trouble_with("a") == Some(Trouble::Refused(expected.clone()))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn voters_that_ask_each_other_nothing_know_how_far_their_logs_are() {
    let net = SimNet::new(1);
    let (_nodes, disks) = three(&net).await;
    for synced in [5, 6] {
        disks[1].with(|data| data.synced = synced);
        until("the others know it", || {
            [0, 2]
                .iter()
                .all(|n| disks[*n].peer_synced(id(2)) == synced)
        })
        .await;
    }
    // Logs that do not grow cost nothing.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before = net.counts().delivered;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(net.counts().delivered, before);
}

#[tokio::test(start_paused = true)]
async fn a_second_process_with_the_same_data_is_refused_while_the_first_lives() {
    let net = SimNet::new(1);
    // A distant process must not be taken for dead.
    let delay = Duration::from_millis(200);
    net.set_delay(delay, delay);
    let (nodes, disks) = three(&net).await;
    let elsewhere = "127.0.0.1:500".parse().unwrap();
    let clone = start(voter_config(
        &net,
        ("b", elsewhere),
        &disks[1].copy(),
        "abc",
    ));
    until("the clone hears why", || {
        ["a", "c"]
            .iter()
            .all(|name| clone.trouble_with(name) == Some(Trouble::Refused(Refusal::Duplicate)))
    })
    .await;
    assert!(clone.peers().is_empty());
    all_linked(&nodes).await;
    nodes[1].close("").await;
    until("there is one left", || clone.linked_voters().len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn an_observer_keeps_the_network_that_it_met_first() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "abc");
    let observer = start(observer_config(&net, "abc"));
    until("it is linked", || observer.linked_voters() == [id(1)]).await;
    let answer = observer.call(id(1), b"x".to_vec()).await.unwrap();
    assert_eq!(
        answer,
        format!("observer {} (run) x", observer.me()).into_bytes()
    );
    assert_eq!(
        observer.identity().borrow().network,
        Some(NetworkId([7; 16]))
    );
    assert_eq!(a.call(observer.me(), Vec::new()).await.ok(), None);
    let b = start_voter(&net, "b", &disk_in("b", 2, Some(8)), "b");
    until("it refuses another one", || {
        let trouble = observer.trouble_with("b");
        matches!(
            trouble,
            Some(Trouble::Refused(Refusal::OtherNetwork { .. }))
        )
    })
    .await;
    assert!(b.peers().is_empty());
    // So does one whose ticket names the network.
    let mut config = observer_config(&net, "abc");
    config.network_id = Some(NetworkId([8; 16]));
    let other = start(config);
    until("it finds its own", || other.linked_voters() == [id(2)]).await;
    assert!(!other.is_linked(id(1)));
}

#[tokio::test(start_paused = true)]
async fn members_are_dialed_beside_the_listed_voters() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", &disk_in("a", 1, Some(7)), "a");
    // Its own list does not name a: it will not dial.
    let b = start_voter(&net, "b", &disk_in("b", 2, Some(7)), "b");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(a.peers().is_empty());
    let member = Member {
        id: id(2),
        name: "b".into(),
        addr: addr_of("b").to_string(),
        key: key_of("b"),
    };
    a.set_members(&[member], &[]);
    until("they are linked", || {
        a.is_linked(id(2)) && b.is_linked(id(1))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_hello_that_arrives_twice_is_no_request() {
    let net = SimNet::new(1);
    net.set_duplication(1_000);
    let disks = [disk_in("a", 1, Some(7)), disk_in("b", 2, Some(7))];
    disks
        .iter()
        .for_each(|disk| disk.with(|data| data.synced = 3));
    let a = start_voter(&net, "a", &disks[0], "ab");
    let b = start_voter(&net, "b", &disks[1], "ab");
    until("a link", || a.is_linked(b.me()) && b.is_linked(a.me())).await;
    let has_heard = |disk: &Disk| disk.with(|data| !data.peers.is_empty());
    until("both have heard", || disks.iter().all(has_heard)).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    for disk in disks {
        let heard = disk.with(|data| data.peers.values().copied().max());
        assert_eq!(heard, Some(3));
    }
}

#[tokio::test(start_paused = true)]
async fn an_observer_dials_one_voter_after_the_other() {
    let net = SimNet::new(1);
    let (voters, _) = three(&net).await;
    let before = net.counts().connections;
    let observer = start(observer_config(&net, "abc"));
    until("it is linked", || !observer.linked_voters().is_empty()).await;
    assert_eq!(net.counts().connections, before + 1);
    until("all are", || observer.linked_voters().len() == voters.len()).await;
}

#[tokio::test(start_paused = true)]
async fn voter_below_the_level_of_its_network_is_out_and_an_observer_is_not() {
    let net = SimNet::new(1);
    let start_at = |name: &str, number, level| {
        let disk = disk_in(name, number, Some(7));
        let mut config = voter_config(&net, (name, addr_of(name)), &disk, "abc");
        config.level = level;
        let links = start(config);
        links.serve(echo());
        links
    };
    let (new, old) = (start_at("a", 1, 2), start_at("b", 2, 1));
    let observer = start(observer_config(&net, "abc"));
    until("all are linked", || {
        new.is_linked(id(2)) && old.is_linked(id(1)) && observer.linked_voters().len() == 2
    })
    .await;
    new.require_level(2);
    until("the old voter is out", || {
        !new.is_linked(id(2)) && !old.is_linked(id(1))
    })
    .await;
    // Both dial again, and hear why they are refused.
    until("the old voter knows why", || {
        let trouble = old.trouble_with("a").map(|trouble| trouble.to_string());
        trouble.is_some_and(|trouble| trouble.contains("run the newer release"))
    })
    .await;
    assert!(!new.is_linked(id(2)) && observer.is_linked(id(1)));
}
