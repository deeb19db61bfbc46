//! The QUIC transport, on iroh, restricted to explicitly dialed addresses.
//!
//! Address lookup and port mapping are disabled, and so is the relay unless the user configures
//! one. iroh's NAT traversal cannot be disabled, and may migrate a connection to any address that
//! either side has bound.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use iroh::endpoint::{
    ConnectError, ConnectOptions, ConnectWithOptsError, ConnectingError, ConnectionError, VarInt,
};
use iroh::{EndpointAddr, PublicKey, TransportAddr};
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::path_check::packet_bytes;
use super::quic_acceptor::{CLOSE_TIMEOUT, OpenConnections, close_endpoint, run_acceptor};
use super::quic_connection::QuicConnection;
use super::quic_endpoint::{
    ALPN, CurrentEndpoint, Endpoint, EndpointConfig, EndpointState, quic_config,
};
use super::relay::Relay;
use super::spare_ports::SparePorts;
use super::{
    Connection, DialResult, HANDSHAKES_MAX, LinkConfig, NO_ADDRESS, PeerKey, RebindDue, Transport,
    TransportError, public_key,
};

/// How long `close` waits for the socket to be released, which happens once all tasks have seen
/// their connections close.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(200);

const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// One endpoint and its connections. Without a relay, it listens on one UDP socket.
pub(crate) struct IrohTransport {
    current: Arc<CurrentEndpoint>,
    /// The task that runs inbound handshakes. `close` holds this lock throughout, so that a
    /// concurrent `close` also waits for the socket.
    acceptor: AsyncMutex<Option<AbortOnDropHandle<()>>>,
    connections: Arc<OpenConnections>,

    local_key: PeerKey,
    /// The first of `local_addrs`.
    local_addr: SocketAddr,
    local_addrs: Vec<SocketAddr>,

    config: LinkConfig,
    relay: Option<Arc<Relay>>,
    spare_ports: SparePorts,
    accepted_rx: AsyncMutex<mpsc::Receiver<Arc<dyn Connection>>>,
}

impl IrohTransport {
    /// Binds exactly `addr`, as the node with the secret key `seed`.
    pub(crate) async fn bind(
        seed: [u8; 32],
        addr: SocketAddr,
        config: LinkConfig,
    ) -> Result<Self, TransportError> {
        Self::bind_endpoint(EndpointConfig {
            seed,
            addrs: vec![addr],
            link: config,
            relay: None,
        })
        .await
    }

    pub(super) async fn bind_endpoint(
        mut endpoint_config: EndpointConfig,
    ) -> Result<Self, TransportError> {
        let addr = endpoint_config.addrs[0];
        let bind_error = |reason: String| TransportError::Bind { addr, reason };
        let endpoint = endpoint_config.bind().await.map_err(bind_error)?;

        // Keep the addresses as they were bound, with port 0 resolved, so that a rebind keeps the
        // port. The sort puts the first requested address first again.
        endpoint_config.addrs = endpoint.bound_sockets();
        endpoint_config
            .addrs
            .sort_by_key(|bound| bound.ip() != addr.ip());
        let Some(local_addr) = endpoint_config.addrs.first().copied() else {
            endpoint.close().await;
            return Err(bind_error("the socket has no address".into()));
        };

        let (accepted_tx, accepted_rx) = mpsc::channel(HANDSHAKES_MAX);
        let connections = Arc::new(OpenConnections::default());
        let current = Arc::new(CurrentEndpoint::new(endpoint.clone()));
        let acceptor_loop = run_acceptor(
            endpoint,
            current.clone(),
            endpoint_config.clone(),
            connections.clone(),
            accepted_tx,
        );
        let acceptor = AbortOnDropHandle::new(tokio::spawn(acceptor_loop.boxed()));

        Ok(Self {
            current,
            acceptor: AsyncMutex::new(Some(acceptor)),
            connections,
            local_key: public_key(&endpoint_config.seed),
            spare_ports: SparePorts::beside(&endpoint_config),
            local_addr,
            local_addrs: endpoint_config.addrs,
            config: endpoint_config.link,
            relay: endpoint_config.relay,
            accepted_rx: AsyncMutex::new(accepted_rx),
        })
    }

