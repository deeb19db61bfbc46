//! Write latency during rolling restarts: `cargo bench --bench restarts`.

use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::print_latencies;
use harness::samples::Samples;
use raft_once::Once;

mod harness;

const ROUNDS: usize = 10;
const RESTART_INTERVAL: Duration = Duration::from_millis(500);

#[tokio::main]
async fn main() {
    let mut cluster = Cluster::start().await;
    let observer = cluster.observer.clone();
    let writer = tokio::spawn(async move {
        let mut samples = Samples::default();
        for n in 0_u64.. {
            let start = Instant::now();
            let cell = Once::<u64>::writer(&observer, n.to_string());
            if cell.write(n).await.is_err() {
                break;
            }
            samples.record(start.elapsed());
        }
        samples
    });
    let voters = cluster.voters.len();
    for round in 0..ROUNDS {
        for index in 0..voters {
            cluster.restart(index).await;
            tokio::time::sleep(RESTART_INTERVAL).await;
        }
        println!("round {round}");
    }
    // The last write fails, which ends the measurement.
    cluster.stop().await;
    let samples = writer.await.expect("the writer does not panic");
    print_latencies(
        &format!("writes during {} restarts", ROUNDS * voters),
        &samples,
    );
}
