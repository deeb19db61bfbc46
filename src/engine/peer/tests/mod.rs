//! Fixtures for nodes on a simulated network with paused time.

mod bootstrap;
mod hostile;
mod links;
mod rebind;
mod released;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;

use super::*;
use crate::engine::state_machine::level::FLOOR;
use crate::engine::transport::sim::SimNet;
use crate::engine::transport::{PeerKey, public_key};

pub(super) const NETWORK: &str = "orders";

/// The name of the ticket that `Echo` treats as revoked.
pub(super) const REVOKED: &str = "revoked";

pub(super) fn secret() -> Secret {
    Secret::try_from("correct horse battery").unwrap()
}

/// A simulated voter disk, which outlives its process.
#[derive(Clone, Default)]
pub(super) struct Disk(Arc<Mutex<DiskData>>);

#[derive(Default, Clone)]
pub(super) struct DiskData {
    pub(super) identity: Option<Vec<u8>>,
    pub(super) synced: u64,
    pub(super) has_log: bool,
    pub(super) peers: BTreeMap<NodeId, u64>,
    /// How many more identity writes succeed before the disk is full. `None` means unlimited.
    pub(super) saves_left: Option<usize>,
}

impl Disk {
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut DiskData) -> T) -> T {
        change(&mut self.0.lock().unwrap())
    }

    /// Returns an independent disk with the same content.
    pub(super) fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.with(|data| data.clone()))))
    }

    pub(super) fn identity(&self) -> Option<Identity> {
        let bytes = self.with(|data| data.identity.clone());
        bytes.map(|bytes| Identity::decode(&bytes).unwrap())
    }
}

impl VoterStore for Disk {
    fn synced(&self) -> u64 {
        self.with(|data| data.synced)
    }

    fn peers_synced(&self) -> BTreeMap<NodeId, u64> {
        self.with(|data| data.peers.clone())
    }

    fn record_peer_synced(&self, peer: NodeId, synced: u64) {
        self.with(|data| {
            let highest = data.peers.entry(peer).or_default();
            *highest = synced.max(*highest);
        });
    }

    fn save_identity(&self, identity: &Identity) -> io::Result<()> {
        self.with(|data| {
            if let Some(remaining) = &mut data.saves_left {
                *remaining = remaining.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
            }
            data.identity = Some(identity.encode());
            Ok(())
        })
    }

    fn has_log(&self) -> bool {
        self.with(|data| data.has_log)
    }
}

/// Responds with the sender's name followed by the request, and echoes streams.
pub(super) struct Echo;

impl Handler for Echo {
    fn handle_request(
        self: Arc<Self>,
        from: Arc<Peer>,
        frame: Vec<u8>,
    ) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(async move { [from.to_string().as_bytes(), b" ", &frame].concat() })
    }

    fn handle_stream(
        self: Arc<Self>,
        _: Arc<Peer>,
        mut stream: FrameStream,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while let Ok(Some(frame)) = stream.recv().await {
                if stream.send(frame).await.is_err() {
                    return;
                }
            }
        })
    }

    fn is_member_since(&self, _: MembershipPosition) -> bool {
        false
    }

    fn is_revoked(&self, ticket: &str) -> Option<bool> {
        Some(ticket == REVOKED)
    }

    fn on_ticket_used(self: Arc<Self>, _: &TicketScope) {}
}

/// Returns a voter's address. The port is the ASCII code of its one-letter name.
pub(super) fn addr_of(name: &str) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], u16::from(name.as_bytes()[0])))
}

pub(super) fn key_of(name: &str) -> PeerKey {
    public_key(&secret().voter_key_seed(NETWORK, name))
}

pub(super) fn contacts(names: &str) -> Vec<Contact> {
    let names = names.chars().map(String::from);
    let contact = |name: String| Contact {
        addr: addr_of(&name).to_string(),
        key: key_of(&name),
        name,
    };
    names.map(contact).collect()
}

fn config(net: &SimNet, seed: [u8; 32], addr: SocketAddr, names: &str) -> Config {
    Config {
        network: NETWORK.into(),
        network_id: None,
        access: Access::Secret(secret(), None),
        voter: None,
        voters: contacts(names),
        transport: Arc::new(net.bind(seed, addr).unwrap()),
        level: FLOOR,
        witness_timeout: Duration::from_millis(250),
        limits: Limits::default(),
        metrics: Arc::default(),
        clock: Clock::default(),
        rng_seed: net.random(),
    }
}

pub(super) fn voter_config(
    net: &SimNet,
    (name, addr): (&str, SocketAddr),
    disk: &Disk,
    names: &str,
) -> Config {
    let seed = secret().voter_key_seed(NETWORK, name);
    let mut config = config(net, seed, addr, names);
    let random: [u8; 32] = net.random();
    let identity = disk.identity().unwrap_or_else(|| {
        let identity = Identity::new(NETWORK, name, *random.first_chunk().unwrap());
        disk.save_identity(&identity).unwrap();
        identity
    });
    config.voter = Some(VoterConfig {
        identity,
        addr: addr.to_string(),
        store: Arc::new(disk.clone()),
        retirement: None,
        guard: crate::engine::peer::Guard::NONE,
    });
    config
}

/// Starts a voter at its default address. Each letter of `names` is a configured voter.
pub(super) fn start_voter(net: &SimNet, name: &str, disk: &Disk, names: &str) -> Arc<Links> {
    let links = start(voter_config(net, (name, addr_of(name)), disk, names));
    links.set_handler(echo());
    links
}

pub(super) fn ticket_access(scope: TicketScope) -> Access {
    let key = secret().ticket_key(NETWORK, &scope.encode());
    Access::Ticket(key, scope)
}

pub(super) fn observer_config(net: &SimNet, names: &str) -> Config {
    let mut config = config(net, net.random(), "127.0.0.1:0".parse().unwrap(), names);
    config.access = ticket_access(TicketScope::run());
    config
}

/// Returns a static handler, because `Links` keeps only a weak reference.
pub(super) fn echo() -> &'static Arc<Echo> {
    static ECHO: std::sync::LazyLock<Arc<Echo>> = std::sync::LazyLock::new(|| Arc::new(Echo));
    &ECHO
}

/// Returns a disk with an identity. If `network` is given, the disk has joined it and has a log.
pub(super) fn disk_in(name: &str, id: u64, network: Option<u8>) -> Disk {
    let disk = Disk::default();
    let mut identity = Identity::new(NETWORK, name, id.to_le_bytes());
    identity.network = network.map(|n| NetworkId([n; 16]));
    disk.save_identity(&identity).unwrap();
    disk.with(|data| data.has_log = network.is_some());
    disk
}

/// Polls `condition` in simulated time, and panics after 60 s.
pub(super) async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(60), poll).await;
    assert!(result.is_ok(), "timed out waiting for: {description}");
}