    /// Dials `peer` at `addr` and through the relay, if there is one. If the transport's own port
    /// gets no response, a handshake from a spare port races it: see `spare_ports`.
    async fn connect(&self, peer: PeerKey, addr: SocketAddr) -> DialResult {
        let is_same_family = |local: &SocketAddr| local.is_ipv4() == addr.is_ipv4();
        let tries_udp = addr != NO_ADDRESS && self.local_addrs.iter().any(is_same_family);
        // Fail fast, because iroh would wait for a response to packets that it cannot send.
        if !tries_udp && self.relay.is_none() {
            return Err(self.wrong_family(addr));
        }

        let id = endpoint_id(peer, addr)?;
        let direct = tries_udp.then_some(TransportAddr::Ip(addr));
        let relayed = self.relay.as_deref().map(Relay::addr);
        let remote = EndpointAddr::from_parts(id, direct.into_iter().chain(relayed));

        // Bound the wait for a rebind, because the local address may be gone for a long time.
        let _ = timeout(CLOSE_TIMEOUT, self.current.wait_until_bound()).await;
        let endpoint = self.current.get().ok_or_else(|| {
            if self.current.is_closed() {
                transport_closed(addr)
            } else {
                unreachable(
                    addr,
                    format!("the local address {} is unavailable", self.local_addr),
                )
            }
        })?;

        let handshake_timeout = Duration::from_millis(self.config.handshake_timeout_ms);
        // Set once the remote has responded to a path check from a spare port.
        let is_port_open = AtomicBool::new(false);
        let from_own_port = async {
            let result = self.handshake(&endpoint, &remote, addr).await;
            // Leave the remaining time to a spare port that has had a response.
            if matches!(result, Err(TransportError::TimedOut)) && is_port_open.load(Relaxed) {
                pending::<()>().await;
            }
            result
        };

        tokio::select! {
            biased;
            connection = from_own_port => match connection {
                Err(TransportError::TimedOut) => {}
                // A refusal that comes this late means that the remote has given up the handshake.
                Err(TransportError::Unreachable { .. }) if is_port_open.load(Relaxed) => {}
                result => return Ok(self.connections.add(result?, tries_udp.then_some(addr))),
            },
            Some(result) = self.connect_from_spare_port(&remote, addr, &is_port_open) => {
                return result;
            }
            () = sleep(handshake_timeout) => {}
        }

        // No handshake has completed in time, so explain why as far as possible.
        Err(match &self.relay {
            Some(relay) => relay.dial_error(&endpoint, tries_udp),
            None if is_port_open.load(Relaxed) => {
                let reason = format!(
                    "its port is open, but the handshake does not complete: the node is \
                     overloaded, or the path back from it drops packets of {} bytes",
                    packet_bytes(addr)
                );
                unreachable(addr, reason)
            }
            None => TransportError::TimedOut,
        })
    }

    /// Dials from a spare port once the remote has responded to a path check, and sets
    /// `is_port_open` at that point. Returns `None` if this attempt says nothing about the remote.
    async fn connect_from_spare_port(
        &self,
        remote: &EndpointAddr,
        addr: SocketAddr,
        is_port_open: &AtomicBool,
    ) -> Option<DialResult> {
        // A relay gets past a gateway's wrong entry by itself.
        if self.relay.is_some() {
            return None;
        }

        let path_check = self.spare_ports.wait_for_response(addr).await?;
        is_port_open.store(true, Relaxed);

        let (endpoint, guard) = self.spare_ports.bind(self.local_addr.ip()).await.ok()?;

        tokio::select! {
            biased;
            Ok(connection) = self.handshake(&endpoint, remote, addr) => {
                let connection = QuicConnection::new(connection, Some(addr), Some(guard));
                tracing::debug!(%addr, "connected from a spare port");
                Some(Ok(Arc::new(connection)))
            }
            true = path_check.finds_size_limit() => {
                let reason = format!(
                    "only small packets reach it: let UDP packets of {} bytes pass, for example by \
                     raising the MTU of a tunnel",
                    packet_bytes(addr)
                );
                Some(Err(unreachable(addr, reason)))
            }
            else => None,
        }
    }

    /// Dials `peer` at `addr` only. That takes a new endpoint, because iroh sends a handshake along
    /// the path that it already uses for the peer's key, whatever address is dialed.
    async fn connect_direct(&self, peer: PeerKey, addr: SocketAddr) -> DialResult {
        let local_ips = self.local_addrs.iter().map(SocketAddr::ip);
        let local_ip = local_ips
            .filter(|ip| ip.is_ipv4() == addr.is_ipv4())
            .max_by_key(|ip| ip.is_loopback() == addr.ip().is_loopback())
            .ok_or_else(|| self.wrong_family(addr))?;

        let bound = self.spare_ports.bind(local_ip).await;
        let (endpoint, guard) = bound.map_err(|reason| unreachable(addr, reason))?;

        let remote = EndpointAddr::from_parts(endpoint_id(peer, addr)?, [TransportAddr::Ip(addr)]);
        let handshake_timeout = Duration::from_millis(self.config.handshake_timeout_ms);
        let handshake = self.handshake(&endpoint, &remote, addr);
        let connection = timeout(handshake_timeout, handshake).await;
        let connection = connection.unwrap_or(Err(TransportError::TimedOut))?;

        let connection = QuicConnection::new(connection, Some(addr), Some(guard));
        Ok(Arc::new(connection))
    }

    /// Returns the error for an address of a family that this transport has not bound.
    fn wrong_family(&self, addr: SocketAddr) -> TransportError {
        let reason = format!("this node is bound to {} only", self.local_addr);
        unreachable(addr, reason)
    }

