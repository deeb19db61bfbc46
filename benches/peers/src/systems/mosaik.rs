//! mosaik: three nodes in memory and the relay server that they need, each a process.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::mosaik_node::{NODE, RELAY};
use crate::child::Worker;
use crate::load::Load;
use crate::plan::VALUE_BYTES;
use crate::samples::Samples;

/// Opening a cell takes seconds, and occasionally one never comes online.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Mosaik {
    nodes: Vec<Worker>,
    _relay: Worker,
}

impl Mosaik {
    pub async fn start(directory: &Path) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let (relay, url) = Worker::start("relay", &[RELAY.into()], directory).await?;
        let mut nodes: Vec<Worker> = Vec::new();
        let mut first = None;
        for n in 0..3 {
            let mut args = vec![NODE.to_string(), url.clone()];
            args.extend(first.clone());
            let (mut node, addr) = Worker::start(&format!("mosaik{n}"), &args, directory).await?;
            if let Some(first) = &first {
                node.request(&format!("sync {first}")).await?;
            }
            nodes.push(node);
            first.get_or_insert(addr);
        }
        Ok(Self {
            nodes,
            _relay: relay,
        })
    }

    /// Returns the process IDs of the nodes, without the relay's.
    pub fn ids(&self) -> Vec<u32> {
        self.nodes.iter().map(Worker::id).collect()
    }

    /// Opens cells on the first node. As their only member, it becomes their leader until a later
    /// election.
    pub async fn open(&mut self, load: Load) -> Result<Samples> {
        self.samples(0, "open", load).await
    }

    /// Opens the same cells on the other nodes.
    pub async fn open_on_followers(&mut self, first: u64, count: u64) -> Result<()> {
        let load = Load {
            first,
            count,
            within: REQUEST_TIMEOUT,
            clients: count,
            value_bytes: VALUE_BYTES,
        };
        for node in 1..self.nodes.len() {
            let opened = self.samples(node, "open", load).await?;
            ensure!(opened.count() as u64 == count, "too slow to open");
        }
        Ok(())
    }

    /// Writes cells that are open on all nodes, from their leader or from a follower.
    pub async fn write(&mut self, at_leader: bool, load: Load) -> Result<Samples> {
        let node = if at_leader { 0 } else { 1 };
        self.samples(node, "write", load).await
    }

    /// Waits until all nodes have the values of these cells.
    pub async fn wait_for_values(&mut self, first: u64, count: u64) -> Result<()> {
        for node in &mut self.nodes {
            let request = format!("known {first} {count}");
            node.request_within(&request, REQUEST_TIMEOUT).await?;
        }
        Ok(())
    }

    async fn samples(&mut self, node: usize, what: &str, load: Load) -> Result<Samples> {
        let request = format!("{what} {}", load.to_words());
        Samples::from_line(
            &self.nodes[node]
                .request_within(&request, REQUEST_TIMEOUT)
                .await?,
        )
    }
}
