//! Nodes on a simulated network, in paused time.

mod bootstrap;
mod hostile;
mod links;
mod released;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;

use super::*;
use crate::engine::transport::sim::SimNet;
use crate::engine::transport::{PeerKey, public_key};

pub(super) const NETWORK: &str = "orders";

/// The name of a ticket that was revoked.
pub(super) const REVOKED: &str = "revoked";

pub(super) fn secret() -> Secret {
    Secret::try_from("correct horse battery").unwrap()
}

/// The disk of a voter: what is on it stays when its process dies.
#[derive(Clone, Default)]
pub(super) struct Disk(Arc<Mutex<Data>>);

#[derive(Default, Clone)]
pub(super) struct Data {
    pub(super) identity: Option<Vec<u8>>,
    pub(super) synced: u64,
    pub(super) has_log: bool,
    pub(super) peers: BTreeMap<NodeId, u64>,
    /// The disk is full from here on, after so many more writes of an identity.
    pub(super) saves_left: Option<usize>,
}

impl Disk {
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut Data) -> T) -> T {
        change(&mut self.0.lock().unwrap())
    }

    /// Another disk with the same content.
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

    fn peer_synced(&self, peer: NodeId) -> u64 {
        self.with(|data| data.peers.get(&peer).copied().unwrap_or(0))
    }

    fn note_peer(&self, peer: NodeId, synced: u64) {
        self.with(|data| {
            let known = data.peers.entry(peer).or_default();
            *known = synced.max(*known);
        });
    }

    fn save_identity(&self, identity: &Identity) -> io::Result<()> {
        self.with(|data| {
            if let Some(left) = &mut data.saves_left {
                *left = left.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
            }
            data.identity = Some(identity.encode());
            Ok(())
        })
    }

    fn has_log(&self) -> bool {
        self.with(|data| data.has_log)
    }
}

/// Answers with the name of who asked and the frame, and sends streams back as they came.
pub(super) struct Echo;

impl Handler for Echo {
    fn answer(self: Arc<Self>, from: Arc<Peer>, frame: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(async move { [from.to_string().as_bytes(), b" ", &frame].concat() })
    }

    fn stream(self: Arc<Self>, _: Arc<Peer>, mut stream: FrameStream) -> BoxFuture<'static, ()> {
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

    fn is_revoked(&self, ticket: &str) -> bool {
        ticket == REVOKED
    }

    fn ticket_used(self: Arc<Self>, _: &TicketScope) {}
}

/// The address of a voter: its name is a letter.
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
        level: 1,
        limits: Limits::default(),
        counts: Arc::default(),
        clock: Clock::default(),
        random: net.random(),
    }
}

/// What a voter is started with.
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
    config.voter = Some(VoterSetup {
        identity,
        addr: addr.to_string(),
        store: Arc::new(disk.clone()),
    });
    config
}

/// A voter with `names` in its list, at its usual address.
pub(super) fn start_voter(net: &SimNet, name: &str, disk: &Disk, names: &str) -> Arc<Links> {
    let links = start(voter_config(net, (name, addr_of(name)), disk, names));
    links.serve(echo());
    links
}

/// What the holder of a ticket has.
pub(super) fn ticket_access(scope: TicketScope) -> Access {
    let key = secret().ticket_key(NETWORK, &scope.encode());
    Access::Ticket(key, scope)
}

pub(super) fn observer_config(net: &SimNet, names: &str) -> Config {
    let mut config = config(net, net.random(), "127.0.0.1:0".parse().unwrap(), names);
    config.access = ticket_access(TicketScope::run());
    config
}

/// It lives as long as the tests.
pub(super) fn echo() -> &'static Arc<Echo> {
    static ECHO: std::sync::LazyLock<Arc<Echo>> = std::sync::LazyLock::new(|| Arc::new(Echo));
    &ECHO
}

/// A disk that takes part in this network already.
pub(super) fn disk_in(name: &str, id: u64, network: Option<u8>) -> Disk {
    let disk = Disk::default();
    let mut identity = Identity::new(NETWORK, name, id.to_le_bytes());
    identity.network = network.map(|n| NetworkId([n; 16]));
    disk.save_identity(&identity).unwrap();
    disk.with(|data| data.has_log = network.is_some());
    disk
}

/// Waits for something that must happen; time is simulated.
pub(super) async fn until(awaited: &str, mut reached: impl FnMut() -> bool) {
    let reached = async {
        while !reached() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let reached = tokio::time::timeout(Duration::from_secs(60), reached).await;
    assert!(reached.is_ok(), "in vain awaited: {awaited}");
}
