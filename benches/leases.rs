//! The cost of leases, and the time until a dead holder is replaced: `cargo bench --bench leases`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::iter;
use harness::cluster::Cluster;
use harness::samples::Samples;
use harness::{print_latencies, proc};
use raft_once::lease::{Lease, Leases};
use raft_once::{Network, Ticket};

mod harness;

const ROUNDS: usize = 1_000;
const HELD: usize = 10_000;
const CPU_WINDOW: Duration = Duration::from_secs(30);
/// Makes this program the holder that [`measure_takeover`] kills.
const HOLDER_TICKET: &str = "BENCH_HOLDER_TICKET";

async fn percent_of_a_core() -> f64 {
    let cpu_time = || proc::cpu_time(std::process::id()).expect("this needs Linux");
    let before = cpu_time();
    tokio::time::sleep(CPU_WINDOW).await;
    100.0 * (cpu_time() - before).div_duration_f64(CPU_WINDOW)
}

/// Takes the lease, prints its token, and holds it until this process is killed or its parent ends.
async fn hold(ticket: Ticket) {
    let network = Network::join(ticket).await.expect("the observer joins");
    let lease = Leases::new(&network, "takeover").acquire("a").await;
    let lease = lease.expect("the lease is free");
    println!("{}", lease.token().as_u64());
    let _ = std::io::stdin().read_line(&mut String::new());
}

/// The holder is a process, because a node sends heartbeats from its own thread, which would
/// outlive a runtime that this process shuts down.
async fn measure_takeover(cluster: &Cluster) {
    let mut holder = Command::new(std::env::current_exe().expect("this program's path"))
        .env(HOLDER_TICKET, cluster.voters[0].ticket().to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the holder starts");
    let mut line = String::new();
    let mut output = BufReader::new(holder.stdout.take().expect("it is piped"));
    output.read_line(&mut line).expect("the holder's output");
    let token: u64 = line.trim().parse().expect("the holder prints its token");
    holder.kill().expect("the holder is running");
    let killed_at = Instant::now();
    holder.wait().expect("the holder exits");

    let leases = Leases::new(&cluster.observer, "takeover");
    let next = leases.acquire("a").await.expect("a quorum is up");
    println!("a dead holder is replaced after {:?}", killed_at.elapsed());
    assert!(next.token().as_u64() > token);
}

#[tokio::main]
async fn main() {
    if let Ok(ticket) = std::env::var(HOLDER_TICKET) {
        return hold(ticket.parse().expect("a ticket")).await;
    }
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

    measure_takeover(&cluster).await;
    drop(held);
    cluster.stop().await;
}
