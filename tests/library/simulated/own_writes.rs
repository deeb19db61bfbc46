//! A node reads its own writes through any handle.

use raft_once::testing::Cluster;
use raft_once::{Once, OnceMap};

use crate::support::simulated::ms;

#[tokio::test(start_paused = true)]
async fn new_handle_reads_what_a_dropped_one_wrote() {
    let cluster = Cluster::start(3).await.unwrap();
    cluster.net().set_delay(ms(1), ms(10));
    let mut nodes = cluster.voters().to_vec();
    nodes.push(cluster.observer().await.unwrap());
    for (n, node) in (0..32).zip(nodes.iter().cycle()) {
        let id = format!("cell {n}");
        let writer = || Once::<u32>::writer(node, &*id);
        match n / 4 % 4 {
            0 => _ = writer().write(n).await.unwrap(),
            1 => _ = writer().claim(n).await.unwrap(),
            2 => _ = writer().get_or_init(async || n).await.unwrap(),
            _ => _ = writer().get_or_init_exclusive(async || n).await.unwrap(),
        }
        assert_eq!(Once::<u32>::reader(node, &*id).read(), Some(n), "{id}");

        let map = || OnceMap::<u32, u32>::writer(node, "map");
        let version = map().write(n, n).await.unwrap();
        assert!(map().version() >= version, "{id}");
        assert_eq!(map().get(&n).await, Ok(Some(n)), "{id}");
    }
}
