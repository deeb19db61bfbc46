//! etcd: three servers with their data on disk, with default settings, which fsync each write.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use etcd_client::{
    Client, Compare, CompareOp, ConnectOptions, GetOptions, KvClient, LockOptions, PutOptions, Txn,
    TxnOp,
};
use futures::FutureExt;
use hyper::Request;
use tokio::io::AsyncWriteExt;

use crate::child::Child;
use crate::footprint::Footprint;
use crate::host::Host;
use crate::http;
use crate::load::{self, Call, Load};
use crate::plan::{VALUE_BYTES, numbered_key, random_key, uuid_key, value};
use crate::ports;
use crate::prober::Prober;
use crate::proc;
use crate::samples::Samples;

const NAMES: [&str; 3] = ["etcd0", "etcd1", "etcd2"];
const CONNECTS_IN_FLIGHT_MAX: u64 = 32;

/// How keys get their TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leases {
    /// Each key expires on its own, which costs a grant before each transaction.
    PerKey,
    /// All keys of a measurement expire together.
    Shared,
}

/// The kinds of read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// The default, which a quorum confirms.
    Linearizable,
    /// One member responds from its own state, which may be stale.
    Serializable,
}

pub struct Etcd {
    program: PathBuf,
    directory: PathBuf,
    members: Vec<Member>,
}

struct Member {
    name: &'static str,
    host: Host,
    client_port: u16,
    peer_port: u16,
    process: Option<Child>,
}

impl Member {
    fn address(&self) -> String {
        format!("{}:{}", self.host.ip, self.client_port)
    }

    fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// Opens `count` connections.
    async fn clients(&self, count: u64) -> Result<Vec<Client>> {
        let connect = async || {
            let mut client = self.connect().await?;
            // The client connects at its first request.
            client.get("none", None).await?;
            anyhow::Ok(client)
        };
        let mut clients = Vec::new();
        while (clients.len() as u64) < count {
            let batch = (count - clients.len() as u64).min(CONNECTS_IN_FLIGHT_MAX);
            clients.extend(futures::future::try_join_all((0..batch).map(|_| connect())).await?);
        }
        Ok(clients)
    }

    async fn connect(&self) -> Result<Client> {
        let options = ConnectOptions::new().with_connect_timeout(Duration::from_secs(2));
        Ok(Client::connect([self.url()], Some(options)).await?)
    }
}

impl Etcd {
    pub async fn start(program: &Path, directory: PathBuf) -> Result<Self> {
        Self::start_on(Host::three_local(), program, directory).await
    }

    pub async fn start_on(hosts: [Host; 3], program: &Path, directory: PathBuf) -> Result<Self> {
        std::fs::create_dir_all(&directory)?;
        let ports = ports::free_tcp::<6>()?;
        let members = NAMES
            .iter()
            .zip(hosts)
            .zip(ports.chunks(2))
            .map(|((name, host), ports)| Member {
                name,
                host,
                client_port: ports[0],
                peer_port: ports[1],
                process: None,
            });
        let mut etcd = Self {
            program: program.into(),
            directory,
            members: members.collect(),
        };
        for n in 0..NAMES.len() {
            etcd.start_member(n, "new")?;
        }
        for n in 0..NAMES.len() {
            etcd.until_healthy(n).await?;
        }
        Ok(etcd)
    }

    fn start_member(&mut self, n: usize, cluster_state: &str) -> Result<()> {
        let peer = |member: &Member| format!("http://{}:{}", member.host.ip, member.peer_port);
        let cluster: Vec<String> = self
            .members
            .iter()
            .map(|member| format!("{}={}", member.name, peer(member)))
            .collect();
        let member = &self.members[n];
        let data = self.directory.join(member.name);
        let options = [
            ("name", member.name.to_string()),
            ("data-dir", data.display().to_string()),
            ("listen-client-urls", member.url()),
            ("advertise-client-urls", member.url()),
            ("listen-peer-urls", peer(member)),
            ("initial-advertise-peer-urls", peer(member)),
            ("initial-cluster", cluster.join(",")),
            ("initial-cluster-state", cluster_state.into()),
            ("logger", "zap".into()),
            ("log-level", "error".into()),
        ];
        let args: Vec<String> = options.iter().map(|(k, v)| format!("--{k}={v}")).collect();
        let process = Child::start_on(
            &member.host,
            member.name,
            &self.program,
            &args,
            &self.directory,
        )?;
        self.members[n].process = Some(process);
        Ok(())
    }

