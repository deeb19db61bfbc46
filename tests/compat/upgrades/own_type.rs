//! A replica with a value type of its own: `own_type TICKET-FILE CELL`.
//!
//! `.ci/old-once` builds it with the library of a release. It claims the cell with the limits 1 and
//! 100, and prints the cell's value.

use raft_once::{Network, Once, OnceConfig, Ticket};

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Limits {
    min: u32,
    max: u32,
}

#[tokio::main]
async fn main() {
    let args: Vec<String> = std::env::args().collect();
    let ticket = std::fs::read_to_string(&args[1]).expect("a ticket");
    let ticket: Ticket = ticket.trim().parse().expect("a ticket");
    let network = Network::join(ticket).await.expect("a node");
    assert!(network.ready().await);

    let config = OnceConfig::new().type_name("old::Limits");
    let cell = Once::<Limits>::writer_with_config(&network, &*args[2], config);
    let _ = cell.claim(Limits { min: 1, max: 100 }).await.expect("a result");
    let limits = cell.wait().await.expect("a value");
    println!("{} {}", limits.min, limits.max);
    network.shutdown().await;
}
