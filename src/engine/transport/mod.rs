//! The transport abstraction: request/response exchanges and long-lived frame streams over
//! authenticated connections. It has two implementations, QUIC (`quic`) and a simulated network
//! (`sim`).
//!
//! Only this module depends on iroh. A connection authenticates the remote's key; authorization is
//! left to higher layers.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::codec::{Decode, Encode};

mod budget;
mod error;
mod frame;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) mod fuzzing;
mod handshake_pool;
mod multi;
mod path_check;
mod quic;
mod quic_acceptor;
mod quic_connection;
mod quic_endpoint;
mod quic_stream;
mod relay;
mod relay_resolver;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod sim;
#[cfg(any(test, feature = "testing"))]
mod sim_wire;
mod spans;
mod spare_ports;
mod stream;
#[cfg(feature = "testing")]
mod testing;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use budget::{Budget, BytePool, Charge};
pub(crate) use error::{Closed, TransportError};
#[cfg(any(test, feature = "testing"))]
pub(crate) use frame::Frame;
pub(crate) use handshake_pool::HandshakePool;
#[cfg(not(feature = "testing"))]
pub(crate) use multi::MultiTransport;
#[cfg(test)]
pub(crate) use quic::IrohTransport;
pub use relay::RelayUrl;
pub(crate) use spans::without_spans;
pub(crate) use stream::{Incoming, WireReceiver, WireSender, WireStream};
#[cfg(feature = "testing")]
pub(crate) use testing::CuttableTransport as MultiTransport;

/// The idle timeout that an acceptor offers, unless its own is longer. QUIC uses the lower of the
/// two offers, so the dialer's value applies up to this one. It is long because each of hundreds of
/// processes that start on one machine may wait seconds for the CPU.
pub(crate) const ACCEPTED_IDLE_TIMEOUT_MS: u64 = 10_000;

/// The maximum number of concurrent inbound handshakes. A further handshake evicts the oldest, once
/// the oldest has had its grace period.
pub(crate) const HANDSHAKES_MAX: usize = 192;

/// The number of accepted connections after which a transport should be rebound. iroh leaks about
/// 200 bytes for each node that it has seen, until its endpoint is dropped.
const ACCEPTED_MAX: usize = 100_000;

/// Stands for the address of a peer that can be dialed only through the relay.
pub(crate) const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// The public half of a node's ed25519 key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub(crate) struct PeerKey(pub(crate) [u8; 32]);

/// Prints the first 8 hex digits, which suffice to distinguish peers in a log.
impl fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..4].iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

/// Returns the public key of the ed25519 secret key with this seed.
pub(crate) fn public_key(seed: &[u8; 32]) -> PeerKey {
    PeerKey(*iroh::SecretKey::from_bytes(seed).public().as_bytes())
}

/// Timeouts and flow-control limits for every connection of a transport.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkConfig {
    /// A connection that sent nothing for this long sends a ping.
    pub(crate) keep_alive_ms: u64,
    /// A connection that receives nothing for this long is closed on both sides. The dialer's value
    /// applies, up to [`ACCEPTED_IDLE_TIMEOUT_MS`].
    pub(crate) idle_timeout_ms: u64,
    /// A handshake that takes longer fails.
    pub(crate) handshake_timeout_ms: u64,

    /// The peer's initial limits, until [`Connection::set_allowance`] raises them.
    pub(crate) allowance: Allowance,
    /// The limit on unacknowledged outbound bytes, across all streams of a connection.
    pub(crate) send_window_bytes: u32,

    /// See [`RebindDue`].
    pub(crate) accepted_max: usize,
}

/// Flow-control limits on what a peer can make this side of a connection buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Allowance {
    /// The maximum number of concurrent streams from the peer. Further ones wait.
    pub(crate) streams_max: u32,
    /// The limit on unread inbound bytes, across all streams of a connection.
    pub(crate) receive_window_bytes: u32,
}

impl Allowance {
    /// Enough for the two small, consecutive requests of the handshake.
    pub(crate) const UNAUTHENTICATED: Self = Self {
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
            allowance: Allowance::UNAUTHENTICATED,
            send_window_bytes: 8 * 1024 * 1024,
            accepted_max: ACCEPTED_MAX,
        }
    }
}

