//! What arrives at the port of a node must not hurt it: real nodes on 127.0.0.1 and peers that
//! keep to no rule. After each attack the node works and nothing of the attacker is left.

mod admission;
mod floods;
mod memory;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::super::auth::proof::{AdmissionKeys, Binding};
use super::super::limits::OBSERVER_BYTES_MAX;
use super::super::link::handshake::{About, AboutVoter, Hello, Welcome, answer_from_bytes};
use super::super::link::kind;
use super::super::link::stream::SYNCED_BYTES;
use super::super::refusal::Refusal;
use super::super::{Access, Config, Contact, Links, Secret, TicketScope, VoterSetup, start};
use super::{NETWORK, disk_in, echo, key_of, secret, ticket_access};
use crate::clock::Clock;
use crate::engine::transport::tests::hostile::raw::Raw;
use crate::engine::transport::{IrohTransport, LinkConfig, PeerKey, Transport};
use crate::id::{NetworkId, NodeId};
use crate::limits::Limits;

/// How long anything may take. Nothing here asserts on speed: this only ends a hanging test.
const DEADLINE: Duration = Duration::from_secs(60);

async fn within<T>(awaited: &str, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(DEADLINE, work).await {
        Ok(done) => done,
        Err(_) => panic!("in vain awaited: {awaited}"),
    }
}

async fn until(awaited: &str, mut reached: impl FnMut() -> bool) {
    within(awaited, async {
        while !reached() {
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

/// A node that is attacked.
struct Victim {
    links: Arc<Links>,
    /// Tasks that it has while nobody is linked.
    tasks: usize,
}

impl Victim {
    /// The voter `a` of a network whose other voters do not exist.
    async fn new() -> Self {
        Self::knowing(&[]).await
    }

    /// The same, with these voters in its list.
    async fn knowing(others: &[(&str, SocketAddr)]) -> Self {
        let config = config(voter_seed("a"), "a", 1, others).await;
        let links = start(config);
        links.serve(echo());
        tokio::task::yield_now().await;
        let tasks = links.tasks.len();
        Self { links, tasks }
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

    async fn dial(&self, seed: [u8; 32]) -> Raw {
        within("a connection", Raw::dial(seed, self.key(), self.addr())).await
    }

    fn binding(&self, raw: &Raw) -> Binding {
        Binding {
            exported: raw.binding(),
            dialer: raw.key().0,
            acceptor: self.key().0,
        }
    }

    /// The hello of an observer.
    fn hello(&self, raw: &Raw) -> Hello {
        Hello::new(&observer_keys(), &self.binding(raw), about(None)).unwrap()
    }

    /// A peer that was admitted as an observer and from then on keeps to no rule.
    async fn observer(&self, seed: [u8; 32]) -> Raw {
        let raw = self.dial(seed).await;
        let welcome = welcome(&raw, &self.hello(&raw).to_bytes()).await;
        let welcome = welcome.expect("an observer is welcome");
        let kind = super::super::auth::proof::AdmissionKind::Observer;
        welcome
            .check(&observer_keys(), kind, &self.binding(&raw))
            .unwrap();
        raw
    }

    fn unadmitted(&self) -> [usize; 2] {
        self.links.places.each_ref().map(|places| places.len())
    }

    /// Nothing of any peer is left.
    async fn is_alone(&self) {
        until("no connection, budget or task is left", || {
            self.unadmitted() == [0, 0]
                && self.links.peers().is_empty()
                && self.links.of_observers.used() == 0
                && self.links.tasks.len() <= self.tasks
        })
        .await;
    }

    /// An honest observer joins and is answered.
    async fn works(&self) {
        let honest = self.honest().await;
        self.serves(&honest).await;
        honest.close("done").await;
    }

    async fn honest(&self) -> Arc<Links> {
        let mut config = config(rand::random(), "", 0, &[("a", self.addr())]).await;
        (config.voter, config.access) = (None, ticket_access(TicketScope::run()));
        start(config)
    }

    async fn serves(&self, honest: &Links) {
        let me = self.links.me();
        until("an honest node is linked", || {
            honest.linked_voters() == [me]
        })
        .await;
        let answer = within("an answer", honest.call(me, b"x".to_vec())).await;
        assert!(answer.unwrap().ends_with(b" x"));
    }

    /// It works, and ends as it began.
    async fn survived(self) {
        self.works().await;
        self.is_alone().await;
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
        voter: Some(VoterSetup {
            identity: disk.identity().unwrap(),
            addr: transport.local_addr().to_string(),
            store: Arc::new(disk),
        }),
        voters: voters.collect(),
        transport,
        level: 1,
        limits: Limits::default(),
        counts: Arc::default(),
        clock: Clock::default(),
        random: rand::random(),
    }
}

/// What a holder of a ticket knows.
fn observer_keys() -> AdmissionKeys {
    let access = ticket_access(TicketScope::run());
    access.admission_keys(NETWORK).remove(0)
}

/// What a holder of the secret knows.
fn voter_keys() -> AdmissionKeys {
    AdmissionKeys::of_secret(&secret(), NETWORK)
}

/// What an observer says about itself, or a voter of this name.
fn about(name: Option<&str>) -> About {
    About {
        network: Some(NetworkId([7; 16])),
        start: rand::random(),
        level: 1,
        voter: name.map(|name| AboutVoter {
            id: NodeId::from_u64(99),
            name: name.into(),
            addr: "127.0.0.1:9".into(),
            synced: 0,
        }),
    }
}

async fn welcome(raw: &Raw, hello: &[u8]) -> Result<Welcome, Refusal> {
    let answer = within("an answer", raw.request(hello)).await.unwrap();
    answer_from_bytes(&answer).unwrap()
}

/// A frame as it is on the wire between two nodes that are linked.
fn on_the_wire(frame: &[u8], kind: u8) -> Vec<u8> {
    [frame, &[0; SYNCED_BYTES], &[kind]].concat()
}

/// Sends one request to a node and returns its answer.
async fn ask(raw: &Raw, frame: &[u8]) -> Result<Vec<u8>, String> {
    let reply = within("a reply", raw.request(&on_the_wire(frame, kind::REQUEST))).await?;
    Ok(reply[..reply.len() - SYNCED_BYTES].to_vec())
}

async fn is_closed(raw: &Raw) {
    let closed = within("the end of a connection", raw.closed()).await;
    assert!(closed.contains("closed by peer"), "{closed}");
}

/// Raft has a thread of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_be_asked_from_another_runtime() {
    let victim = Victim::new().await;
    let honest = victim.honest().await;
    victim.serves(&honest).await;
    let (links, me) = (honest.clone(), victim.links.me());
    let elsewhere = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.unwrap().block_on(async {
            let answer = links.call(me, b"x".to_vec()).await.unwrap();
            let mut stream = links.open(me).await.unwrap();
            stream.send(vec![7; 2 << 20]).await.unwrap();
            (answer, stream.recv().await.unwrap().unwrap().len())
        })
    });
    let elsewhere = tokio::task::spawn_blocking(|| elsewhere.join());
    let (answer, bytes) = within("an answer", elsewhere).await.unwrap().unwrap();
    assert!(answer.ends_with(b" x"));
    assert_eq!(bytes, 2 << 20);
    honest.close("done").await;
    victim.survived().await;
}
