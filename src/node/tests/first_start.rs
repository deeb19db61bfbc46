//! Tests of the default on a network: empty voters wait, and only `once init` or the ID of an empty
//! voter starts a cluster.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::super::init::init_cluster;
use super::super::{Network, NetworkBuilder};
use super::machines::{SimCluster, settings};
use crate::engine::node_state::{OfflineCause, RequestError};
use crate::engine::peer::bootstrap::init::Initialized;
use crate::engine::peer::{Denied, Permission, TicketScope};
use crate::engine::protocol::RequestBody;
use crate::id::{NetworkId, NodeId};
use crate::once::Once;

/// Far longer than any bootstrap or permit.
const LONG: Duration = Duration::from_secs(60);

/// Returns a voter's address, which exists only on the simulated network.
fn addr_of(name: char) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, name as u8], 7400))
}

fn networked(listed: &str) -> NetworkBuilder {
    settings("").voters(listed.chars().map(|name| (name, addr_of(name).to_string())))
}

/// Starts these voters of the list `listed`, with no setting but perhaps an ID.
async fn start(cluster: &mut SimCluster, names: &str, listed: &str, id: Option<NodeId>) {
    for name in names.chars() {
        let builder = id
            .into_iter()
            .fold(networked(listed), NetworkBuilder::bootstrap);
        cluster.start_with(name, builder).await.unwrap();
    }
}

/// Starts voters with empty disks, and lets them connect.
async fn waiting(names: &str, listed: &str) -> SimCluster {
    let mut cluster = SimCluster::new(1);
    start(&mut cluster, names, listed, None).await;
    sleep(Duration::from_secs(5)).await;
    cluster
}

/// Starts a cluster whose cell `seed` has the value 1.
async fn initialized(names: &str) -> SimCluster {
    let cluster = waiting(names, names).await;
    init(&cluster, names).await.unwrap();
    cluster.write('a', "seed", 1).await;
    cluster
}

async fn observer(cluster: &SimCluster, listed: &str) -> Network {
    let builder = networked(listed).simulated(&cluster.net);
    builder.start().await.unwrap()
}

/// Does what `once init` does, and returns the last obstacle if no cluster appears.
async fn init_on(operator: &Network, limit: Duration) -> Result<Initialized, String> {
    let obstacle = RefCell::new(String::new());
    let call = init_cluster(operator, |latest| drop(obstacle.replace(latest)));
    let result = timeout(limit, call).await;
    result.map(Result::unwrap).map_err(|_| obstacle.take())
}

async fn init(cluster: &SimCluster, listed: &str) -> Result<Initialized, String> {
    init_on(&observer(cluster, listed).await, LONG).await
}

fn cluster_of(node: &Network) -> Option<NetworkId> {
    node.node.links.local.identity().borrow().network
}

/// Returns the running voters that have no cluster after a long time.
async fn still_empty(cluster: &SimCluster) -> String {
    sleep(LONG).await;
    let nodes = cluster.nodes.iter();
    let empty = nodes.filter(|(_, node)| cluster_of(node).is_none());
    empty.map(|(name, _)| name).collect()
}

/// Returns the reason with which a call on this node fails.
async fn error_of_call(node: &Network) -> String {
    let deadline = Instant::now() + Duration::from_secs(5);
    match node
        .client()
        .request(RequestBody::ReadIndex, deadline)
        .await
    {
        Err(RequestError::Offline(OfflineCause::Bootstrapping(reason))) => reason.to_string(),
        other => panic!("{other:?}"),
    }
}

