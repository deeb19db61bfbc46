//! The real network: QUIC through iroh, reduced to what is dialed and nothing else.
//!
//! No address lookup, no port mapping, and no relay unless the user names one. iroh cannot switch
//! off its NAT traversal, which may move a connection to any address that both sides have bound.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use iroh::endpoint::{
    ConnectError, ConnectOptions, ConnectWithOptsError, ConnectingError, ConnectionError, VarInt,
};
use iroh::{EndpointAddr, PublicKey, TransportAddr};
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::time::sleep_until;
use tokio_util::task::AbortOnDropHandle;

use super::quic_connection::QuicConnection;
use super::quic_endpoint::{
    ALPN, Endpoint, EndpointParts, EndpointState, OpenEndpoint, quic_config,
};
use super::relay::Relay;
use super::{
    Connection, HANDSHAKES_MAX, LinkConfig, NO_ADDRESS, NewcomerPermits, PeerKey, RebindDue,
    Transport, TransportError, public_key,
};

use crate::sync::lock;

/// How long `close` waits for peers to confirm. A live one does within a round trip; what a dead
/// one leaves behind is three probe timeouts of packets and then nothing.
const CLOSE_TIMEOUT_MS: u64 = 600;

/// Handshakes under way from which on a dialer must first prove that it holds its address.
const UNVALIDATED_HANDSHAKES_MAX: usize = HANDSHAKES_MAX / 2;

/// How long a dialer has to answer before a newer one may take its place. Others wait in order.
const HANDSHAKE_FAIR: Duration = Duration::from_millis(250);

/// Pauses between attempts to bind an address again: the first, while the system closes the old
/// socket, and the longest, while the address is gone. Each is twice the one before.
const REBIND_MS: u64 = 1;
const REBIND_MS_MAX: u64 = 100;

/// How long `close` waits, after that, for the socket to be closed: until the tasks that wait on a
/// connection have seen its end.
const RELEASE_TIMEOUT_MS: u64 = 200;

/// How often `close` looks whether the socket is closed.
const RELEASE_POLL_MS: u64 = 1;

/// One endpoint and its connections. Without a relay, it has one UDP socket.
pub(crate) struct IrohTransport {
    open: Arc<OpenEndpoint>,
    /// Runs the handshakes of others. Taken by `close`, which holds it: a second caller waits for the
    /// socket, too.
    acceptor: AsyncMutex<Option<AbortOnDropHandle<()>>>,
    links: Arc<OpenConnections>,
    local_key: PeerKey,
    /// The first of `local_addrs`.
    local_addr: SocketAddr,
    local_addrs: Vec<SocketAddr>,
    config: LinkConfig,
    relay: Option<Arc<Relay>>,
    accepted: AsyncMutex<mpsc::Receiver<Arc<dyn Connection>>>,
}

/// Every connection that someone may still hold: with its last handle goes the socket.
#[derive(Default)]
struct OpenConnections(Mutex<Vec<Weak<QuicConnection>>>);

impl OpenConnections {
    fn add(
        &self,
        connection: iroh::endpoint::Connection,
        remote_addr: Option<SocketAddr>,
    ) -> Arc<QuicConnection> {
        let connection = Arc::new(QuicConnection::new(connection, remote_addr));
        let mut links = lock(&self.0);
        links.retain(|link| link.strong_count() > 0);
        links.push(Arc::downgrade(&connection));
        connection
    }

    fn release(&self) {
        let links = std::mem::take(&mut *lock(&self.0));
        for link in links.iter().filter_map(Weak::upgrade) {
            link.release();
        }
    }
}

impl IrohTransport {
    /// Binds `addr`, and only it, as the node with the secret key `seed`.
    pub(crate) async fn bind(
        seed: [u8; 32],
        addr: SocketAddr,
        config: LinkConfig,
    ) -> Result<Self, TransportError> {
        Self::bind_parts(EndpointParts {
            seed,
            addrs: vec![addr],
            config,
            relay: None,
        })
        .await
    }

