//! The cost of leases, and the time until a dead holder is replaced: `cargo bench --bench leases`.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::iter;
use harness::cluster::Cluster;
use harness::samples::Samples;
use harness::{print_latencies, proc};
use raft_once::Network;
use raft_once::lease::{Lease, Leases};

mod harness;

const ROUNDS: usize = 1_000;
const HELD: usize = 10_000;
const CPU_WINDOW: Duration = Duration::from_secs(30);

async fn percent_of_a_core() -> f64 {
    let cpu_time = || proc::cpu_time(std::process::id()).expect("this needs Linux");
    let before = cpu_time();
    tokio::time::sleep(CPU_WINDOW).await;
    100.0 * (cpu_time() - before).div_duration_f64(CPU_WINDOW)
}

#[tokio::main]
async fn main() {
    let cluster = Cluster::start().await;
    let leases = Leases::new(&cluster.observer, "bench");

    let mut samples = Samples::default();
    for _ in 0..ROUNDS {
        let start = Instant::now();
        let lease = leases.acquire("a").await.expect("the lease is free");
        lease.release().await.expect("a quorum is up");
        samples.record(start.elapsed());
    }
    print_latencies("acquire and release", &samples);

    let idle = percent_of_a_core().await;
    let start = Instant::now();
    let acquire = |n: usize| leases.acquire(format!("held {n}"));
    let held: Vec<_> = iter(0..HELD)
        .map(acquire)
        .buffer_unordered(64)
        .collect()
        .await;
    println!("{HELD} leases acquired in {:?}", start.elapsed());
    // Lets the background work of those writes finish.
    tokio::time::sleep(CPU_WINDOW).await;
    let busy = percent_of_a_core().await;
    println!(
        "3 voters and a holder, of one core: idle {idle:.1} %, with {HELD} leases {busy:.1} %"
    );
    assert!(held.iter().flatten().all(Lease::is_held));

    let ticket = cluster.voters[0].ticket();
    let holder = tokio::runtime::Runtime::new().expect("a runtime");
    let hold = holder.spawn(async move {
        let network = Network::join(ticket).await.expect("the observer joins");
        let leases = Leases::new(&network, "takeover");
        leases.acquire("a").await.expect("the lease is free")
    });
    let lease = hold.await.expect("the holder does not panic");
    // Like a crash: the holder neither renews nor releases.
    holder.shutdown_background();
    let killed_at = Instant::now();
    let next = Leases::new(&cluster.observer, "takeover")
        .acquire("a")
        .await;
    println!("a dead holder is replaced after {:?}", killed_at.elapsed());
    assert!(next.expect("a quorum is up").token() > lease.token());
    drop(held);
    cluster.stop().await;
}
