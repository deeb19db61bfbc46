//! A program that uses a cluster through the library: `client TICKET-FILE NAME`.
//!
//! `.ci/old-once` builds it with the library of the latest release, and the tests have it as a
//! module, so it uses only what both libraries have.

use std::time::Duration;

use raft_once::lease::Leases;
use raft_once::{Claim, Network, Once, Pending, Ticket};

/// Long enough for a Raft election on a busy machine.
const LEASE_TTL: Duration = Duration::from_secs(120);

/// A winner waits this long, so that others win the next cells.
const WINNER_BACKOFF: Duration = Duration::from_millis(40);

/// The cells that all clients race for.
pub(crate) fn cell(network: &Network, number: usize) -> Once<String> {
    Once::writer(network, format!("race-{number}"))
}

#[allow(dead_code, reason = "tests have this file as a module")]
#[tokio::main]
async fn main() {
    // It ends with the test, even if the test is killed.
    std::thread::spawn(|| {
        let _ = std::io::read_to_string(std::io::stdin());
        std::process::exit(0);
    });
    let args: Vec<String> = std::env::args().collect();
    let ticket = std::fs::read_to_string(&args[1]).expect("a ticket");
    run(&ticket, &args[2], |line| println!("{line}")).await;
}

/// Claims one cell at a time, and reports each winner.
pub(crate) async fn run(ticket: &str, name: &str, report: impl Fn(String)) {
    let ticket: Ticket = ticket.trim().parse().expect("a ticket");
    let network = Network::join(ticket).await.expect("a node");
    let leases = Leases::new(&network, "clients").ttl(LEASE_TTL);
    let lease = leases.acquire(name).await.expect("a lease");
    for number in 0..=usize::MAX {
        let cell = cell(&network, number);
        let mut pending = Pending::from(name.to_string());
        let winner = loop {
            match cell.claim_pending(&mut pending).await {
                Ok(Claim::Won(_)) => break name.to_string(),
                Ok(Claim::Lost { winner, .. }) => break winner,
                // Retries with the same proposal.
                Err(error) if error.is_retryable() => {}
                Err(error) => break error.to_string(),
            }
        };
        let has_won = winner == name;
        report(if lease.is_held() {
            winner
        } else {
            "the lease is lost".into()
        });
        if has_won {
            tokio::time::sleep(WINNER_BACKOFF).await;
        }
    }
}