    pub(super) async fn bind_parts(mut place: EndpointParts) -> Result<Self, TransportError> {
        let addr = place.addrs[0];
        let failed = |reason: String| TransportError::Bind { addr, reason };
        let endpoint = place.bind().await.map_err(failed)?;
        // Port 0 is resolved, so that a rebind keeps the port.
        place.addrs = endpoint.bound_sockets();
        place.addrs.sort_by_key(|bound| bound.ip() != addr.ip());
        let Some(local_addr) = place.addrs.first().copied() else {
            endpoint.close().await;
            return Err(failed("the socket has no address".into()));
        };
        let (queue, accepted) = mpsc::channel(HANDSHAKES_MAX);
        let links = Arc::new(OpenConnections::default());
        let open = Arc::new(OpenEndpoint::new(endpoint.clone()));
        let keeping = keep_accepting(endpoint, open.clone(), place.clone(), links.clone(), queue);
        let acceptor = AbortOnDropHandle::new(tokio::spawn(keeping));
        Ok(Self {
            open,
            acceptor: AsyncMutex::new(Some(acceptor)),
            links,
            local_key: public_key(&place.seed),
            local_addr,
            local_addrs: place.addrs,
            config: place.config,
            relay: place.relay,
            accepted: AsyncMutex::new(accepted),
        })
    }

    async fn connect(
        &self,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> Result<Arc<dyn Connection>, TransportError> {
        let failed = |reason: String| TransportError::Handshake { peer, addr, reason };
        let is_same_family = |local: &SocketAddr| local.is_ipv4() == addr.is_ipv4();
        let tries_udp = addr != NO_ADDRESS && self.local_addrs.iter().any(is_same_family);
        // iroh would wait for an answer to packets that it cannot send.
        if !tries_udp && self.relay.is_none() {
            let reason = format!("this node is bound to {} only", self.local_addr);
            return Err(unreachable(addr, reason));
        }
        let id = PublicKey::from_bytes(&peer.0).map_err(|err| failed(format!("{err:#}")))?;
        let direct = tries_udp.then_some(TransportAddr::Ip(addr));
        let relayed = self.relay.as_deref().map(Relay::addr);
        let to = EndpointAddr::from_parts(id, direct.into_iter().chain(relayed));
        // The address may be gone for long.
        let bound = Duration::from_millis(CLOSE_TIMEOUT_MS);
        let _ = tokio::time::timeout(bound, self.open.until_bound()).await;
        let endpoint = self.open.get().ok_or_else(|| {
            if self.open.is_closed() {
                closed(addr)
            } else {
                unreachable(addr, format!("this node has lost {}", self.local_addr))
            }
        })?;
        let bounds = quic_config(&self.config, self.config.idle_timeout_ms);
        let bounds = ConnectOptions::new().with_transport_config(bounds);
        let connecting = async {
            let connecting = endpoint.connect_with_opts(to, ALPN, bounds).await?;
            Ok::<_, ConnectError>(connecting.await?)
        };
        let within = Duration::from_millis(self.config.handshake_timeout_ms);
        let connected = match tokio::time::timeout(within, connecting).await {
            Ok(connected) => connected.map_err(|err| dial_error(peer, addr, err)),
            Err(_) => Err(TransportError::TimedOut),
        };
        let connection = connected.map_err(|error| match (error, &self.relay) {
            (TransportError::TimedOut, Some(relay)) => relay.dial_error(&endpoint, tries_udp),
            (error, _) => error,
        })?;
        // The handshake has checked it already; a second look costs nothing.
        if connection.remote_id() != id {
            connection.close(VarInt::from_u32(0), b"wrong key");
            return Err(failed("the remote holds another key".into()));
        }
        Ok(self.links.add(connection, tries_udp.then_some(addr)))
    }
}

impl Transport for IrohTransport {
    fn local_key(&self) -> PeerKey {
        self.local_key
    }

    fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    fn has_relay(&self) -> bool {
        self.relay.is_some()
    }

    fn dial(
        &self,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> BoxFuture<'_, Result<Arc<dyn Connection>, TransportError>> {
        Box::pin(self.connect(peer, addr))
    }

    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>> {
        Box::pin(async {
            let connection = self.accepted.lock().await.recv().await?;
            (!self.open.is_closed()).then_some(connection)
        })
    }

    fn rebind_due(&self) -> RebindDue {
        let accepted = self.open.accepted.load(Ordering::Relaxed);
        match accepted / self.config.accepted_max.max(1) {
            0 => RebindDue::No,
            1 => RebindDue::WhenCalm,
            _ => RebindDue::Now,
        }
    }

    fn rebind(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // Those who dial from now on wait for the new one.
            self.open.set(EndpointState::Binding);
            self.open.until_bound().await;
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let mut acceptor = self.acceptor.lock().await;
            let endpoint = self.open.get();
            self.open.set(EndpointState::Closed);
            let closed = match endpoint {
                Some(endpoint) => close_endpoint(endpoint).await,
                None => true,
            };
            if let Some(acceptor) = acceptor.take() {
                acceptor.abort();
                // An error says that it was aborted or panicked: either way it is gone.
                let _ = acceptor.await;
            }
            self.links.release();
            let bound = Duration::from_millis(RELEASE_TIMEOUT_MS);
            let released = closed && tokio::time::timeout(bound, self.released()).await.is_ok();
            if !released {
                tracing::debug!(addr = %self.local_addr, "the socket closes in the background");
            }
        })
    }
}

impl IrohTransport {
    /// Waits until the socket is closed. iroh closes it on another thread, once its last handle is
    /// gone, and tells nobody: so look whether the address is free.
    async fn released(&self) {
        for addr in &self.local_addrs {
            while std::net::UdpSocket::bind(addr).is_err() {
                tokio::time::sleep(Duration::from_millis(RELEASE_POLL_MS)).await;
            }
        }
    }

    #[cfg(test)]
    pub(super) fn bound(&self) -> Vec<SocketAddr> {
        let open = self.open.get();
        open.iter()
            .flat_map(|endpoint| endpoint.bound_sockets())
            .collect()
    }
}

/// Accepts until the transport is closed, on one endpoint after the other.
///
/// iroh binds its socket anew when the addresses of the machine change. If its own is not among
/// them at that moment, the endpoint ends for good, and so do its connections. An address that
/// comes back must bring the node back with it. An endpoint that has met too many nodes is
/// replaced, too.
async fn keep_accepting(
    mut endpoint: Endpoint,
    open: Arc<OpenEndpoint>,
    place: EndpointParts,
    links: Arc<OpenConnections>,
    queue: mpsc::Sender<Arc<dyn Connection>>,
) {
    let handshake_timeout = Duration::from_millis(place.config.handshake_timeout_ms);
    let addr = place.addrs[0];
    loop {
        let accepting = accept_all(&endpoint, handshake_timeout, &open.accepted, &links, &queue);
        tokio::select! {
            () = accepting => {
                if open.is_closed() {
                    return;
                }
                tracing::warn!(
                    %addr,
                    "the socket is gone: it is bound again when it can be"
                );
                open.set(EndpointState::Binding);
                // All that is left of it goes first: it would take the address when that is back.
                links.release();
                close_endpoint(endpoint).await;
            }
            never = place.monitor_relay(&endpoint) => match never {},
            () = open.until_binding() => {
                tracing::debug!(%addr, "binds its socket anew");
                close_endpoint(endpoint).await;
                links.release();
            }
        }
        let mut pause_ms = REBIND_MS;
        endpoint = loop {
            match place.bind().await {
                Ok(bound) => break bound,
                Err(error) => tracing::debug!(%addr, %error, "not bound"),
            }
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            pause_ms = (2 * pause_ms).min(REBIND_MS_MAX);
            if open.is_closed() {
                return;
            }
        };
        tracing::info!(%addr, "bound again");
        open.accepted.store(0, Ordering::Relaxed);
        open.set(EndpointState::Open(endpoint.clone()));
    }
}

