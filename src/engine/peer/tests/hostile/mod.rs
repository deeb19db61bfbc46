//! Real nodes on 127.0.0.1 against peers that violate the protocol. After each attack the node must
//! still work and hold no resources for the attacker.

mod floods;
mod handshake;
mod memory;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::super::auth::proof::{ChannelBinding, ProofKeys};
use super::super::limits::OBSERVER_BYTES_MAX;
use super::super::link::handshake::{Hello, PeerInfo, VoterInfo, Welcome, decode_response};
use super::super::link::kind;
use super::super::link::stream::SYNCED_BYTES;
use super::super::refusal::Refusal;
use super::super::{Access, Config, Contact, Links, Secret, TicketScope, VoterConfig, start};
use super::{NETWORK, disk_in, echo, key_of, secret, ticket_access};
use crate::clock::Clock;
use crate::engine::state_machine::level::FLOOR;
use crate::engine::transport::tests::hostile::raw::RawPeer;
use crate::engine::transport::{IrohTransport, LinkConfig, PeerKey, Transport};
use crate::id::{NetworkId, NodeId};
use crate::limits::Limits;

/// Ends a hanging test. No test here asserts on speed.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

async fn within<T>(description: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TEST_TIMEOUT, future).await {
        Ok(output) => output,
        Err(_) => panic!("timed out waiting for: {description}"),
    }
}

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    within(description, async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

async fn bind(seed: [u8; 32]) -> IrohTransport {
    let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
    let bound = IrohTransport::bind(seed, loopback, LinkConfig::default()).await;
    bound.unwrap()
}

fn voter_seed(name: &str) -> [u8; 32] {
    secret().voter_key_seed(NETWORK, name)
}

/// The node under attack.
struct Victim {
    links: Arc<Links>,
    /// Its number of tasks while no peer is linked.
    idle_tasks: usize,
}

impl Victim {
    /// Starts voter `a` of a cluster that has no other voters.
    async fn new() -> Self {
        Self::with_voters(&[]).await
    }

    /// Starts voter `a` with these other voters in its list.
    async fn with_voters(others: &[(&str, SocketAddr)]) -> Self {
        let config = config(voter_seed("a"), "a", 1, others).await;
        let links = start(config);
        links.set_handler(echo());
        tokio::task::yield_now().await;
        let idle_tasks = links.context.task_count();
        Self { links, idle_tasks }
    }

    fn transport(&self) -> &dyn Transport {
        &*self.links.config.transport
    }

    fn key(&self) -> PeerKey {
        self.transport().local_key()
    }

    fn addr(&self) -> SocketAddr {
        self.transport().local_addr()
    }

    async fn dial(&self, seed: [u8; 32]) -> RawPeer {
        within("a connection", RawPeer::dial(seed, self.key(), self.addr())).await
    }

    fn binding(&self, raw: &RawPeer) -> ChannelBinding {
        ChannelBinding {
            exported: raw.binding(),
            dialer: raw.key().0,
            acceptor: self.key().0,
        }
    }

    /// Builds a valid observer hello.
    fn hello(&self, raw: &RawPeer) -> Hello {
        Hello::new(&observer_keys(), &self.binding(raw), peer_info(None)).unwrap()
    }

    /// Connects a raw peer and has it admitted as an observer.
    async fn observer(&self, seed: [u8; 32]) -> RawPeer {
        let raw = self.dial(seed).await;
        let welcome = send_hello(&raw, &self.hello(&raw).to_bytes()).await;
        let welcome = welcome.expect("the observer is admitted");
        let kind = super::super::auth::proof::ProofKind::Observer;
        welcome
            .check(&observer_keys(), kind, &self.binding(&raw))
            .unwrap();
        raw
    }

    fn pending_handshakes(&self) -> [usize; 2] {
        self.links.handshake_pools.each_ref().map(|pool| pool.len())
    }

    /// Waits until no peer holds any resource.
    async fn wait_for_idle(&self) {
        wait_until("no connection, budget or task is left", || {
            self.pending_handshakes() == [0, 0]
                && self.links.peers().is_empty()
                && self.links.observer_pool.used() == 0
                && self.links.context.task_count() <= self.idle_tasks
        })
        .await;
    }

    /// Asserts that an honest observer can join and gets a response.
    async fn assert_works(&self) {
        let honest = self.start_honest_observer().await;
        self.assert_serves(&honest).await;
        honest.close("done").await;
    }

    async fn start_honest_observer(&self) -> Arc<Links> {
        let mut config = config(rand::random(), "", 0, &[("a", self.addr())]).await;
        (config.voter, config.access) = (None, ticket_access(TicketScope::run()));
        start(config)
    }

    async fn assert_serves(&self, honest: &Links) {
        let victim_id = self.links.local.id();
        wait_until("an honest node is linked", || {
            honest.linked_voters() == [victim_id]
        })
        .await;
        let response = within("a response", honest.call(victim_id, b"x".to_vec())).await;
        assert!(response.unwrap().ends_with(b" x"));
    }

    /// Asserts that the node still works and has released everything, then closes it.
    async fn assert_survived(self) {
        self.assert_works().await;
        self.wait_for_idle().await;
        self.links.close("done").await;
    }
}

async fn config(seed: [u8; 32], name: &str, id: u64, others: &[(&str, SocketAddr)]) -> Config {
    let transport = Arc::new(bind(seed).await);
    let disk = disk_in(name, id, Some(7));
    let voters = others.iter().map(|(name, addr)| Contact {
        name: name.to_string(),
        addr: addr.to_string(),
        key: key_of(name),
    });
    Config {
        network: NETWORK.into(),
        network_id: None,
        access: Access::Secret(secret(), None),
        voter: Some(VoterConfig {
            identity: disk.identity().unwrap(),
            addr: transport.local_addr().to_string(),
            store: Arc::new(disk),
            retirement: None,
            guard: crate::engine::peer::Guard::NONE,
        }),
        voters: voters.collect(),
        transport,
        level: FLOOR,
        witness_timeout: Duration::from_millis(250),
        limits: Limits::default(),
        metrics: Arc::default(),
        clock: Clock::default(),
        rng_seed: rand::random(),
    }
}

/// Returns the keys of a ticket holder.
fn observer_keys() -> ProofKeys {
    let access = ticket_access(TicketScope::run());
    access.proof_keys(NETWORK).remove(0)
}

/// Returns the keys of a holder of the secret.
fn voter_keys() -> ProofKeys {
    ProofKeys::from_secret(&secret(), NETWORK)
}

/// Returns the handshake information of the named voter, or of an observer.
fn peer_info(name: Option<&str>) -> PeerInfo {
    PeerInfo {
        network: Some(NetworkId([7; 16])),
        incarnation: rand::random(),
        level: FLOOR,
        voter: name.map(|name| VoterInfo {
            id: NodeId::from_u64(99),
            name: name.into(),
            addr: "127.0.0.1:9".into(),
            synced: 0,
        }),
    }
}

async fn send_hello(raw: &RawPeer, hello: &[u8]) -> Result<Welcome, Refusal> {
    let response = within("a response", raw.request(hello)).await.unwrap();
    decode_response(&response).unwrap()
}

/// Appends the trailer that frames carry on a link.
fn with_trailer(frame: &[u8], kind: u8) -> Vec<u8> {
    [frame, &[0; SYNCED_BYTES], &[kind]].concat()
}

/// Sends one request and returns the response.
async fn send_request(raw: &RawPeer, frame: &[u8]) -> Result<Vec<u8>, String> {
    let reply = within("a reply", raw.request(&with_trailer(frame, kind::REQUEST))).await?;
    Ok(reply[..reply.len() - SYNCED_BYTES].to_vec())
}

async fn assert_closed_by_peer(raw: &RawPeer) {
    let closed = within("the end of a connection", raw.closed()).await;
    assert!(closed.contains("closed by peer"), "{closed}");
}

/// Raft runs on its own thread and runtime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_can_be_used_from_another_runtime() {
    let victim = Victim::new().await;
    let honest = victim.start_honest_observer().await;
    victim.assert_serves(&honest).await;
    let (links, victim_id) = (honest.clone(), victim.links.local.id());
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.unwrap().block_on(async {
            let response = links.call(victim_id, b"x".to_vec()).await.unwrap();
            let mut stream = links.open(victim_id).await.unwrap();
            stream.send(vec![7; 2 << 20]).await.unwrap();
            (response, stream.recv().await.unwrap().unwrap().len())
        })
    });
    let thread = tokio::task::spawn_blocking(|| thread.join());
    let (response, bytes) = within("a response", thread).await.unwrap().unwrap();
    assert!(response.ends_with(b" x"));
    assert_eq!(bytes, 2 << 20);
    honest.close("done").await;
    victim.assert_survived().await;
}
