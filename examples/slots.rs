//! Slot elections: three replicas compete for six slots, and each slot gets exactly one owner.
//!
//! ```console
//! $ cargo run --example slots
//! ```
//!
//! Each replica runs `serve`. `main` starts three of them, and counts the owners.

mod replicas;

use std::error::Error;
use std::time::Duration;

use raft_once::{Claim, Network, OnceError, OnceMap, Version};
use replicas::Replicas;

const SLOTS: u64 = 6;

async fn serve(name: &str, network: &Network) -> Result<(), Box<dyn Error>> {
    let proposers = OnceMap::<u64, String>::writer(network, "proposers");
    for slot in 0..SLOTS {
        if let Some(token) = elect(&proposers, slot, name).await? {
            println!("{name} owns slot {slot}, with fencing token {token}");
            // The work of a slot, during which another replica takes the next one.
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    println!("{name} is done");
    // Keep running, because the other replicas need this voter for a quorum.
    network.stopped().await;
    Ok(())
}

/// Returns the fencing token if this replica owns the slot.
async fn elect(
    proposers: &OnceMap<u64, String>,
    slot: u64,
    name: &str,
) -> Result<Option<Version>, OnceError> {
    loop {
        match proposers.claim(slot, name.to_string()).await {
            Ok(Claim::Won(version)) => return Ok(Some(version)),
            // After a restart, a replica loses to its own earlier claim.
            Ok(Claim::Lost {
                winner, version, ..
            }) => return Ok((winner == name).then_some(version)),
            // The claim may have won, which claiming the same value again reveals.
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error),
        }
    }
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
    let (mut owners, mut done) = (0, 0);
    replicas.wait_for(|line| {
        owners += u64::from(line.contains(" owns "));
        done += u32::from(line.ends_with(" is done"));
        (done == 3).then_some(())
    })?;
    if owners != SLOTS {
        return Err(format!("{SLOTS} slots have {owners} owners").into());
    }
    Ok(())
}
