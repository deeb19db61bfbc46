//! hiqlite: three nodes with SQLite on disk, each a process that also holds the clients.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::child::Worker;
use crate::footprint::Footprint;
use crate::host::Host;
use crate::load::Load;
use crate::samples::Samples;
use crate::{ports, proc};

/// The hidden subcommand that makes this program a node.
pub const SUBCOMMAND: &str = "hiqlite-node";

/// The nodes find each other within a few seconds.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// When a node acknowledges a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// After it has reached the disk, as in the other systems.
    Synced,
    /// Before it has reached the disk, as by default.
    Deferred,
}

impl Durability {
    /// Encodes the durability as one word, for a node's arguments.
    pub fn to_word(self) -> &'static str {
        match self {
            Self::Synced => "synced",
            Self::Deferred => "deferred",
        }
    }
}

pub struct Hiqlite {
    /// Each node with its data directory.
    nodes: Vec<(Worker, PathBuf)>,
}

impl Hiqlite {
    pub async fn start(directory: PathBuf) -> Result<Self> {
        Self::start_on(&Host::three_local(), Durability::Synced, directory).await
    }

    pub async fn start_on(
        hosts: &[Host; 3],
        durability: Durability,
        directory: PathBuf,
    ) -> Result<Self> {
        let ports = ports::free_tcp::<6>()?;
        let addresses: Vec<String> = (hosts.iter().zip(ports.chunks(2)))
            .flat_map(|(host, ports)| ports.iter().map(|port| format!("{}:{port}", host.ip)))
            .collect();

        let mut nodes = Vec::new();
        for (host, id) in hosts.iter().zip(1_u64..) {
            let name = format!("hiqlite{id}");
            let data = directory.join(&name);
            std::fs::create_dir_all(&data)?;

            let path = data.to_str().context("the path is not UTF-8")?;
            let args = [SUBCOMMAND, &id.to_string(), path, durability.to_word()];
            let args = [&args.map(String::from)[..], &addresses].concat();
            let (node, _) = Worker::start_on(host, &name, &args, &directory).await?;
            nodes.push((node, data));
        }

        for (node, _) in &mut nodes {
            node.request_within("ready", START_TIMEOUT).await?;
        }
        let mut system = Self { nodes };
        system.node(true).await?.request("create").await?;
        Ok(system)
    }

    /// Returns each node's memory and disk use.
    pub fn footprints(&self) -> Result<Vec<Footprint>> {
        let nodes = self.nodes.iter();
        nodes
            .map(|(node, data)| Footprint::of(node.id(), data, "logs"))
            .collect()
    }

    /// Claims new keys from tasks in the leader or in a follower, and meters the nodes' CPU time.
    pub async fn claim(&mut self, at_leader: bool, load: Load) -> Result<Samples> {
        let ids: Vec<u32> = self.nodes.iter().map(|(node, _)| node.id()).collect();
        let node = self.node(at_leader).await?;

        let request = format!("claim {}", load.to_words());
        let within = load.within + Duration::from_secs(60);
        let claim = async { Samples::from_line(&node.request_within(&request, within).await?) };
        proc::metered(&ids, claim).await
    }

    /// Returns the nodes by role. Dropping one kills it.
    pub async fn into_leader_and_followers(mut self) -> Result<(Worker, Vec<Worker>)> {
        let index = self.position(true).await?;
        let (leader, _) = self.nodes.remove(index);
        let followers = self.nodes.into_iter().map(|(node, _)| node);
        Ok((leader, followers.collect()))
    }

    async fn node(&mut self, is_leader: bool) -> Result<&mut Worker> {
        let index = self.position(is_leader).await?;
        Ok(&mut self.nodes[index].0)
    }

    async fn position(&mut self, is_leader: bool) -> Result<usize> {
        for (index, (node, _)) in self.nodes.iter_mut().enumerate() {
            if node.request("leads").await? == is_leader.to_string() {
                return Ok(index);
            }
        }
        bail!("no node of hiqlite leads")
    }
}
