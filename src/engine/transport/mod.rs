//! The seam between the library and the wire: requests, replies and long streams of frames on
//! authenticated connections. Two tenants: QUIC ([`quic`]) and a simulated network ([`sim`]).
//!
//! This folder is the only one that names iroh. A connection proves who the remote is, by its
//! key; whether that key may do anything is decided above.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::codec::{Decode, Encode};

mod admission_slots;
mod budget;
mod error;
mod frame;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) mod fuzzing;
mod multi;
mod quic;
mod quic_connection;
mod quic_endpoint;
mod quic_stream;
mod relay;
mod relay_resolver;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod sim;
mod spans;
mod stream;
#[cfg(feature = "testing")]
mod testing;
#[cfg(test)]
pub(crate) mod tests;

pub use admission_slots::NewcomerPermits;
pub(crate) use budget::{Budget, Charge, Pool};
pub(crate) use error::{Closed, TransportError};
#[cfg(any(test, feature = "testing"))]
pub(crate) use frame::Frame;
#[cfg(not(feature = "testing"))]
pub(crate) use multi::MultiTransport;
#[cfg(test)]
pub(crate) use quic::IrohTransport;
pub use relay::RelayUrl;
pub(crate) use spans::without_spans;
pub(crate) use stream::{Incoming, WireReceiver, WireSender, WireStream};
#[cfg(feature = "testing")]
pub(crate) use testing::CuttableTransport as MultiTransport;

/// For how long an accepted connection may be silent, at least. Hundreds of processes that start on
/// one machine at once have to wait for its processor, each of them for seconds.
pub(crate) const ACCEPTED_IDLE_MS: u64 = 10_000;

/// Handshakes of dialers that may be under way at once. One more, and the oldest is given up, if it
/// had time enough.
pub(crate) const HANDSHAKES_MAX: usize = 192;

/// How many connections a transport accepts before it is to be bound anew. iroh keeps about 200
/// bytes of each node that it ever met, for as long as its endpoint lives.
const ACCEPTED_MAX: usize = 100_000;

/// Stands for the address of a peer that can be dialed only through the relay.
pub(crate) const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The public half of a node's ed25519 key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(crate) struct PeerKey(pub(crate) [u8; 32]);

/// The first 8 digits: enough for a person to tell peers apart in a log.
impl fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..4].iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

/// The public key of the ed25519 secret key with this seed.
pub(crate) fn public_key(seed: &[u8; 32]) -> PeerKey {
    PeerKey(*iroh::SecretKey::from_bytes(seed).public().as_bytes())
}

/// The bounds of every connection of a transport.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkConfig {
    /// A connection that sent nothing for this long sends a ping.
    pub(crate) keep_alive_ms: u64,
    /// A connection that heard nothing for this long is closed, on both sides. The dialer decides,
    /// up to [`ACCEPTED_IDLE_MS`].
    pub(crate) idle_timeout_ms: u64,
    /// A handshake that takes longer fails.
    pub(crate) handshake_timeout_ms: u64,
    /// What the peer may do until [`Connection::allow`] says more.
    pub(crate) allowance: Allowance,
    /// Bytes to the peer that it has not confirmed, all streams of a connection together.
    pub(crate) send_window_bytes: u32,
    /// See [`RebindDue`].
    pub(crate) accepted_max: usize,
}

/// What the peer may make this side of a connection hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Allowance {
    /// Requests of the peer that may be open at once; its next one waits.
    pub(crate) streams_max: u32,
    /// Bytes of the peer that may wait for us to read them, all streams of a connection together.
    pub(crate) receive_window_bytes: u32,
}

impl Allowance {
    /// Enough for two small requests, one after the other: what is needed to be admitted.
    pub(crate) const STRANGER: Self = Self {
        streams_max: 2,
        receive_window_bytes: 64 * 1024,
    };
}

impl Default for LinkConfig {
    fn default() -> Self {
        Self {
            keep_alive_ms: 500,
            idle_timeout_ms: 1_500,
            handshake_timeout_ms: 3_000,
            allowance: Allowance::STRANGER,
            send_window_bytes: 4 * 1024 * 1024,
            accepted_max: ACCEPTED_MAX,
        }
    }
}

impl LinkConfig {
    /// For a process that ends soon, and has no other voter to go to while its machine is busy. But it
    /// may hold a lock: it must notice a dead voter early enough to renew the lock at another one.
    pub(crate) fn patient() -> Self {
        Self {
            idle_timeout_ms: 4_000,
            handshake_timeout_ms: ACCEPTED_IDLE_MS,
            ..Self::default()
        }
    }
}

/// Whether a transport has met so many nodes that it should be bound anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RebindDue {
    No,
    /// As soon as that disturbs few.
    WhenCalm,
    /// It has met twice as many.
    Now,
}

/// One node's presence on a network.
pub(crate) trait Transport: Send + Sync + 'static {
    fn local_key(&self) -> PeerKey;

    /// The address that was really bound: port 0 is resolved.
    fn local_addr(&self) -> SocketAddr;

    /// Whether [`dial`](Self::dial) also tries a relay, which finds a peer by its key alone.
    fn has_relay(&self) -> bool {
        false
    }

    /// Connects to `addr`, and fails unless the remote holds the key `peer`.
    fn dial(
        &self,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> BoxFuture<'_, Result<Arc<dyn Connection>, TransportError>>;

    /// The next connection that someone else dialed; `None` once the transport is closed.
    /// Cancel safe. A slow or hostile dialer delays nobody else.
    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>>;

    /// Whether [`rebind`](Self::rebind) should be called.
    fn rebind_due(&self) -> RebindDue {
        RebindDue::No
    }

    /// Closes every connection, and binds the same address anew: this frees what is kept of the
    /// nodes that this one has met. Returns when others can dial this node again.
    fn rebind(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// From now on no connection to or from `peer` lives, or they may again. Only for tests, and
    /// only where there is a real network: a simulated one cuts its links itself.
    #[cfg(feature = "testing")]
    fn refuse(&self, _peer: PeerKey, _refused: bool) {}

    /// Closes every connection with code 0, then the socket. The peers are told.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// An authenticated connection. Both sides may send requests. It is closed with code 0 when its
/// last handle, the streams included, is dropped.
pub(crate) trait Connection: Send + Sync + 'static {
    fn remote_key(&self) -> PeerKey;

    fn remote_addr(&self) -> Option<SocketAddr>;

    /// A secret of this session, the same on both sides and of no other session.
    fn binding(&self) -> Result<[u8; 32], TransportError>;

    /// Sends `frame` on a stream of its own and waits for the reply. There is no deadline here:
    /// dropping the future abandons the stream, never the connection.
    fn request(
        &self,
        frame: Vec<u8>,
        reply_bytes_max: usize,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>>;

    /// Opens a long stream. The peer hears of it with the first frame.
    fn open(&self) -> BoxFuture<'_, Result<WireStream, TransportError>>;

    /// The next request or long stream of the peer. Cancel safe.
    fn incoming(&self) -> BoxFuture<'_, Result<Incoming, TransportError>>;

    /// From now on the peer may do this, which is no less than before.
    fn allow(&self, allowance: Allowance);

    /// Closes the connection now: what is in flight is lost. The first close counts.
    fn close(&self, code: u32, reason: &str);

    /// Resolves when the connection is gone, for whatever reason.
    fn closed(&self) -> BoxFuture<'_, Closed>;
}
