//! A write's future is copied once for each `async fn` above it, in the caller's code too, so its
//! size is a cost of every write.

use raft_once::{Once, OnceMap};

use super::network;

const FUTURE_BYTES_MAX: usize = 6 * 1024;

#[tokio::test]
async fn futures_of_writes_stay_small() {
    let network = network().await;
    let cell = Once::<u64>::writer(&network, "cell");
    let map = OnceMap::<u64, u64>::writer(&network, "map");
    for (call, bytes) in [
        ("Once::write", size_of_val(&cell.write(1))),
        ("Once::claim", size_of_val(&cell.claim(1))),
        ("OnceMap::claim", size_of_val(&map.claim(1, 1))),
    ] {
        assert!(bytes <= FUTURE_BYTES_MAX, "{call} takes {bytes} bytes");
    }
    network.shutdown().await;
}
