//! The accept loop of the QUIC transport, which also replaces an endpoint that has lost its socket.
//!
//! Inbound handshakes are bounded in number and duration. Under load, a dialer must first validate
//! its address (QUIC Retry), and the oldest handshake is evicted after a grace period.

use std::io::ErrorKind;
use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::quic_connection::QuicConnection;
use super::quic_endpoint::{CurrentEndpoint, Endpoint, EndpointConfig, EndpointState};
use super::{Connection, HANDSHAKES_MAX, HandshakePool};

use crate::backoff::Backoff;
use crate::sync::lock;

/// How long `close` waits for peers to acknowledge. A live peer does so within a round trip; for a
/// dead one, QUIC gives up after three probe timeouts.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_millis(600);

/// With this many handshakes in progress, a dialer must first validate its address (QUIC Retry).
const UNVALIDATED_HANDSHAKES_MAX: usize = HANDSHAKES_MAX / 2;

/// How long a handshake is safe from eviction. Meanwhile, further dialers wait in FIFO order.
const HANDSHAKE_GRACE_PERIOD: Duration = Duration::from_millis(250);

/// Exponential backoff for rebinding. It starts short, for when the OS is still closing the old
/// socket, and is capped for when the address has disappeared.
const REBIND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));

/// A handshake that fails sooner was rejected, for example for a wrong key, instead of being late.
const LATE_HANDSHAKE_DELAY: Duration = Duration::from_secs(1);

/// How often an endpoint with a relay checks that it still has its sockets.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Tracks all live connections, because each handle keeps the socket open until it is released.
#[derive(Default)]
pub(super) struct OpenConnections(Mutex<Vec<Weak<QuicConnection>>>);

impl OpenConnections {
    pub(super) fn add(
        &self,
        connection: iroh::endpoint::Connection,
        remote_addr: Option<SocketAddr>,
    ) -> Arc<QuicConnection> {
        let connection = Arc::new(QuicConnection::new(connection, remote_addr, None));

        let mut connections = lock(&self.0);
        connections.retain(|weak| weak.strong_count() > 0);
        connections.push(Arc::downgrade(&connection));
        connection
    }

    /// Makes every live connection drop its reference to the socket.
    pub(super) fn release(&self) {
        let connections = std::mem::take(&mut *lock(&self.0));
        for connection in connections.iter().filter_map(Weak::upgrade) {
            connection.release();
        }
    }
}

/// Accepts connections until the transport is closed, replacing the endpoint when necessary.
///
/// iroh rebinds its socket when the machine's addresses change. If the bound address is missing at
/// that moment, the endpoint and its connections fail permanently, so a new endpoint is bound when
/// the address returns. `rebind` also replaces the endpoint.
pub(super) async fn run_acceptor(
    mut endpoint: Endpoint,
    current: Arc<CurrentEndpoint>,
    endpoint_config: EndpointConfig,
    connections: Arc<OpenConnections>,
    accepted_tx: mpsc::Sender<Arc<dyn Connection>>,
) {
    let handshake_timeout = Duration::from_millis(endpoint_config.link.handshake_timeout_ms);
    let addr = endpoint_config.addrs[0];

    loop {
        let accepting = run_handshakes(
            &endpoint,
            handshake_timeout,
            &current,
            &connections,
            &accepted_tx,
        );
        let socket_lost = async {
            tokio::select! {
                () = accepting => {}
                () = wait_for_hidden_socket_loss(&endpoint_config) => {}
            }
        };
        tokio::select! {
            () = socket_lost => {
                if current.is_closed() {
                    return;
                }
                tracing::warn!(
                    %addr,
                    "lost the UDP socket; rebinding as soon as the address is available"
                );
                current.set(EndpointState::Binding);
                // Release the old endpoint first, or it would reclaim the address when that
                // returns.
                connections.release();
                close_endpoint(endpoint).await;
            }
            never = endpoint_config.monitor_relay(&endpoint) => match never {},
            () = current.wait_for_rebind_request() => {
                tracing::debug!(%addr, "rebinding the socket");
                close_endpoint(endpoint).await;
                connections.release();
            }
        }

        let mut backoff = REBIND_BACKOFF;
        endpoint = loop {
            match endpoint_config.bind().await {
                Ok(bound) => break bound,
                Err(error) => tracing::debug!(%addr, %error, "rebind failed"),
            }
            sleep(backoff.next_delay()).await;
            if current.is_closed() {
                return;
            }
        };

        tracing::info!(%addr, "rebound the socket");
        current.accepted.store(0, Ordering::Relaxed);
        current.set(EndpointState::Open(endpoint.clone()));
    }
}

