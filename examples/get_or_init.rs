//! Cluster-wide initialization: one replica creates a bucket, and all replicas get its name.
//!
//! ```console
//! $ cargo run --example get_or_init
//! ```
//!
//! Each replica runs `serve`. `main` starts three of them, kills them all, and restarts one.

mod replicas;

use std::error::Error;
use std::time::Duration;

use raft_once::{Network, Once};
use replicas::Replicas;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Storage {
    bucket: String,
    shards: u32,
}

async fn serve(name: &str, network: &Network) -> Result<(), Box<dyn Error>> {
    let cell = Once::<Storage>::writer(network, "storage");
    let storage = cell.get_or_try_init(|| create(name)).await?;
    println!(
        "{name} uses {} with {} shards",
        storage.bucket, storage.shards
    );
    // Keep running, because the other replicas need this voter for a quorum.
    network.stopped().await;
    Ok(())
}

/// Stands for a request to an object store.
async fn create(name: &str) -> std::io::Result<Storage> {
    println!("{name} creates the bucket");
    tokio::time::sleep(Duration::from_millis(300)).await;
    let bucket = format!("bucket-{:08x}", rand::random::<u32>());
    Ok(Storage { bucket, shards: 16 })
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
    let (mut creations, mut used) = (0, Vec::new());
    replicas.wait_for(|line| {
        creations += u32::from(line.contains("creates"));
        used.extend(parse_storage(line));
        (used.len() == 3).then_some(())
    })?;

    // The value is on the disk, so a replica can restart without a quorum.
    tokio::time::sleep(Duration::from_secs(1)).await;
    for name in ["a", "b", "c"] {
        replicas.kill(name)?;
    }
    replicas.start("a")?;
    used.push(replicas.wait_for(parse_storage)?);
    if creations != 1 || used.iter().any(|storage| *storage != used[0]) {
        return Err(format!("{creations} buckets were created, and {used:?} are used").into());
    }
    Ok(())
}

fn parse_storage(line: &str) -> Option<String> {
    Some(line.split_once(" uses ")?.1.into())
}