/// Returns whether it was closed in time.
async fn close_endpoint(endpoint: Endpoint) -> bool {
    // Not cancelled on timeout: iroh would neither finish nor abort a close cut short.
    let closing = tokio::spawn(async move { endpoint.close().await });
    let bound = Duration::from_millis(CLOSE_TIMEOUT_MS);
    tokio::time::timeout(bound, closing).await.is_ok()
}

/// Runs the handshakes of all dialers, side by side and bounded in number and time, until the
/// endpoint is closed.
async fn accept_all(
    endpoint: &Endpoint,
    handshake_timeout: Duration,
    accepted: &AtomicUsize,
    links: &OpenConnections,
    queue: &mpsc::Sender<Arc<dyn Connection>>,
) {
    let mut handshakes = FuturesUnordered::new();
    let places = NewcomerPermits::new(HANDSHAKES_MAX);
    loop {
        let next = async {
            sleep_until(places.free_at(HANDSHAKE_FAIR)).await;
            endpoint.accept().await
        };
        let dialer = tokio::select! {
            biased;
            Some(()) = handshakes.next(), if !handshakes.is_empty() => continue,
            dialer = next => dialer,
        };
        let Some(dialer) = dialer else { return };
        if places.len() >= UNVALIDATED_HANDSHAKES_MAX && !dialer.remote_addr_validated() {
            // Fails only for a validated address, which this is not.
            let _ = dialer.retry();
            continue;
        }
        let remote_addr = match dialer.remote_addr() {
            iroh::endpoint::IncomingAddr::Ip(addr) => Some(addr),
            _ => None,
        };
        let place = places.take();
        handshakes.push(async move {
            let handshake = async {
                match tokio::time::timeout(handshake_timeout, dialer).await {
                    Ok(Ok(connection)) => {
                        accepted.fetch_add(1, Ordering::Relaxed);
                        // An error says that the transport is gone, and the connection with it.
                        let _ = queue.send(links.add(connection, remote_addr)).await;
                    }
                    Ok(Err(err)) => tracing::debug!(?remote_addr, "handshake failed: {err:#}"),
                    Err(_) => tracing::debug!(?remote_addr, "handshake timed out"),
                }
            };
            if place.hold(handshake).await.is_none() {
                tracing::debug!(?remote_addr, "handshake gave way to newer ones");
            }
        });
    }
}

fn unreachable(addr: SocketAddr, reason: impl Into<String>) -> TransportError {
    let reason = reason.into();
    TransportError::Unreachable { addr, reason }
}

/// A dial on a transport that is closed.
fn closed(addr: SocketAddr) -> TransportError {
    unreachable(addr, "this transport is closed")
}

fn dial_error(peer: PeerKey, addr: SocketAddr, err: ConnectError) -> TransportError {
    let reason = format!("{err:#}");
    match err {
        ConnectError::Connect { source, .. } => match source {
            ConnectWithOptsError::EndpointClosed { .. } => closed(addr),
            _ => unreachable(addr, reason),
        },
        ConnectError::Connection { source, .. }
        | ConnectError::Connecting {
            source: ConnectingError::ConnectionError { source, .. },
            ..
        } => match source {
            ConnectionError::TimedOut => TransportError::TimedOut,
            ConnectionError::LocallyClosed => closed(addr),
            // A node that stops refuses, too, and has the right key all the same.
            ConnectionError::ConnectionClosed(_)
            | ConnectionError::ApplicationClosed(_)
            | ConnectionError::Reset => {
                tracing::debug!(%addr, reason, "a dial is refused");
                unreachable(addr, "it takes no link now, and may be stopping")
            }
            _ => TransportError::Handshake { peer, addr, reason },
        },
        _ => TransportError::Handshake { peer, addr, reason },
    }
}