fn assert_offers_restore_then_init(text: &str) {
    let (before_init, _) = text.split_once("`once init`").expect(text);
    assert!(before_init.contains("restore a backup"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn only_a_voter_that_is_listed_and_bound_on_loopback_starts_by_itself() {
    let listed_at = |addr: &str| settings("").voters([("a", addr)]);
    let bound = |listed, addr: &str| listed_at(listed).bind(addr.parse().unwrap());

    let starting = [
        listed_at("127.0.0.1:7400"),
        listed_at("[::1]:7400"),
        bound("LocalHost:7400", "127.0.0.1:7400"),
    ];
    let waiting = [
        listed_at("192.0.2.1:7400"),
        bound("127.0.0.1:7400", "192.0.2.1:7400"),
        bound("192.0.2.1:7400", "127.0.0.1:7400"),
        bound("own-name:7400", "127.0.1.1:7400"),
        listed_at("127.0.0.1:7400").relay("http://127.0.0.1:1"),
    ];

    for (builders, empty) in [(&starting[..], ""), (&waiting[..], "a")] {
        for builder in builders {
            let mut cluster = SimCluster::new(1);
            cluster.start_with('a', builder.clone()).await.unwrap();
            assert_eq!(still_empty(&cluster).await, empty, "{builder:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_way_of_looking_offers_the_restore_and_then_init() {
    let cluster = waiting("abc", "abc").await;
    let observer = observer(&cluster, "abc").await;
    let id = cluster.node('a').node_id();
    let setting = format!(
        "`once init` with `--cluster \"test\"`, or pass the ID {id} to NetworkBuilder::bootstrap"
    );

    for node in cluster.nodes.values().chain([&observer]) {
        let texts = [
            error_of_call(node).await,
            node.state().to_string(),
            node.check_readiness().await.unwrap_err().to_string(),
            node.status().waiting_for,
        ];
        for text in texts {
            assert_offers_restore_then_init(&text);
            assert_eq!(text.contains(&setting), node.client().is_voter(), "{text}");
            assert!(!text.contains("ONCE_BOOTSTRAP"), "{text}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn first_call_of_a_service_names_the_step() {
    let cluster = waiting("abc", "abc").await;
    let observer = observer(&cluster, "abc").await;

    for node in [cluster.node('b'), &observer] {
        let cell = Once::<u64>::writer(node, "seed");
        let errors = [
            cell.claim(1).await.unwrap_err().to_string(),
            cell.try_reserve().await.unwrap_err().to_string(),
            cell.read_linearizable().await.unwrap_err().to_string(),
            node.members().await.unwrap_err().to_string(),
        ];
        for error in errors {
            assert_offers_restore_then_init(&error);
        }
    }
}

/// A restore would start a second cluster beside a voter that is merely down.
#[tokio::test(start_paused = true)]
async fn observer_offers_the_restore_only_once_all_voters_are_known_to_be_empty() {
    let mut cluster = waiting("ab", "abc").await;
    let observer = observer(&cluster, "abc").await;
    let reason = error_of_call(&observer).await;
    assert!(reason.contains("missing: c"), "{reason}");
    assert!(!reason.contains("restore"), "{reason}");

    start(&mut cluster, "c", "abc", None).await;
    sleep(LONG).await;
    assert_offers_restore_then_init(&error_of_call(&observer).await);
}

#[tokio::test(start_paused = true)]
async fn first_write_follows_init_within_two_seconds() {
    for names in ["a", "abc", "abcde"] {
        let cluster = waiting(names, names).await;
        let started_at = Instant::now();

        let first = init(&cluster, names).await.unwrap();
        assert_eq!(cluster.write('a', "seed", 1).await, 1);
        assert!(started_at.elapsed() < Duration::from_secs(2), "{names}");
        assert!(first.is_new);

        let second = init(&cluster, names).await.unwrap();
        assert_eq!((second.id, second.is_new), (first.id, false));
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_of_init_start_one_cluster() {
    let cluster = waiting("abc", "abc").await;
    let (first, second) = tokio::join!(init(&cluster, "abc"), init(&cluster, "abc"));

    assert_eq!(first.unwrap().id, second.unwrap().id);
    assert_eq!(cluster.write('a', "seed", 1).await, 1);
    assert_eq!(cluster.write('c', "seed", 2).await, 1);
}

#[tokio::test(start_paused = true)]
async fn init_names_a_missing_voter_and_waits_for_it() {
    let mut cluster = waiting("ab", "abc").await;
    let operator = observer(&cluster, "abc").await;
    let obstacle = init_on(&operator, LONG).await.unwrap_err();
    assert!(obstacle.contains("does not reach c ("), "{obstacle}");

    let late = async {
        sleep(Duration::from_secs(10)).await;
        start(&mut cluster, "c", "abc", None).await;
    };
    let (result, ()) = tokio::join!(init_on(&operator, LONG), late);
    assert!(result.unwrap().is_new);
}

#[tokio::test(start_paused = true)]
async fn init_needs_to_reach_only_one_voter_itself() {
    let cluster = waiting("abc", "abc").await;
    let operator = observer(&cluster, "abc").await;
    for name in "ab".chars() {
        cluster.net.cut(operator.local_addr(), addr_of(name));
    }

    assert!(init_on(&operator, LONG).await.unwrap().is_new);
}

/// Each would otherwise start a cluster of its own.
#[tokio::test(start_paused = true)]
async fn init_refuses_voters_that_list_only_themselves() {
    let mut cluster = SimCluster::new(1);
    for name in ["a", "b", "c"] {
        start(&mut cluster, name, name, None).await;
    }

    let obstacle = init(&cluster, "abc").await.unwrap_err();
    assert!(obstacle.contains("with the same list"), "{obstacle}");
    assert_eq!(still_empty(&cluster).await, "abc");
}

#[tokio::test(start_paused = true)]
async fn neither_init_nor_the_id_starts_a_cluster_on_temporary_storage() {
    let mut cluster = waiting("a", "abc").await;
    let id = cluster.node('a').node_id();
    start(&mut cluster, "b", "abc", Some(id)).await;
    let in_memory = networked("abc").name('c').in_memory();
    let in_memory = in_memory.simulated(&cluster.net).start().await.unwrap();

    let obstacle = init(&cluster, "abc").await.unwrap_err();
    assert!(obstacle.contains("c keeps its data on temp"), "{obstacle}");
    assert_eq!(still_empty(&cluster).await, "ab");
    assert!(
        error_of_call(&in_memory)
            .await
            .contains("persistent volume")
    );
}

#[tokio::test(start_paused = true)]
async fn init_needs_an_admin_ticket_for_all_namespaces() {
    let cluster = waiting("abc", "abc").await;
    let join = async |scope| {
        let ticket = networked("abc").ticket_for(scope).unwrap();
        Network::join_simulated(ticket, &cluster.net).await.unwrap()
    };

    for (scope, denied) in [
        (TicketScope::run(), Denied::Permission(Permission::Admin)),
        (TicketScope::admin().namespace("shop"), Denied::Namespace),
    ] {
        let holder = join(scope).await;
        assert_eq!(init_cluster(&holder, drop).await, Err(denied));

        // The voters do not rely on the client's own check.
        let unchecked = crate::engine::peer::bootstrap::init::run(&holder.node.links, drop);
        assert!(timeout(LONG, unchecked).await.is_err());
    }

    let admin = join(TicketScope::admin()).await;
    assert!(init_on(&admin, LONG).await.unwrap().is_new);
}

#[tokio::test(start_paused = true)]
async fn ticket_of_a_lost_cluster_starts_no_new_one() {
    let mut cluster = initialized("a").await;
    let ticket = cluster.node('a').ticket_for(TicketScope::admin()).unwrap();
    cluster.lose_disk('a');
    start(&mut cluster, "a", "a", None).await;

    let admin = Network::join_simulated(ticket, &cluster.net).await.unwrap();
    let obstacle = init_on(&admin, LONG).await.unwrap_err();
    assert!(obstacle.contains("issued by the cluster"), "{obstacle}");
}

#[tokio::test(start_paused = true)]
async fn permission_ends_with_its_call() {
    // `a` and `b` have permits for as long as the call lasts, and `c` refuses them.
    let mut cluster = waiting("ab", "abc").await;
    let in_memory = networked("abc").name('c').in_memory();
    let in_memory = in_memory.simulated(&cluster.net).start().await.unwrap();
    init(&cluster, "abc").await.unwrap_err();

    sleep(Duration::from_secs(3)).await;
    in_memory.shutdown().await;
    let willing = networked("abc").empty_disk(crate::EmptyDisk::Bootstrap);
    cluster.start_with('c', willing).await.unwrap();
    assert_eq!(still_empty(&cluster).await, "abc");
}

#[tokio::test(start_paused = true)]
async fn interrupted_init_leaves_nothing_that_outlasts_the_disks() {
    for step in 0..16 {
        let mut cluster = waiting("abc", "abc").await;
        let delay = Duration::from_millis(20);
        cluster.net.set_delay(delay, delay);

        let operator = observer(&cluster, "abc").await;
        let _ = init_on(&operator, step * 3 * delay).await;
        cluster.net.kill(operator.local_addr());

        for name in "abc".chars() {
            cluster.lose_disk(name);
        }
        start(&mut cluster, "abc", "abc", None).await;
        assert_eq!(still_empty(&cluster).await, "abc", "step {step}");
    }
}

#[tokio::test(start_paused = true)]
async fn init_outlasts_the_restart_of_any_voter() {
    for (name, step) in (0..16).flat_map(|step| [('a', step), ('c', step)]) {
        let mut cluster = waiting("abc", "abc").await;
        let delay = Duration::from_millis(20);
        cluster.net.set_delay(delay, delay);

        let operator = observer(&cluster, "abc").await;
        let restart = async {
            sleep(step * 3 * delay).await;
            cluster.cut_power(name);
            start(&mut cluster, &name.to_string(), "abc", None).await;
        };
        let (result, ()) = tokio::join!(init_on(&operator, LONG), restart);

        let id = result.unwrap().id;
        assert_eq!(cluster.write(name, "seed", 1).await, 1);
        assert_eq!(cluster_of(cluster.node(name)), Some(id), "{name} {step}");
    }
}

#[tokio::test(start_paused = true)]
async fn init_changes_nothing_beside_a_voter_that_has_data() {
    for (survivor, lost) in [('a', "bc"), ('c', "ab")] {
        let mut cluster = initialized("abc").await;
        sleep(LONG).await;
        let id = cluster_of(cluster.node(survivor)).unwrap();
        for name in lost.chars() {
            cluster.lose_disk(name);
        }
        start(&mut cluster, lost, "abc", None).await;

        let is_new = false;
        assert_eq!(init(&cluster, "abc").await, Ok(Initialized { id, is_new }));

        cluster.kill(survivor);
        let obstacle = init(&cluster, "abc").await.unwrap_err();
        let missing = format!("does not reach {survivor} (");
        assert!(obstacle.contains(&missing), "{obstacle}");
        assert_eq!(still_empty(&cluster).await, lost);
    }
}

/// An edited StatefulSet restarts its last pod, and then waits until that is ready.
#[tokio::test(start_paused = true)]
async fn id_on_any_one_voter_starts_the_cluster() {
    for (edited, listed) in [('a', "a"), ('a', "abc"), ('c', "abc"), ('e', "abcde")] {
        let mut cluster = waiting(listed, listed).await;
        let id = cluster.node('a').node_id();

        cluster.kill(edited);
        start(&mut cluster, &edited.to_string(), listed, Some(id)).await;
        assert_eq!(cluster.write(edited, "seed", 1).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn id_that_stays_in_place_starts_no_second_cluster() {
    for lost in ["a", "c", "ab", "bc", "abc"] {
        let mut cluster = waiting("a", "abc").await;
        let id = Some(cluster.node('a').node_id());
        start(&mut cluster, "bc", "abc", id).await;
        cluster.write('a', "seed", 1).await;
        assert_eq!(still_empty(&cluster).await, "");

        // The survivors are down at first, so that the empty voters cannot see the cluster.
        let disks: Vec<_> = lost.chars().map(|it| (it, cluster.lose_disk(it))).collect();
        let survivors: String = cluster.nodes.keys().collect();
        survivors.chars().for_each(|name| cluster.kill(name));
        start(&mut cluster, lost, "abc", id).await;
        assert_eq!(still_empty(&cluster).await, lost);

        start(&mut cluster, &survivors, "abc", id).await;
        assert_eq!(still_empty(&cluster).await, lost);

        for (name, disk) in disks {
            cluster.kill(name);
            cluster.disks.insert(name, disk);
        }
        start(&mut cluster, lost, "abc", id).await;
        assert_eq!(cluster.write('b', "seed", 2).await, 1, "{lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn id_of_no_voter_is_reported() {
    let mut cluster = SimCluster::new(1);
    start(&mut cluster, "a", "a", Some(NodeId::from_u64(7))).await;

    let reason = error_of_call(cluster.node('a')).await;
    assert!(
        reason.contains("0007 belongs to no empty voter"),
        "{reason}"
    );
}

#[tokio::test(start_paused = true)]
async fn nodes_without_a_quorum_of_disks_say_why_and_do_not_offer_init() {
    for lost in ["bc", "abc"] {
        let mut cluster = initialized("abc").await;
        let observer = observer(&cluster, "abc").await;
        assert!(observer.ready().await);

        for name in lost.chars() {
            cluster.lose_disk(name);
        }
        start(&mut cluster, lost, "abc", None).await;
        assert_eq!(still_empty(&cluster).await, lost);

        // Once all disks are lost, only the observer remembers the cluster.
        let voters = cluster.nodes.values().filter(|_| lost != "abc");
        for node in voters.chain([&observer]) {
            let reason = error_of_call(node).await;
            assert!(reason.contains("docs/recovery.md"), "{reason}");
            assert!(!reason.contains("once init"), "{reason}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sole_voter_grows_to_three_without_another_init() {
    let mut cluster = initialized("a").await;
    cluster.kill('a');
    start(&mut cluster, "bca", "abc", None).await;
    cluster.ready('a').await;

    let voters = "abc".chars().map(|name| (name, addr_of(name).to_string()));
    sleep(LONG).await;
    cluster.node('a').set_voters(voters).await.unwrap();
    assert_eq!(cluster.write('c', "seed", 2).await, 1);
}
