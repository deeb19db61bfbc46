//! Leader election among the replicas of a service. A leader that restarts keeps its lease, and a
//! dead one is replaced.
//!
//! ```console
//! $ cargo run --example election
//! ```
//!
//! Each replica runs `serve`. `main` starts three of them, and kills the leader.

mod replicas;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use raft_once::Network;
use raft_once::lease::{Lease, Leases};
use replicas::Replicas;

/// Short, so that the example finishes quickly. The default of 15 seconds survives longer network
/// faults.
const TTL: Duration = Duration::from_secs(3);

async fn serve(name: &str, network: &Network) -> Result<(), Box<dyn Error>> {
    let leases = Leases::new(network, "shop").identity(name).ttl(TTL);
    leases.lead("leader", |lease| work(name, lease)).await?;
    Ok(())
}

/// Runs only on the lease holder. Send the fencing token with each write: a database that rejects
/// tokens lower than the highest it has seen is safe from a paused holder whose lease has expired.
async fn work(name: &str, lease: Arc<Lease>) {
    println!("{name} leads, with token {}", lease.token());
    std::future::pending::<()>().await;
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    if let Some((name, network)) = replicas::start().await? {
        return serve(&name, &network).await;
    }
    let mut replicas = Replicas::new()?;
    for name in ["a", "b", "c"] {
        replicas.start(name)?;
    }
    let (first, token) = replicas.wait_for(parse_leader)?;
    replicas.kill(&first)?;
    replicas.start(&first)?;
    let (restarted, newer) = replicas.wait_for(parse_leader)?;
    if restarted != first || newer <= token {
        return Err(format!("{first} restarted, but {restarted} leads with token {newer}").into());
    }
    replicas.kill(&first)?;
    let (next, newest) = replicas.wait_for(parse_leader)?;
    if next == first || newest <= newer {
        return Err(format!("{first} is dead, and {next} leads with token {newest}").into());
    }
    Ok(())
}

/// Parses "a leads, with token 7".
fn parse_leader(line: &str) -> Option<(String, u64)> {
    let (name, token) = line.split_once(" leads, with token ")?;
    Some((name.into(), token.parse().ok()?))
}
