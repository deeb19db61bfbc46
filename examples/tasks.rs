//! A migration that every replica of a service requests, and exactly one runs.
//!
//! ```console
//! $ cargo run --example tasks
//! ```
//!
//! Six replicas, three voters and three observers, run the same task concurrently. One wins the
//! claim and migrates, while the others wait for its result. A replica that starts later continues
//! immediately.

use std::error::Error;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use raft_once::task::{Ran, State, Tasks};
use raft_once::{Network, Secret};

static MIGRATIONS: AtomicU32 = AtomicU32::new(0);

/// Runs on every replica at startup.
async fn migrate(replica: String, network: &Network) -> Result<(), Box<dyn Error>> {
    let tasks = Tasks::new(network, "shop").identity(&replica);
    let migration = tasks.task("migrate to 7");
    let ran = migration.run(|_| async {
        MIGRATIONS.fetch_add(1, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_millis(300)).await;
        Ok::<_, std::io::Error>(())
    });
    // At most one replica runs the closure, and `Succeeded` means that it returned `Ok`. If that
    // replica dies first, the others get `Abandoned`, and an operator must check the database.
    match ran.await? {
        Ran::Here(here) => here.result?,
        Ran::Elsewhere(status) if status.state == State::Succeeded => {
            let executor = status.executor.unwrap_or_default();
            println!("{replica}: {executor} has migrated");
        }
        Ran::Elsewhere(status) => return Err(format!("{replica}: {:?}", status.state).into()),
    }
    println!("{replica}: starts with the new tables");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut nodes = start_voters("shop").await?;
    for n in 0..3 {
        nodes.push(Network::join(nodes[n].ticket()).await?);
    }
    let replicas = nodes.iter().enumerate();
    let migrations = replicas.map(|(n, node)| migrate(format!("replica {n}"), node));
    futures::future::try_join_all(migrations).await?;
    migrate("a late replica".into(), &nodes[4]).await?;
    for node in &nodes {
        node.shutdown().await;
    }
    match MIGRATIONS.load(Ordering::SeqCst) {
        1 => Ok(()),
        n => Err(format!("{n} migrations were started").into()),
    }
}

/// Starts three in-memory voters in this process, on free loopback ports. A real service runs one
/// voter per machine with a `data_dir`, and reads the addresses and the secret from its settings.
async fn start_voters(network: &str) -> Result<Vec<Network>, Box<dyn Error>> {
    let bind = || UdpSocket::bind("127.0.0.1:0");
    // All three are bound before any is released, so that no two ports are the same.
    let sockets = [bind()?, bind()?, bind()?];
    let mut addrs = Vec::new();
    for (name, socket) in ["a", "b", "c"].into_iter().zip(&sockets) {
        addrs.push((name, socket.local_addr()?.to_string()));
    }
    drop(sockets);
    let secret = Secret::generate();
    let mut voters = Vec::new();
    for (name, _) in &addrs {
        let voter = Network::builder(network)
            .voters(addrs.clone())
            .name(*name)
            .secret(secret.clone())
            .in_memory();
        voters.push(voter.start().await?);
    }
    Ok(voters)
}
