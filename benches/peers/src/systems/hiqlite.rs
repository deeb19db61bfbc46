//! hiqlite: three nodes with SQLite on disk, each a process, with an fsync per write.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use hiqlite::{Client, LogSync, Node, NodeConfig, Param, start_node};

use crate::child::Worker;
use crate::load::{self, Load};
use crate::plan::value;
use crate::ports;
use crate::samples::Samples;
use crate::worker;

/// The hidden subcommand that makes this program a node.
pub const SUBCOMMAND: &str = "hiqlite-node";

/// The nodes find each other within a few seconds.
const START_TIMEOUT: Duration = Duration::from_secs(60);

const NODES: usize = 3;

pub struct Hiqlite {
    nodes: Vec<Worker>,
}

impl Hiqlite {
    pub fn ids(&self) -> Vec<u32> {
        self.nodes.iter().map(Worker::id).collect()
    }

    pub async fn start(directory: &Path) -> Result<Self> {
        let ports = ports::free_tcp::<{ 2 * NODES }>()?;
        let ports = ports.map(|port| port.to_string());
        let start = (1..=NODES).map(|id| {
            let ports = &ports;
            async move {
                let data = directory.join(id.to_string());
                std::fs::create_dir_all(&data)?;
                let data = data.to_str().context("the path is not UTF-8")?;
                let mut args = vec![SUBCOMMAND.into(), id.to_string(), data.into()];
                args.extend_from_slice(ports);
                let (node, _) = Worker::start(&format!("hiqlite{id}"), &args, directory).await?;
                anyhow::Ok(node)
            }
        });
        let mut nodes = futures::future::try_join_all(start).await?;
        for node in &mut nodes {
            node.request_within("ready", START_TIMEOUT).await?;
        }
        nodes[0].request("create").await?;
        Ok(Self { nodes })
    }

    /// Claims new keys from tasks in the leader or in a follower.
    pub async fn claim(&mut self, at_leader: bool, load: Load) -> Result<Samples> {
        let request = format!("claim {}", load.to_words());
        for node in &mut self.nodes {
            if node.request("leads").await? == at_leader.to_string() {
                return Samples::from_line(&node.request(&request).await?);
            }
        }
        bail!("no node of hiqlite leads")
    }
}

/// `args`: the node's id, its directory, and the ports of all nodes.
pub async fn run(args: &[String]) -> Result<()> {
    let [id, directory, ports @ ..] = args else {
        bail!("a node needs its id, its directory and the ports");
    };
    let mut requests = worker::requests();
    let nodes = ports.chunks(2).zip(1..).map(|(ports, id)| Node {
        id,
        addr_raft: format!("127.0.0.1:{}", ports[0]),
        addr_api: format!("127.0.0.1:{}", ports[1]),
    });
    let config = NodeConfig {
        node_id: id.parse()?,
        nodes: nodes.collect(),
        listen_addr_api: "127.0.0.1".into(),
        listen_addr_raft: "127.0.0.1".into(),
        data_dir: directory.clone().into(),
        // As in the other systems, an acknowledged write is on disk.
        wal_sync: LogSync::Immediate,
        secret_raft: "a secret of this machine".into(),
        secret_api: "a secret of this machine".into(),
        ..NodeConfig::default()
    };
    worker::respond(&Ok(String::new()));
    let client = start_node(config).await?;
    while let Some(request) = requests.recv().await {
        worker::respond(&handle(&client, &request).await);
    }
    Ok(())
}

async fn handle(client: &Client, request: &str) -> Result<String> {
    let words: Vec<&str> = request.split(' ').collect();
    match *words {
        ["ready"] => {
            client.wait_until_healthy_db().await;
            Ok(String::new())
        }
        ["create"] => {
            let table = "CREATE TABLE slots (name TEXT PRIMARY KEY, value TEXT NOT NULL) STRICT";
            client.execute(table, Vec::new()).await?;
            Ok(String::new())
        }
        ["leads"] => Ok(client.is_leader_db().await.to_string()),
        ["claim", ref load @ ..] => {
            let (client, load) = (client.clone(), Load::from_words(load)?);
            let samples = load::run(load, move |_, slot| {
                claim(client.clone(), slot, value(load.value_bytes))
            });
            Ok(samples.await?.to_line())
        }
        _ => bail!("no such request"),
    }
}

async fn claim(client: Client, slot: u64, value: String) -> Result<()> {
    let insert = "INSERT INTO slots (name, value) VALUES ($1, $2) ON CONFLICT DO NOTHING";
    let rows = client
        .execute(
            insert,
            vec![Param::Text(format!("slot-{slot}")), Param::Text(value)],
        )
        .await?;
    ensure!(rows == 1, "a new key of hiqlite was already claimed");
    Ok(())
}