    /// Waits until the member responds and knows a leader.
    async fn until_healthy(&mut self, n: usize) -> Result<()> {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let member = &mut self.members[n];
            if let Some(process) = &mut member.process {
                process.check()?;
            }
            let leader = async { anyhow::Ok(member.connect().await?.status().await?.leader()) };
            match leader.await {
                Ok(leader) if leader != 0 => return Ok(()),
                other if Instant::now() > deadline => {
                    bail!("{} did not become healthy: {other:?}", member.name)
                }
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }

    pub fn ids(&self) -> Vec<u32> {
        let processes = self.members.iter().filter_map(|m| m.process.as_ref());
        processes.map(Child::id).collect()
    }

    /// Returns each running member's memory and disk use.
    pub fn footprints(&self) -> Result<Vec<Footprint>> {
        let members = self.members.iter().filter_map(|member| {
            let id = member.process.as_ref()?.id();
            Some(Footprint::of(
                id,
                &self.directory.join(member.name),
                "member/wal",
            ))
        });
        members.collect()
    }

    /// Returns the index of the leader.
    pub async fn leader(&self) -> Result<usize> {
        for (n, member) in self.members.iter().enumerate() {
            if member.process.is_none() {
                continue;
            }
            let status = member.connect().await?.status().await?;
            let me = status.header().context("a response has a header")?;
            if status.leader() == me.member_id() {
                return Ok(n);
            }
        }
        bail!("no member of etcd leads")
    }

    /// Claims new keys, each client over its own connection to the leader or to a follower.
    pub async fn claim(&self, at_leader: bool, load: Load) -> Result<Samples> {
        let leader = self.leader().await?;
        let other = (leader + 1) % self.members.len();
        let member = &self.members[if at_leader { leader } else { other }];
        let clients = member.clients(load.clients).await?;
        let claims = load::run(load, move |client, slot| {
            let client = clients[client as usize].kv_client();
            claim(client, numbered_key(slot), value(load.value_bytes), None)
        });
        proc::metered(&self.ids(), claims).await
    }

    /// Returns a function that claims a numbered key, over a fixed pool of connections to the
    /// leader.
    pub async fn claimer(&self) -> Result<Call> {
        const CONNECTIONS: u64 = 64;
        let leader = &self.members[self.leader().await?];
        let clients = leader.clients(CONNECTIONS).await?;
        Ok(Arc::new(move |slot| {
            let client = clients[(slot % CONNECTIONS) as usize].kv_client();
            claim(client, numbered_key(slot), value(VALUE_BYTES), None).boxed()
        }))
    }

    /// Claims random keys with a TTL at the leader.
    pub async fn claim_expiring(
        &self,
        leases: Leases,
        ttl: Duration,
        load: Load,
    ) -> Result<Samples> {
        let ttl = i64::try_from(ttl.as_secs())?;
        let leader = &self.members[self.leader().await?];
        let clients = leader.clients(load.clients).await?;
        let shared = match leases {
            Leases::PerKey => None,
            Leases::Shared => Some(clients[0].lease_client().grant(ttl, None).await?.id()),
        };
        let claims = load::run(load, move |client, slot| {
            let client = &clients[client as usize];
            let (keys, mut leases) = (client.kv_client(), client.lease_client());
            async move {
                let lease = match shared {
                    Some(lease) => lease,
                    None => leases.grant(ttl, None).await?.id(),
                };
                claim(keys, random_key(slot), value(load.value_bytes), Some(lease)).await
            }
        });
        proc::metered(&self.ids(), claims).await
    }

    /// Locks a random key, finds it empty, writes it and unlocks it, at the leader. Each client has
    /// one lease, as a session of etcd's own client does.
    pub async fn lock_and_put(&self, ttl: Duration, load: Load) -> Result<Samples> {
        let ttl = i64::try_from(ttl.as_secs())?;
        let leader = &self.members[self.leader().await?];
        let mut sessions = Vec::new();
        for client in leader.clients(load.clients).await? {
            let lease = client.lease_client().grant(ttl, None).await?.id();
            sessions.push((client, lease));
        }
        let cycles = load::run(load, move |client, number| {
            let (client, lease) = &sessions[client as usize];
            let (mut keys, mut locks, lease) = (client.kv_client(), client.lock_client(), *lease);
            async move {
                let key = random_key(number);
                let options = LockOptions::new().with_lease(lease);
                let lock = locks.lock(format!("locks/{key}"), Some(options)).await?;
                let stored = keys.get(key.as_str(), None).await?;
                ensure!(stored.kvs().is_empty(), "a new key of etcd has a value");
                let options = PutOptions::new().with_lease(lease);
                keys.put(key, value(load.value_bytes), Some(options))
                    .await?;
                locks.unlock(lock.key().to_vec()).await?;
                Ok(())
            }
        });
        proc::metered(&self.ids(), cycles).await
    }

    /// Claims through the leader's JSON gateway.
    pub async fn claim_by_http(&self, load: Load) -> Result<Samples> {
        let address = self.members[self.leader().await?].address();
        let request = move |slot| claim_request(&numbered_key(slot), &value(load.value_bytes));
        http::run(&address, &self.ids(), load, request, is_won).await
    }

    /// Writes random keys that share a new lease.
    pub async fn write_with_one_lease(&self, count: u64, ttl: Duration) -> Result<()> {
        const CLIENTS: u64 = 256;
        let clients = self.members[self.leader().await?].clients(CLIENTS).await?;
        let mut leases = clients[0].lease_client();
        let lease = leases.grant(ttl.as_secs().try_into()?, None).await?.id();
        load::all(0, count, CLIENTS, move |n| {
            let client = clients[(n % CLIENTS) as usize].kv_client();
            claim(client, uuid_key(), value(VALUE_BYTES), Some(lease))
        })
        .await
    }

    pub async fn has_leases(&self) -> Result<bool> {
        let mut client = self.members[self.leader().await?].connect().await?;
        let has_leases = !client.leases().await?.leases().is_empty();
        // This waits until a revocation has been applied.
        client.get("none", None).await?;
        Ok(has_leases)
    }

    /// Saves a snapshot of the leader in a file, as `etcdctl snapshot save` does.
    pub async fn save_snapshot(&self) -> Result<()> {
        let mut client = self.members[self.leader().await?].connect().await?;
        let mut pieces = client.snapshot().await?;
        let mut file = tokio::fs::File::create(self.directory.join("snapshot")).await?;
        while let Some(piece) = pieces.message().await? {
            file.write_all(piece.blob()).await?;
        }
        Ok(file.sync_all().await?)
    }

    /// Reads a numbered key over a new connection to member `n`, and returns whether it has a value.
    pub async fn connect_and_read(
        &self,
        n: usize,
        number: u64,
        consistency: Consistency,
    ) -> Result<bool> {
        let options = match consistency {
            Consistency::Linearizable => GetOptions::new(),
            Consistency::Serializable => GetOptions::new().with_serializable(),
        };

        let mut client = self.members[n].connect().await?;
        let response = client.get(numbered_key(number), Some(options)).await?;
        Ok(!response.kvs().is_empty())
    }

    pub fn address(&self, n: usize) -> String {
        self.members[n].address()
    }

    pub fn process_id(&self, n: usize) -> Result<u32> {
        let process = self.members[n].process.as_ref();
        process.map(Child::id).context("the member is not running")
    }

    pub fn take_process(&mut self, n: usize) -> Result<Child> {
        let process = self.members[n].process.take();
        process.context("the member is not running")
    }

    pub fn kill(&mut self, n: usize) -> Result<()> {
        self.take_process(n).map(drop)
    }

    /// Waits until the member serves a linearizable read.
    pub async fn wait_until_current(&mut self, n: usize) -> Result<()> {
        while self.members[n].clients(1).await.is_err() {
            self.members[n]
                .process
                .as_mut()
                .map(Child::check)
                .transpose()?;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Replaces a stopped member with an empty one.
    pub async fn replace(&mut self, n: usize) -> Result<()> {
        let mut client = self.members[self.leader().await?].connect().await?;
        let (name, list) = (self.members[n].name, client.member_list().await?);
        let old = list.members().iter().find(|member| member.name() == name);
        let old = old.context("the member is not listed")?;
        client.member_remove(old.id()).await?;
        // It refuses until its peers have been connected for five seconds.
        while client.member_add(old.peer_urls(), None).await.is_err() {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        std::fs::remove_dir_all(self.directory.join(name))?;
        self.restart(n).await
    }

    pub async fn restart(&mut self, n: usize) -> Result<()> {
        self.start_member(n, "existing")?;
        self.until_healthy(n).await
    }

    /// Writes to all members but one, in turn.
    pub async fn probe_without(&self, dead: usize, first: u64) -> Result<Prober> {
        let mut clients = Vec::new();
        for (n, member) in self.members.iter().enumerate() {
            if n != dead {
                let mut client = member.connect().await?.kv_client();
                client.get("none", None).await?;
                clients.push(client);
            }
        }
        Ok(Prober::start(first, move |slot| {
            let client = &clients[slot as usize % clients.len()];
            claim(client.clone(), numbered_key(slot), value(VALUE_BYTES), None)
        }))
    }
}

async fn claim(mut client: KvClient, key: String, value: String, lease: Option<i64>) -> Result<()> {
    let unclaimed = Compare::version(key.as_str(), CompareOp::Equal, 0);
    let put = TxnOp::put(key, value, lease.map(|id| PutOptions::new().with_lease(id)));
    let txn = Txn::new().when([unclaimed]).and_then([put]);
    let response = client.txn(txn).await?;
    ensure!(
        response.succeeded(),
        "a new key of etcd was already claimed"
    );
    Ok(())
}

/// Returns the transaction of [`claim`] as a request to the JSON gateway.
pub fn claim_request(key: &str, value: &str) -> Result<Request<String>> {
    let (key, value) = (BASE64_STANDARD.encode(key), BASE64_STANDARD.encode(value));
    let compare = format!(r#"{{"key":"{key}","target":"VERSION","version":0}}"#);
    let put = format!(r#"{{"request_put":{{"key":"{key}","value":"{value}"}}}}"#);
    let body = format!(r#"{{"compare":[{compare}],"success":[{put}]}}"#);
    Ok(Request::post("/v3/kv/txn").body(body)?)
}

pub fn is_won(response: &http::Response) -> bool {
    response.body().contains(r#""succeeded":true"#)
}
