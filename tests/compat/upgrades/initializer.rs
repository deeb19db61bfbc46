//! A replica that initializes one cell exclusively: `initializer TICKET-FILE CELL`.
//!
//! `.ci/old-once` builds it with the library of a release. It prints `calling`, then
//! `running` if its initializer runs, and finally the cell's value. The initializer returns the
//! first line of stdin.

use raft_once::{Network, Once, Ticket};

#[tokio::main]
async fn main() {
    let args: Vec<String> = std::env::args().collect();
    let ticket = std::fs::read_to_string(&args[1]).expect("a ticket");
    let ticket: Ticket = ticket.trim().parse().expect("a ticket");
    let network = Network::join(ticket).await.expect("a node");
    assert!(network.ready().await);
    let cell = Once::<String>::writer(&network, &*args[2]);
    println!("calling");
    let value = cell.get_or_init_exclusive(|| async {
        println!("running");
        let line = tokio::task::spawn_blocking(|| std::io::stdin().lines().next());
        let line = line.await.expect("a thread").expect("a line");
        line.expect("text")
    });
    println!("{}", value.await.expect("a value"));
    network.shutdown().await;
}
