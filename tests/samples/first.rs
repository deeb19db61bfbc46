use raft_once::{Network, Once};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let network = Network::from_env().await?;
    let cell = Once::<u64>::writer(&network, "cluster-seed");
    // Waits for a quorum only if the seed is not decided yet.
    let seed = cell.get_or_init(async || rand::random()).await?;
    println!("the seed is {seed}");
    network.shutdown().await;
    Ok(())
}
