//! What a subject works with at one size: a cluster, inputs, and the rows that it has timed.

use std::cell::RefCell;
use std::ops::Deref;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use raft_once::{Network, Once};

use crate::cluster::Cluster;
use crate::inputs::{Inputs, value_of};
use crate::meter::{Meter, until_quiet};
use crate::row::{Outcome, Row, Via};

const FILLS_IN_FLIGHT: usize = 256;

/// Dereferences to its cluster.
pub struct Bench {
    pub size: usize,
    pub inputs: Inputs,
    pub meter: Meter,
    cluster: Cluster,
    /// A row runs if its interface and call contain one of these.
    filters: Vec<String>,
    outcomes: RefCell<Vec<Outcome>>,
}

impl Bench {
    pub async fn start(seed: u64, size: usize, filters: Vec<String>) -> Result<Self> {
        let (cluster, meter) = (Cluster::start().await?, Meter::default());
        for server in cluster.servers.ids() {
            meter.include(server);
        }

        Ok(Self {
            size,
            inputs: Inputs::new(seed),
            meter,
            cluster,
            filters,
            outcomes: RefCell::default(),
        })
    }

    pub async fn stop(self) -> Vec<Outcome> {
        self.cluster.stop().await;
        self.outcomes.into_inner()
    }

    /// Returns the two nodes of this process.
    pub fn nodes(&self) -> [(Via, &Network); 2] {
        [(Via::Voter, &self.voter), (Via::Observer, &self.observer)]
    }

    /// Returns the node of this process that is not `via`.
    pub fn other_node(&self, via: Via) -> &Network {
        match via {
            Via::Voter => &self.observer,
            _ => &self.voter,
        }
    }

    pub fn row(&self, via: Via, call: &'static str) -> Row<'_> {
        Row::new(self, via, call)
    }

    pub fn selects(&self, via: Via, call: &str) -> bool {
        let name = format!("{via} {call}");
        self.filters.iter().any(|filter| name.contains(filter))
    }

    pub fn record(&self, outcome: Outcome) {
        self.outcomes.borrow_mut().push(outcome);
    }

    /// Calls `create` for as many new names as the size says, and returns the names and results.
    pub async fn fill<T>(
        &self,
        create: impl AsyncFn(&String) -> Result<T>,
    ) -> Result<(Vec<String>, Vec<T>)> {
        let names = self.inputs.names(self.size);
        let creations = stream::iter(&names).map(|name| create(name));
        let created = creations.buffered(FILLS_IN_FLIGHT).try_collect().await;
        let created = created.context("cannot fill the cluster")?;

        until_quiet().await;
        Ok((names, created))
    }

    /// Claims a new cell, which must win.
    pub async fn claim(&self, node: &Network) -> Result<()> {
        let name = self.inputs.name();
        let claim = Once::writer(node, &*name).claim(value_of(&name)).await?;
        ensure!(claim.is_won());
        Ok(())
    }

    /// Measures the unit of all costs: the CPU time of an observer's claim of a new cell.
    pub async fn plain_claim(&self) -> Result<Duration> {
        let mut claim = async || self.claim(&self.observer).await;
        let cost = self.row(Via::Observer, "claim").measure(&mut claim).await?;
        Ok(cost.cpu_time)
    }
}

impl Deref for Bench {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
