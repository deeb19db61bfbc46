//! Voters that reach each other only through Docker's published ports.

use crate::support::container::cluster::{Cluster, NAMES};
use crate::support::container::engine::Engine;
use crate::support::ports::free_addr;

#[apply(test_case!)]
#[requires(DOCKER)]
fn voters_reconnect_after_their_containers_are_recreated() {
    let engine = Engine::with_image();
    // Docker isolates its networks from each other.
    let create = "for net in net a b c; do docker network create $P-$net; done >&2
                  docker network inspect -f '{{(index .IPAM.Config 0).Gateway}}' $P-net";
    let host = engine.sh(create).expect(0);
    let addrs = NAMES.map(|_| free_addr().replace("127.0.0.1", host.trim()));
    let voters = [0, 1, 2].map(|at| format!("{}={}", NAMES[at], addrs[at]));
    let cluster = Cluster::prepare(engine, voters.join(","));
    let serve = |at: usize| {
        let network = format!("--network $P-{} -p {}:7400/udp", NAMES[at], addrs[at]);
        cluster.serve_in(NAMES[at], &network);
    };
    (0..3).for_each(serve);
    cluster.init();
    cluster.until_healthy();
    for (at, name) in NAMES.iter().enumerate() {
        // The others redial while the port is not published.
        let remove = format!("docker rm -f $P-{name} && sleep 4");
        cluster.engine.sh(&remove).expect(0);
        serve(at);
        cluster.until_status(0, "all voters are up");
    }
    cluster.client("once run task -- true").expect(0);
}
