use raft_once::Network;
use raft_once::task::Tasks;

/// Every replica calls this before it serves. After an error, stay up and call it again.
async fn migrate_once(network: &Network) -> Result<(), Box<dyn std::error::Error>> {
    let task = Tasks::new(network, "orders").task("migrate to 7");
    task.ensure(|_| migrate()).await?;
    Ok(())
}

async fn migrate() -> Result<(), std::io::Error> {
    Ok(()) // your migration
}
