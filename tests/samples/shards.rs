use raft_once::Network;
use raft_once::lease::{Change, Leases};

/// Works on a fair part of 64 shards: on more when another replica dies, on fewer when one joins.
async fn work(network: &Network) -> Result<(), Box<dyn std::error::Error>> {
    let mut share = Leases::new(network, "shards").share(0..64).await?;
    while let Some(change) = share.next().await {
        match change {
            Change::Gained(shard, token) => println!("shard {shard} is mine, with token {token}"),
            Change::Lost(shard) => println!("shard {shard} goes to another replica"),
        }
    }
    Ok(())
}
