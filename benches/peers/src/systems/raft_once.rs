//! raft-once: three voters with disks, each a process, and an observer in this one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use raft_once::{Network, Ticket};

use super::voter;
use crate::child::Worker;
use crate::footprint::Footprint;
use crate::host::Host;
use crate::load::Load;
use crate::ours::{Store, VOTERS};
use crate::ports;
use crate::proc;
use crate::samples::Samples;

/// Where a client is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    Leader,
    OtherVoter,
    Observer,
}

pub struct RaftOnce {
    // In this order: the observer leaves before the voters are killed.
    observer: Network,
    voters: BTreeMap<&'static str, Worker>,
    directory: PathBuf,
    hosts: [Host; 3],
    addresses: Vec<String>,
}

impl RaftOnce {
    pub async fn start(directory: PathBuf) -> Result<Self> {
        Self::start_on(Host::three_local(), directory).await
    }

    pub async fn start_on(hosts: [Host; 3], directory: PathBuf) -> Result<Self> {
        std::fs::create_dir_all(&directory)?;
        let ports = ports::free_udp::<3>()?;
        let addresses: Vec<String> = hosts
            .iter()
            .zip(ports)
            .map(|(host, port)| format!("{}:{port}", host.ip))
            .collect();
        let mut voters = BTreeMap::new();
        let mut ticket = String::new();
        for name in VOTERS {
            let (voter, response) = start_voter(name, &hosts, &directory, &addresses).await?;
            voters.insert(name, voter);
            ticket = response;
        }
        let ticket: Ticket = ticket.parse()?;
        let observer = Network::join(ticket).await?;
        let mut system = Self {
            observer,
            voters,
            directory,
            hosts,
            addresses,
        };
        for name in VOTERS {
            system.voter(name)?.request("ready").await?;
        }
        ensure!(system.observer.ready().await, "the observer has stopped");
        Ok(system)
    }

    pub fn ids(&self) -> Vec<u32> {
        self.voters.values().map(Worker::id).collect()
    }

    /// Returns each voter's memory and disk use.
    pub fn footprints(&self) -> Result<Vec<Footprint>> {
        let voters = self.voters.iter();
        voters
            .map(|(name, voter)| Footprint::of(voter.id(), &self.directory.join(name), "log"))
            .collect()
    }

    pub fn observer(&self) -> &Network {
        &self.observer
    }

    pub fn voter(&mut self, name: &str) -> Result<&mut Worker> {
        let voter = self.voters.get_mut(name);
        voter.with_context(|| format!("voter {name} does not run"))
    }

    /// Returns the Raft leader, or any voter if there is none.
    pub async fn leader(&mut self) -> Result<&'static str> {
        let mut leader = (0, VOTERS[0]);
        for (name, voter) in &mut self.voters {
            let term: u64 = voter.request("leads").await?.parse()?;
            leader = leader.max((term, name));
        }
        Ok(leader.1)
    }

    async fn voter_of(&mut self, client: Client) -> Result<Option<&'static str>> {
        let leader = self.leader().await?;
        Ok(match client {
            Client::Leader => Some(leader),
            Client::OtherVoter => VOTERS.into_iter().find(|name| *name != leader),
            Client::Observer => None,
        })
    }

    pub async fn claim(&mut self, client: Client, load: Load) -> Result<Samples> {
        self.claim_in(Store::Cells, client, load).await
    }

    /// Claims in `store`, and meters the voters' CPU time.
    pub async fn claim_in(&mut self, store: Store, client: Client, load: Load) -> Result<Samples> {
        let (ids, request) = (self.ids(), format!("claim {store}"));
        match self.voter_of(client).await? {
            None => proc::metered(&ids, voter::claim(&self.observer, store, load)).await,
            Some(name) => proc::metered(&ids, self.samples(name, &request, load)).await,
        }
    }

    async fn samples(&mut self, name: &str, what: &str, load: Load) -> Result<Samples> {
        let request = format!("{what} {}", load.to_words());
        let within = load.within + Duration::from_secs(60);
        Samples::from_line(&self.voter(name)?.request_within(&request, within).await?)
    }

    pub fn kill(&mut self, name: &str) -> Result<()> {
        // Dropping the worker kills it and waits for its exit.
        let voter = self.voters.remove(name);
        voter.map(drop).context("the voter is not running")
    }

    /// Starts a voter that was killed, on its data and at its address.
    pub async fn respawn(&mut self, name: &'static str) -> Result<()> {
        let (voter, _) = start_voter(name, &self.hosts, &self.directory, &self.addresses).await?;
        self.voters.insert(name, voter);
        Ok(())
    }

    /// Respawns a voter, and waits until the observer is connected to all three.
    pub async fn restart(&mut self, name: &'static str) -> Result<()> {
        self.respawn(name).await?;
        self.voter(name)?.request("ready").await?;
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let status = self.observer.status();
            if status.voters.iter().all(|voter| voter.linked) {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("{name} did not reconnect: {:?}", status.voters);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub async fn stop(self) {
        self.observer.shutdown().await;
    }
}

async fn start_voter(
    name: &str,
    hosts: &[Host; 3],
    directory: &std::path::Path,
    addresses: &[String],
) -> Result<(Worker, String)> {
    let data = directory.join(name);
    let data = data.to_str().context("the path is not UTF-8")?;
    let mut args = vec![voter::SUBCOMMAND.into(), name.into(), data.into()];
    args.extend_from_slice(addresses);
    let index = VOTERS.iter().position(|voter| *voter == name);
    let host = &hosts[index.context("unknown voter")?];
    Worker::start_on(host, name, &args, directory).await
}
