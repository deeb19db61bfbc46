//! Replicas of a service share 16 shards evenly. When one dies, the others take its shards.
//!
//! ```console
//! $ cargo run --example shares
//! ```
//!
//! Each replica runs `serve`. `main` starts three of them, and kills one.

mod replicas;

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use raft_once::Network;
use raft_once::lease::{Change, Leases};
use replicas::Replicas;

const SHARDS: u32 = 16;

/// Short, so that the example finishes quickly. The default of 15 seconds survives longer network
/// faults.
const TTL: Duration = Duration::from_secs(3);

async fn serve(name: &str, network: &Network) -> Result<(), Box<dyn Error>> {
    let leases = Leases::new(network, "shards").identity(name).ttl(TTL);
    let mut share = leases.share(0..SHARDS).await?;
    while let Some(change) = share.next().await {
        match change {
            // Start working on the shard, and send the fencing token with each write.
            Change::Gained(shard, _token) => println!("{name} has {shard}"),
            // Stop working on the shard before calling `next`, which releases it to another replica.
            Change::Lost(shard) => println!("{name} leaves {shard}"),
        }
    }
    Ok(())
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
    let mut owners = BTreeMap::new();
    wait_until_balanced(&replicas, &mut owners, &["a", "b", "c"])?;
    replicas.kill("b")?;
    owners.retain(|_, owner| owner != "b");
    wait_until_balanced(&replicas, &mut owners, &["a", "c"])
}

/// Waits until the replicas in `names` own all shards, in counts that differ by at most one.
fn wait_until_balanced(
    replicas: &Replicas,
    owners: &mut BTreeMap<u32, String>,
    names: &[&str],
) -> Result<(), Box<dyn Error>> {
    replicas.wait_for(|line| {
        let (name, change) = line.split_once(' ')?;
        let (event, shard) = change.split_once(' ')?;
        let shard = shard.parse().ok()?;
        match event {
            "has" => owners.insert(shard, name.into()),
            _ => owners.remove(&shard),
        };
        let count = |name: &&str| owners.values().filter(|owner| owner == name).count();
        let counts: Vec<usize> = names.iter().map(count).collect();
        let (least, most) = (counts.iter().min()?, counts.iter().max()?);
        let is_even = owners.len() == SHARDS as usize && most - least <= 1;
        is_even.then(|| println!("-- {names:?} have {counts:?} shards"))
    })
}