/// Waits until an endpoint with a relay has lost a socket that can be bound again.
///
/// iroh's own rebind fails if a child process between `fork` and `exec` still holds the old socket,
/// and is not retried (<https://github.com/n0-computer/net-tools/issues/200>). Without a relay,
/// that ends `accept`. With one, iroh keeps the endpoint open and reports nothing.
///
/// The test is a `bind` instead of a packet to our own port, because a firewall or an overload
/// could drop the packet, and each false alarm would close all connections.
async fn wait_for_hidden_socket_loss(endpoint_config: &EndpointConfig) {
    if endpoint_config.relay.is_none() {
        return std::future::pending().await;
    }

    loop {
        sleep(SOCKET_CHECK_INTERVAL).await;
        if has_lost_socket(&endpoint_config.addrs) {
            return;
        }
    }
}

/// Returns whether one of `addrs` is free, and a new endpoint could have all of them.
fn has_lost_socket(addrs: &[SocketAddr]) -> bool {
    let mut has_free_addr = false;

    for &addr in addrs {
        // Unlike iroh's socket, one on the IPv6 wildcard would also need the IPv4 port, which our
        // other socket may hold. On Unix, the loopback address conflicts with the wildcard too.
        let needs_substitute = cfg!(unix) && addr.ip() == Ipv6Addr::UNSPECIFIED;
        let tested = if needs_substitute {
            (Ipv6Addr::LOCALHOST, addr.port()).into()
        } else {
            addr
        };

        match UdpSocket::bind(tested) {
            Ok(_) => has_free_addr = true,
            Err(error) if error.kind() == ErrorKind::AddrInUse || needs_substitute => {}
            // A new endpoint could not be bound, whereas the old one still has its relay. iroh
            // rebinds by itself when a missing address returns.
            Err(_) => return false,
        }
    }
    has_free_addr
}

/// Closes the endpoint and returns whether that finished within the timeout.
pub(super) async fn close_endpoint(endpoint: Endpoint) -> bool {
    // Spawned so that the timeout does not cancel it: iroh neither finishes nor aborts an
    // interrupted close.
    let closing = tokio::spawn(async move { endpoint.close().await });
    timeout(CLOSE_TIMEOUT, closing).await.is_ok()
}

/// Runs inbound handshakes concurrently, bounded in number and duration, until the endpoint is
/// closed.
async fn run_handshakes(
    endpoint: &Endpoint,
    handshake_timeout: Duration,
    current: &CurrentEndpoint,
    connections: &OpenConnections,
    accepted_tx: &mpsc::Sender<Arc<dyn Connection>>,
) {
    let mut handshakes = FuturesUnordered::new();
    let pool = HandshakePool::new(HANDSHAKES_MAX);

    loop {
        // While the pool is full, leave new dialers waiting until the oldest handshake has had its
        // grace period.
        let next = async {
            sleep_until(pool.next_available_at(HANDSHAKE_GRACE_PERIOD)).await;
            endpoint.accept().await
        };
        let incoming = tokio::select! {
            biased;
            Some(()) = handshakes.next(), if !handshakes.is_empty() => continue,
            incoming = next => incoming,
        };
        let Some(incoming) = incoming else {
            return;
        };

        // Under load, a dialer must first prove that it receives packets at its source address, so
        // that packets with forged addresses cannot fill the pool.
        if pool.len() >= UNVALIDATED_HANDSHAKES_MAX && !incoming.remote_addr_validated() {
            // Fails only for a validated address, which this is not.
            let _ = incoming.retry();
            continue;
        }

        let remote_addr = match incoming.remote_addr() {
            iroh::endpoint::IncomingAddr::Ip(addr) => Some(addr),
            _ => None,
        };
        let pending = pool.acquire();
        let started_at = Instant::now();
        handshakes.push(async move {
            let handshake = async {
                match timeout(handshake_timeout, incoming).await {
                    Ok(Ok(connection)) => {
                        current.accepted.fetch_add(1, Ordering::Relaxed);
                        let connection = connections.add(connection, remote_addr);

                        // An error means that the transport was dropped, which also drops the
                        // connection.
                        let _ = accepted_tx.send(connection).await;
                        return;
                    }
                    Ok(Err(err)) => tracing::debug!(?remote_addr, "handshake failed: {err:#}"),
                    Err(_) => tracing::debug!(?remote_addr, "handshake timed out"),
                }

                if started_at.elapsed() >= LATE_HANDSHAKE_DELAY {
                    current.failed_handshakes.fetch_add(1, Ordering::Relaxed);
                }
            };

            if pending.run_until_evicted(handshake).await.is_none() {
                tracing::debug!(?remote_addr, "handshake evicted by a newer one");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A system test loses a real socket. A false alarm, tested here, would close all connections.
    #[test]
    fn socket_is_not_lost_while_it_is_bound_or_another_address_is_missing() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let bound = socket.local_addr().unwrap();
        // Port 0 is always free, and no host has an address that is reserved for documentation.
        let [free, missing] = ["127.0.0.1:0", "192.0.2.1:0"].map(|addr| addr.parse().unwrap());

        assert!(!has_lost_socket(&[bound]));
        assert!(has_lost_socket(&[bound, free]));
        assert!(!has_lost_socket(&[free, missing]));
    }
}
