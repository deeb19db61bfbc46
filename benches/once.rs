//! Library reads and writes, beside the machine's own fsync and QUIC round trip, which bound a
//! durable write: `cargo bench --bench once`. Compare only figures from the same run.

use std::hint::black_box;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::load::{self, Load};
use harness::samples::Samples;
use harness::{format, print_latencies, temp_dir};
use iroh::endpoint::{Connection, Endpoint, presets};
use iroh::{EndpointAddr, RelayMode};
use raft_once::{Network, Once};

mod harness;

const VALUE: [u8; 200] = [7; 200];
const WARM_UP: Duration = Duration::from_secs(3);
const MEASUREMENT: Duration = Duration::from_secs(5);
const READS: u64 = 1_000_000_000;

#[tokio::main]
async fn main() {
    machine().await;
    reads().await;
    let cluster = Cluster::start().await;
    writes(&cluster).await;
    new_cells(&cluster).await;
    cluster.stop().await;
}

/// Repeats `operation` sequentially, and prints its latencies after the warm-up.
async fn measure(name: &str, mut operation: impl AsyncFnMut()) {
    let (start, mut samples) = (Instant::now(), Samples::default());
    while start.elapsed() < WARM_UP {
        operation().await;
    }
    while samples.elapsed() < MEASUREMENT {
        let began = Instant::now();
        operation().await;
        samples.record(began.elapsed());
    }
    print_latencies(name, &samples);
}

async fn machine() {
    let directory = temp_dir();
    let mut file = std::fs::File::create(directory.path().join("log")).expect("a file");
    let append = async || {
        file.write_all(&VALUE).expect("append");
        file.sync_data().expect("fsync");
    };
    measure("machine/append_fdatasync", append).await;
    let (connection, _endpoints) = connect().await;
    measure("machine/quic_round_trip", async || {
        round_trip(&connection).await;
    })
    .await;
}

/// Connects two endpoints on loopback, one of which echoes each stream.
async fn connect() -> (Connection, (Endpoint, Endpoint)) {
    const ALPN: &[u8] = b"raft-once/bench";
    let endpoint = || async {
        Endpoint::builder(presets::Minimal)
            .relay_mode(RelayMode::Disabled)
            .clear_address_lookup()
            .alpns(vec![ALPN.to_vec()])
            .clear_ip_transports()
            .bind_addr("127.0.0.1:0")
            .expect("an address")
            .bind()
            .await
            .expect("an endpoint")
    };
    let (client, server) = (endpoint().await, endpoint().await);
    let addr = EndpointAddr::new(server.id()).with_ip_addr(server.bound_sockets()[0]);
    let serving = server.clone();
    tokio::spawn(async move {
        let incoming = serving.accept().await.expect("a connection");
        let connection = incoming.await.expect("a handshake");
        while let Ok((mut send, mut receive)) = connection.accept_bi().await {
            tokio::spawn(async move {
                let request = receive.read_to_end(1024).await.expect("a request");
                send.write_all(&request).await.expect("a response");
                send.finish().expect("an open stream");
            });
        }
    });
    let connection = client.connect(addr, ALPN).await.expect("connected");
    (connection, (client, server))
}

async fn round_trip(connection: &Connection) {
    let (mut send, mut receive) = connection.open_bi().await.expect("a stream");
    send.write_all(&VALUE).await.expect("sent");
    send.finish().expect("an open stream");
    receive.read_to_end(1024).await.expect("a response");
}

async fn reads() {
    let network = Network::new("bench").await.expect("a node");
    let cell = Once::<u64>::writer(&network, "read");
    cell.write(42).await.expect("written");
    let tokio_cell = Arc::new(tokio::sync::OnceCell::new_with(Some(42_u64)));
    let print = |name: &str, nanos: f64| println!("{name:<42} mean {nanos:.2} ns");
    print(
        "read/arc_tokio_once_cell_get",
        load::mean_nanos(READS, || black_box(&tokio_cell).get().copied()),
    );
    print(
        "read/get_ref",
        load::mean_nanos(READS, || black_box(&cell).get_ref().copied()),
    );
    print(
        "read/read",
        load::mean_nanos(READS, || black_box(&cell).read()),
    );
    network.shutdown().await;
}

/// Measures writes to a cell that is already open and decided.
async fn writes(cluster: &Cluster) {
    let open = |node| Once::<Vec<u8>>::writer(node, "warm");
    let first = open(&cluster.voters[0]);
    first.write(VALUE.to_vec()).await.expect("written");
    let mut voters: Vec<&Network> = cluster.voters.iter().collect();
    voters.sort_by_key(|voter| voter.status().leader != Some(voter.node_id()));
    let (leader, follower) = (voters[0], voters[1]);
    for (name, node) in [
        ("durable_write/leader", leader),
        ("durable_write/other_voter", follower),
        ("durable_write/observer", &cluster.observer),
    ] {
        let cell = open(node);
        cell.wait().await.expect("decided");
        let write = async || {
            cell.write(VALUE.to_vec()).await.expect("written");
        };
        measure(name, write).await;
    }
    write_concurrently(open(leader), WARM_UP).await;
    let samples = write_concurrently(open(leader), MEASUREMENT).await;
    let rate = format::rate(samples.rate().expect("some writes"));
    println!("{:<42} {rate}", "durable_write/64_writers_of_one_cell");
}

async fn write_concurrently(cell: Once<Vec<u8>>, within: Duration) -> Samples {
    let load = Load {
        first: 0,
        count: u64::MAX,
        within,
        clients: 64,
        value_bytes: VALUE.len(),
    };
    let writes = load::run(load, move |_, _| {
        let cell = cell.clone();
        async move {
            cell.write(VALUE.to_vec()).await?;
            Ok(())
        }
    });
    writes.await.expect("written")
}

async fn new_cells(cluster: &Cluster) {
    let mut numbers = 0_u64..;
    let mut new_name = || format!("fresh-{}", numbers.next().expect("an endless range"));
    for (name, node) in [
        ("cell/open_to_online", &cluster.voters[1]),
        ("cell/open_to_online_observer", &cluster.observer),
    ] {
        let open = async || {
            let cell = Once::<u64>::reader(node, new_name());
            cell.when().online().await;
        };
        measure(name, open).await;
    }
    let decide = async || {
        let cell = Once::<u64>::writer(&cluster.voters[1], new_name());
        cell.write(42).await.expect("written");
    };
    measure("cell/fresh_cell_decided", decide).await;
}