    /// Runs one QUIC handshake from `endpoint`.
    async fn handshake(
        &self,
        endpoint: &Endpoint,
        remote: &EndpointAddr,
        addr: SocketAddr,
    ) -> Result<iroh::endpoint::Connection, TransportError> {
        let peer = PeerKey(*remote.id.as_bytes());
        let options = quic_config(&self.config, self.config.idle_timeout_ms);
        let options = ConnectOptions::new().with_transport_config(options);

        let connecting = async {
            let connecting = endpoint.connect_with_opts(remote.clone(), ALPN, options);
            Ok::<_, ConnectError>(connecting.await?.await?)
        };
        let connection = connecting.await;
        let connection = connection.map_err(|err| dial_error(peer, addr, err))?;

        // Defense in depth: the handshake has already verified the key.
        if connection.remote_id() != remote.id {
            connection.close(VarInt::from_u32(0), b"wrong key");
            let reason = "the remote holds another key".into();
            return Err(TransportError::Handshake { peer, addr, reason });
        }
        Ok(connection)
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

    fn dial(&self, peer: PeerKey, addr: SocketAddr) -> BoxFuture<'_, DialResult> {
        Box::pin(self.connect(peer, addr))
    }

    fn dial_direct(&self, peer: PeerKey, addr: SocketAddr) -> BoxFuture<'_, DialResult> {
        Box::pin(self.connect_direct(peer, addr))
    }

    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>> {
        Box::pin(async {
            let connection = self.accepted_rx.lock().await.recv().await?;
            (!self.current.is_closed()).then_some(connection)
        })
    }

    fn failed_handshakes(&self) -> u64 {
        self.current.failed_handshakes.load(Relaxed)
    }

    fn rebind_due(&self) -> RebindDue {
        let accepted = self.current.accepted.load(Relaxed);
        // The quotient is the number of times that the limit has been reached.
        match accepted / self.config.accepted_max.max(1) {
            0 => RebindDue::No,
            1 => RebindDue::WhenIdle,
            _ => RebindDue::Now,
        }
    }

    fn rebind(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // From here on, dials wait for the new endpoint.
            self.current.set(EndpointState::Binding);
            self.current.wait_until_bound().await;
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let mut acceptor = self.acceptor.lock().await;
            let endpoint = self.current.get();
            self.current.set(EndpointState::Closed);

            let (has_closed_in_time, ()) = tokio::join!(
                OptionFuture::from(endpoint.map(close_endpoint)),
                self.spare_ports.close(),
            );

            if let Some(acceptor) = acceptor.take() {
                acceptor.abort();
                // An error means that the task was aborted or panicked. Either way it has ended.
                let _ = acceptor.await;
            }
            self.connections.release();

            // If the endpoint is still closing, there is no point in waiting for its socket.
            let is_still_closing = has_closed_in_time == Some(false);
            let released = timeout(RELEASE_TIMEOUT, self.wait_for_socket_release());
            if is_still_closing || released.await.is_err() {
                tracing::debug!(addr = %self.local_addr, "the socket closes in the background");
            }
        })
    }
}

impl IrohTransport {
    /// Polls until the addresses can be bound. iroh closes its socket on another thread after the
    /// last handle is dropped, without any notification.
    async fn wait_for_socket_release(&self) {
        for addr in &self.local_addrs {
            while std::net::UdpSocket::bind(addr).is_err() {
                sleep(RELEASE_POLL_INTERVAL).await;
            }
        }
    }

    #[cfg(test)]
    pub(super) fn bound_addrs(&self) -> Vec<SocketAddr> {
        let current = self.current.get();
        current
            .iter()
            .flat_map(|endpoint| endpoint.bound_sockets())
            .collect()
    }
}

fn endpoint_id(peer: PeerKey, addr: SocketAddr) -> Result<PublicKey, TransportError> {
    PublicKey::from_bytes(&peer.0).map_err(|err| {
        let reason = format!("{err:#}");
        TransportError::Handshake { peer, addr, reason }
    })
}

fn unreachable(addr: SocketAddr, reason: impl Into<String>) -> TransportError {
    let reason = reason.into();
    TransportError::Unreachable { addr, reason }
}

/// Returns the error for a dial on a closed transport.
fn transport_closed(addr: SocketAddr) -> TransportError {
    unreachable(addr, "this transport is closed")
}

/// Classifies iroh's error for a failed dial.
fn dial_error(peer: PeerKey, addr: SocketAddr, err: ConnectError) -> TransportError {
    let reason = format!("{err:#}");
    match err {
        ConnectError::Connect { source, .. } => match source {
            ConnectWithOptsError::EndpointClosed { .. } => transport_closed(addr),
            _ => unreachable(addr, reason),
        },
        ConnectError::Connection { source, .. }
        | ConnectError::Connecting {
            source: ConnectingError::ConnectionError { source, .. },
            ..
        } => match source {
            ConnectionError::TimedOut => TransportError::TimedOut,
            ConnectionError::LocallyClosed => transport_closed(addr),
            // Not a handshake error: a node that is shutting down also refuses, despite having the
            // right key.
            ConnectionError::ConnectionClosed(_)
            | ConnectionError::ApplicationClosed(_)
            | ConnectionError::Reset => {
                tracing::debug!(%addr, reason, "dial refused");
                unreachable(addr, "it refuses connections and may be shutting down")
            }
            _ => TransportError::Handshake { peer, addr, reason },
        },
        _ => TransportError::Handshake { peer, addr, reason },
    }
}
