//! A node of hiqlite, as a process that serves the requests of [`Hiqlite`](super::hiqlite::Hiqlite).

use anyhow::{Context, Result, bail, ensure};
use hiqlite::{Client, LogSync, Node, NodeConfig, Param, start_node};

use super::hiqlite::Durability;
use crate::load::{self, Load};
use crate::plan::{VALUE_BYTES, numbered_key, value};
use crate::prober::Prober;
use crate::worker;

/// Without a row ID, the table is one B-tree instead of two, which is faster and smaller.
const CREATE: &str =
    "CREATE TABLE slots (name TEXT PRIMARY KEY, value TEXT NOT NULL) STRICT, WITHOUT ROWID";
const INSERT: &str = "INSERT INTO slots (name, value) VALUES ($1, $2) ON CONFLICT DO NOTHING";

/// `args`: the node's ID, its directory, its durability, and two addresses for each node.
pub async fn run(args: &[String]) -> Result<()> {
    let config = config(args)?;
    let mut requests = worker::requests();

    // The start ends only when the other nodes run, which the parent starts after this response.
    worker::respond(&Ok(String::new()));
    let client = start_node(config).await?;

    let mut prober = None;
    while let Some(request) = requests.recv().await {
        worker::respond(&handle(&client, &mut prober, &request).await);
    }
    Ok(())
}

fn config(args: &[String]) -> Result<NodeConfig> {
    let [id, directory, durability, addresses @ ..] = args else {
        bail!("a node needs its ID, its directory, its durability and the addresses");
    };
    let node_id: u64 = id.parse()?;

    let (pairs, _) = addresses.as_chunks::<2>();
    let nodes = pairs.iter().zip(1..).map(|([raft, api], id)| Node {
        id,
        addr_raft: raft.clone(),
        addr_api: api.clone(),
    });
    let nodes: Vec<Node> = nodes.collect();

    let own = nodes.iter().find(|node| node.id == node_id);
    let own = own.and_then(|node| node.addr_raft.split_once(':'));
    let (ip, _) = own.context("the node has no address")?;

    let mut config = NodeConfig {
        node_id,
        listen_addr_api: ip.to_string().into(),
        listen_addr_raft: ip.to_string().into(),
        nodes,
        data_dir: directory.clone().into(),
        secret_raft: "a secret of this machine".into(),
        secret_api: "a secret of this machine".into(),
        ..NodeConfig::default()
    };
    if durability == Durability::Synced.to_word() {
        config.wal_sync = LogSync::Immediate;
    }
    Ok(config)
}

async fn handle(client: &Client, prober: &mut Option<Prober>, request: &str) -> Result<String> {
    let words: Vec<&str> = request.split(' ').collect();
    let client = client.clone();

    match *words {
        ["ready"] => {
            client.wait_until_healthy_db().await;
            Ok(String::new())
        }
        ["create"] => {
            client.execute(CREATE, Vec::new()).await?;
            Ok(String::new())
        }
        ["leads"] => Ok(client.metrics_db().await?.state.is_leader().to_string()),
        ["claim", ref load @ ..] => {
            let load = Load::from_words(load)?;
            let claim = move |_, number| claim(client.clone(), number, load.value_bytes);
            Ok(load::run(load, claim).await?.to_line())
        }
        ["probe", first] => {
            let claim = move |number| claim(client.clone(), number, VALUE_BYTES);
            *prober = Some(Prober::start(first.parse()?, claim));
            Ok(String::new())
        }
        ["acknowledged", since] => {
            let prober = prober.take().context("no prober")?;
            Ok(prober.first_since(since.parse()?).await?.to_string())
        }
        _ => bail!("no such request"),
    }
}

async fn claim(client: Client, number: u64, value_bytes: usize) -> Result<()> {
    let params = [numbered_key(number), value(value_bytes)].map(Param::Text);
    let rows = client.execute(INSERT, params.into()).await?;
    ensure!(rows == 1, "a new key of hiqlite was already claimed");
    Ok(())
}
