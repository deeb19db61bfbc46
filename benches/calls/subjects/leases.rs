//! Leases: beside many that are held, and with many waiters for one.

use anyhow::{Context, Result, ensure};
use raft_once::lease::{Lease, Leases};
use raft_once::{Network, OnceError};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::bench::Bench;
use crate::cluster::NAMESPACE;
use crate::row::Via::{self, Command, Http};

/// The handovers that a row may make, so that some waiters remain at every size.
pub const HANDOVERS_MAX: usize = 15;

pub fn leases(node: &Network) -> Leases {
    Leases::new(node, NAMESPACE)
}

/// Acquires a lease and releases it.
pub async fn lock(leases: &Leases, name: &str) -> Result<()> {
    let lease = leases.acquire(name).await?;
    ensure!(lease.is_held());
    Ok(lease.release().await?)
}

/// A lock that this process holds and also waits for.
pub struct Contended {
    held: Option<Lease>,
    waiters: JoinSet<Result<Lease, OnceError>>,
}

impl Contended {
    pub fn new(held: Lease) -> Self {
        let (held, waiters) = (Some(held), JoinSet::new());
        Self { held, waiters }
    }

    pub fn add_waiters(&mut self, leases: &Leases, name: &str, count: usize) {
        for _ in 0..count {
            let (leases, name) = (leases.clone(), name.to_owned());
            self.waiters
                .spawn(async move { leases.acquire(name).await });
        }
    }

    /// Releases the lock, and waits until a waiter has it.
    pub async fn hand_over(&mut self) -> Result<()> {
        let held = self.held.take().context("an earlier handover has failed")?;
        let token = held.token();
        held.release().await?;

        let next = self.waiters.join_next().await.context("no waiter")???;
        ensure!(next.token() > token);
        self.held = Some(next);
        Ok(())
    }
}

pub async fn contended(b: &Bench) -> Result<()> {
    for (via, node) in b.nodes() {
        let (leases, name) = (leases(node), b.inputs.name());
        let mut lock = Contended::new(leases.acquire(&name).await?);
        lock.add_waiters(&leases, &name, b.size);

        let row = b.row(via, "handover").paced().at_most(HANDOVERS_MAX);
        row.time(async || lock.hand_over().await).await;
    }
    Ok(())
}

pub async fn held(b: &Bench) -> Result<()> {
    let holder = leases(&b.observer);
    let (names, held) = b.fill(async |name| Ok(holder.acquire(name).await?)).await?;

    for (via, node) in b.nodes() {
        reads(b, via, &leases(node), &names).await;
        locks(b, via, &leases(node), &names).await;
        watches(b, via, &leases(node), &leases(b.other_node(via))).await?;
    }
    http(b, &names).await;

    let list = async || {
        ensure!(b.once("locks").await?.lines().count() >= b.size);
        Ok(())
    };
    b.row(Command, "locks").linear().time(list).await;

    let run = async || {
        b.once(&format!("lock {} -- true", b.inputs.name()))
            .await
            .map(drop)
    };
    b.row(Command, "lock").time(run).await;

    ensure!(held.iter().all(Lease::is_held));
    Ok(())
}

async fn reads(b: &Bench, via: Via, leases: &Leases, names: &[String]) {
    let holder = async || {
        ensure!(
            leases
                .holder(b.inputs.pick::<String>(names))
                .await?
                .is_some()
        );
        Ok(())
    };
    b.row(via, "holder").time(holder).await;

    let next_holder = async || {
        ensure!(
            leases
                .next_holder(b.inputs.pick::<String>(names), None)
                .await?
                .is_some()
        );
        Ok(())
    };
    b.row(via, "next_holder").time(next_holder).await;

    let holders = async || {
        ensure!(leases.holders().await?.len() == b.size);
        Ok(())
    };
    b.row(via, "holders").linear().time(holders).await;

    let queues = async || {
        ensure!(leases.queues().await?.len() == b.size);
        Ok(())
    };
    b.row(via, "queues").linear().time(queues).await;
}

async fn locks(b: &Bench, via: Via, leases: &Leases, names: &[String]) {
    let unordered = async || lock(leases, &b.inputs.name()).await;
    b.row(via, "acquire + release").time(unordered).await;

    let in_order = leases.in_order();
    let ordered = async || lock(&in_order, &b.inputs.name()).await;
    b.row(via, "in_order: acquire + release")
        .time(ordered)
        .await;

    let refused = async || {
        ensure!(leases.try_acquire(b.inputs.pick(names)).await?.is_none());
        Ok(())
    };
    b.row(via, "try_acquire, held").time(refused).await;

    let lead = async || {
        let work = async |lease: std::sync::Arc<Lease>| lease.is_held();
        ensure!(leases.lead(b.inputs.name(), work).await?);
        Ok(())
    };
    b.row(via, "lead").time(lead).await;
}

async fn watches(b: &Bench, via: Via, leases: &Leases, elsewhere: &Leases) -> Result<()> {
    let name = b.inputs.name();

    let mut one = leases.watch_holder(&name);
    one.next().await.context("the watch has ended")??;
    let follow_one = async || {
        let lease = elsewhere.acquire(&name).await?;
        ensure!(one.next().await.context("the watch has ended")??.is_some());
        lease.release().await?;
        ensure!(one.next().await.context("the watch has ended")??.is_none());
        Ok(())
    };
    b.row(via, "watch_holder + lock elsewhere")
        .time(follow_one)
        .await;
    drop(one);

    let mut all = leases.watch();
    let mut until_held = async |count| {
        while all.next().await.context("the watch has ended")??.len() != count {}
        anyhow::Ok(())
    };
    until_held(b.size).await?;
    let follow_all = async || {
        let lease = elsewhere.acquire(&name).await?;
        until_held(b.size + 1).await?;
        lease.release().await?;
        until_held(b.size).await
    };
    b.row(via, "watch + lock elsewhere")
        .linear()
        .time(follow_all)
        .await;
    Ok(())
}

async fn http(b: &Bench, names: &[String]) {
    let get = async || {
        let request = format!("GET /api/leases/{}", b.inputs.pick(names));
        ensure!(b.http_json(&request).await?["token"] != 0);
        Ok(())
    };
    b.row(Http, "GET").time(get).await;

    let list = async || {
        ensure!(b.http_json("GET /api/leases").await?["total"] == b.size);
        Ok(())
    };
    b.row(Http, "GET the first 1,000").time(list).await;

    let put = async |name: &str| {
        let request = format!("PUT /api/leases/{name}?id={name}&ttl=15s&strict=true");
        let lease: Value = serde_json::from_str(&b.http(&request, "holder", 200).await?)?;
        lease["token"].as_u64().context("no token")
    };
    let lock = async || {
        let name = b.inputs.name();
        let token = put(&name).await?;
        let request = format!("POST /api/leases/{name}/release?id={name}&token={token}");
        ensure!(b.http_json(&request).await?["token"] == 0);
        Ok(())
    };
    b.row(Http, "PUT + release").time(lock).await;

    let name = b.inputs.name();
    b.row(Http, "PUT, to renew")
        .time(async || put(&name).await.map(drop))
        .await;
}