impl LinkConfig {
    /// Returns longer timeouts for a short-lived process, which has no other voter to turn to while
    /// its own machine is overloaded. It may hold a lock, so it must still detect a dead voter
    /// early enough to renew the lock through another.
    pub(crate) fn short_lived() -> Self {
        Self {
            idle_timeout_ms: 4_000,
            handshake_timeout_ms: 10_000,
            ..Self::default()
        }
    }
}

/// How urgently a transport should be rebound to free iroh's per-node memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RebindDue {
    No,
    /// Rebind when few connections would be disrupted.
    WhenIdle,
    /// The transport has accepted twice its limit.
    Now,
}

pub(crate) type DialResult = Result<Arc<dyn Connection>, TransportError>;

/// A node's network endpoint.
pub(crate) trait Transport: Send + Sync + 'static {
    fn local_key(&self) -> PeerKey;

    /// Returns the bound address, with port 0 resolved.
    fn local_addr(&self) -> SocketAddr;

    /// Returns whether [`dial`](Self::dial) also tries a relay, which finds a peer by its key
    /// alone.
    fn has_relay(&self) -> bool {
        false
    }

    /// Connects to `addr`, and fails unless the remote holds the key `peer`. It may instead reach
    /// a holder of that key by the relay, or by the path of an earlier connection.
    fn dial(&self, peer: PeerKey, addr: SocketAddr) -> BoxFuture<'_, DialResult>;

    /// Works like [`dial`](Self::dial), but reaches only the process that listens at `addr`. The
    /// default suits a transport that knows no other paths.
    fn dial_direct(&self, peer: PeerKey, addr: SocketAddr) -> BoxFuture<'_, DialResult> {
        self.dial(peer, addr)
    }

    /// Waits for the next inbound connection, or returns `None` once the transport is closed.
    /// Cancel safe. A slow or hostile dialer does not delay others.
    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>>;

    /// Returns how many inbound handshakes have timed out, at either end.
    fn failed_handshakes(&self) -> u64 {
        0
    }

    /// Returns whether [`rebind`](Self::rebind) should be called.
    fn rebind_due(&self) -> RebindDue {
        RebindDue::No
    }

    /// Closes every connection and rebinds the same address, which frees the memory kept for past
    /// peers. Returns once the node can be dialed again.
    fn rebind(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Blocks or unblocks all connections to and from `peer`. Only for tests on a real network; a
    /// simulated network has its own partitions.
    #[cfg(feature = "testing")]
    fn set_blocked(&self, _peer: PeerKey, _is_blocked: bool) {}

    /// Closes every connection with code 0, notifying the peers, and then the socket.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// An authenticated connection on which both sides may send requests. It is closed with code 0 when
/// its last handle is dropped, including those held by streams.
pub(crate) trait Connection: Send + Sync + 'static {
    fn remote_key(&self) -> PeerKey;

    fn remote_addr(&self) -> Option<SocketAddr>;

    /// Returns the channel binding: a secret that both sides share and that is unique to this
    /// session.
    fn channel_binding(&self) -> Result<[u8; 32], TransportError>;

    /// Sends `frame` on a new stream and waits for the reply, without a timeout. Dropping the
    /// future resets the stream but leaves the connection open.
    fn request(
        &self,
        frame: Vec<u8>,
        reply_bytes_max: usize,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>>;

    /// Opens a long-lived stream. The peer sees it only when the first frame arrives.
    fn open(&self) -> BoxFuture<'_, Result<WireStream, TransportError>>;

    /// Waits for the peer's next request or long-lived stream. Cancel safe.
    fn incoming(&self) -> BoxFuture<'_, Result<Incoming, TransportError>>;

    /// Raises the peer's flow-control limits. They must not be lower than before.
    fn set_allowance(&self, allowance: Allowance);

    /// Closes the connection immediately, discarding data in flight. Only the first close takes
    /// effect.
    fn close(&self, code: u32, reason: &str);

    /// Waits until the connection is closed, for any reason.
    fn closed(&self) -> BoxFuture<'_, Closed>;
}
