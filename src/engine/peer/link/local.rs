//! Who this node is: the identity that it presents in every handshake.
//!
//! Invariant: a voter's identity is durable before any peer sees it.

use std::io;
use std::sync::{Arc, Mutex};

use tokio::sync::{SetOnce, watch};

use super::handshake::{PeerInfo, VoterInfo};
use crate::engine::peer::identity::{Identity, Member};
use crate::engine::peer::retirement::Retirement;
use crate::engine::peer::{Config, VoterStore};
use crate::engine::transport::PeerKey;
use crate::id::{NetworkId, NodeId};
use crate::sync::lock;

pub(crate) struct LocalNode {
    identity: watch::Sender<Identity>,
    /// Serializes changing and saving the identity.
    update_lock: Mutex<()>,

    /// A random number that identifies this process start.
    incarnation: u64,
    key: PeerKey,
    /// The highest feature level that this build supports.
    level: u32,

    /// `None` on an observer.
    voter: Option<LocalVoter>,
    /// Set once this voter has left the cluster permanently. It has no links from then on.
    retirement: SetOnce<Retirement>,
}

struct LocalVoter {
    /// The advertised address.
    addr: String,
    store: Arc<dyn VoterStore>,
}

impl LocalNode {
    pub(super) fn new(config: &Config, incarnation: u64) -> Self {
        let key = config.transport.local_key();
        let voter = config.voter.as_ref();

        let identity = match voter {
            Some(voter) => voter.identity.clone(),
            None => Identity {
                network: config.network_id,
                ..Identity::with_id(&config.network, "", NodeId::of_key(&key.0))
            },
        };

        Self {
            identity: watch::Sender::new(identity),
            update_lock: Mutex::default(),
            incarnation,
            key,
            level: config.level,
            voter: voter.map(|voter| LocalVoter {
                addr: voter.addr.clone(),
                store: voter.store.clone(),
            }),
            retirement: SetOnce::new_with(voter.and_then(|voter| voter.retirement)),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.identity.borrow().id
    }

    pub(crate) fn identity(&self) -> watch::Receiver<Identity> {
        self.identity.subscribe()
    }

    /// Returns this voter's name, which is empty on an observer.
    pub(crate) fn name(&self) -> String {
        self.identity.borrow().name.clone()
    }

    /// Returns the ID of this node's cluster, if it knows one yet.
    pub(crate) fn network(&self) -> Option<NetworkId> {
        self.identity.borrow().network
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.voter.is_some()
    }

    pub(crate) fn store(&self) -> Option<Arc<dyn VoterStore>> {
        self.voter.as_ref().map(|voter| voter.store.clone())
    }

    /// Returns this node's current handshake information.
    pub(crate) fn info(&self) -> PeerInfo {
        let identity = self.identity.borrow();
        PeerInfo {
            network: identity.network,
            incarnation: self.incarnation,
            level: self.level,
            voter: self.voter.as_ref().map(|voter| VoterInfo {
                id: identity.id,
                name: identity.name.clone(),
                addr: voter.addr.clone(),
                synced: voter.store.synced(),
            }),
        }
    }

    /// Returns this node's membership record, or `None` on an observer.
    pub(crate) fn member(&self) -> Option<Member> {
        let info = self.info().voter?;
        Some(Member {
            id: info.id,
            name: info.name,
            addr: info.addr,
            key: self.key,
        })
    }

    /// Applies `change` to a copy of the identity. If the copy then differs, a voter saves it, and
    /// `publish` is called, which must pass it to [`set_identity`](Self::set_identity). This blocks
    /// on the disk.
    pub(super) fn update_blocking<T>(
        &self,
        change: impl FnOnce(&mut Identity) -> T,
        publish: impl FnOnce(Identity),
    ) -> io::Result<T> {
        let _guard = lock(&self.update_lock);

        let mut identity = self.identity.borrow().clone();
        let result = change(&mut identity);
        if identity == *self.identity.borrow() {
            return Ok(result);
        }

        if let Some(voter) = &self.voter {
            voter.store.save_identity(&identity)?;
        }
        publish(identity);
        Ok(result)
    }

    /// Publishes an identity. The caller holds the lock of the link table, so that no link with the
    /// old identity can be added afterward.
    pub(super) fn set_identity(&self, identity: Identity) {
        self.identity.send_replace(identity);
    }

    /// Records that this voter has retired. Returns `false` if it had already.
    pub(super) fn set_retired(&self, cause: Retirement) -> bool {
        self.retirement.set(cause).is_ok()
    }

    pub(crate) fn retirement(&self) -> Option<Retirement> {
        self.retirement.get().copied()
    }

    /// Explains why this voter has retired, if it has, and whether its disk may hold writes that
    /// the other voters lack.
    pub(crate) fn describe_retirement(&self) -> Option<String> {
        let cause = self.retirement()?;

        if self.store().is_some_and(|store| store.has_new_entries()) {
            Some(format!(
                "{cause}. It has acknowledged writes since it started, which the other voters may \
                 lack"
            ))
        } else {
            Some(cause.to_string())
        }
    }

    pub(crate) async fn wait_for_retirement(&self) -> Retirement {
        *self.retirement.wait().await
    }
}
