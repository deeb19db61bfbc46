//! Many waiters in the FIFO queue of one lock.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use raft_once::Network;
use raft_once::lease::Leases;

use super::leases::{Contended, HANDOVERS_MAX, leases};
use crate::bench::Bench;
use crate::row::{Bound, Via};

/// As long as the default TTL, so that it includes the renewals and every periodic check.
const IDLE_DURATION: Duration = Duration::from_secs(15);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);

pub async fn on_voter(b: &Bench) -> Result<()> {
    queue(b, Via::Voter, &b.voter).await
}

pub async fn on_observer(b: &Bench) -> Result<()> {
    queue(b, Via::Observer, &b.observer).await
}

async fn queue(b: &Bench, via: Via, node: &Network) -> Result<()> {
    let (leases, name) = (leases(node).in_order(), b.inputs.name());
    let mut lock = Contended::new(leases.acquire(&name).await?);

    // The other rows need the waiters even if this one is excluded or over its budget.
    let mut missing = b.size;
    let mut join = async || {
        lock.add_waiters(&leases, &name, std::mem::take(&mut missing));
        until_waiting(&leases, b.size).await
    };
    b.row(via, "join, for each")
        .once_for(b.size)
        .time(&mut join)
        .await;
    join().await?;

    if via == Via::Observer {
        let idle = async || {
            tokio::time::sleep(IDLE_DURATION).await;
            Ok(())
        };
        b.row(via, "idle")
            .within(Bound::CoreShare(0.02))
            .at_most(1)
            .time(idle)
            .await;
    }

    let claim = async || b.claim(node).await;
    b.row(via, "claim beside them").time(claim).await;

    let row = b.row(via, "handover").paced().at_most(HANDOVERS_MAX);
    row.time(async || lock.hand_over().await).await;
    Ok(())
}

/// Polls the queue, rarely enough that the polls are a small part of the cost of joining it.
async fn until_waiting(leases: &Leases, count: usize) -> Result<()> {
    let start = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL_MIN.max(start.elapsed() / 5)).await;

        // Thousands of calls that join at the same time can overload the node.
        match leases.queues().await {
            Ok(queues) if queues.iter().any(|queue| queue.waiting.len() == count) => return Ok(()),
            Err(error) if !error.is_retryable() => return Err(error.into()),
            _ => {}
        }
    }
}

/// Checks that calls which one node polls in order are granted in that order.
pub async fn order(b: &Bench) -> Result<()> {
    for (via, node) in b.nodes() {
        let leases = leases(node).in_order();
        let take_turns = async || {
            let (name, granted) = (b.inputs.name(), RefCell::new(Vec::new()));
            let held = leases.acquire(&name).await?;
            let waiter = async |number: usize| {
                let lease = leases.acquire(&name).await?;
                granted.borrow_mut().push(number);
                anyhow::Ok(lease.release().await?)
            };
            let release = async {
                until_waiting(&leases, b.size).await?;
                Ok(held.release().await?)
            };
            tokio::try_join!(try_join_all((0..b.size).map(waiter)), release)?;

            let granted = granted.into_inner();
            ensure!(granted.is_sorted(), "granted as {:?} ...", &granted[..5]);
            Ok(())
        };
        b.row(via, "join + acquire + release, for each")
            .once_for(b.size)
            .time(take_turns)
            .await;
    }
    Ok(())
}
