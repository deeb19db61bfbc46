//! An HTTP listener, which accepts connections as long as it has permits for them.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::FutureExt;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::coop::{consume_budget, unconstrained};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::capacity::Capacity;
use super::connection::Connection;
use super::phase::Timeouts;
use super::tls::{Certificate, Tls};
use crate::http::metrics::HttpMetrics;

/// The kernel lowers this to its own limit, which is `net.core.somaxconn` on Linux.
const BACKLOG: u32 = 65_535;

/// The delay after a failed `accept`, which may mean that the machine is out of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

pub(crate) struct Port {
    listener: TcpListener,
    pub(crate) connections_max: usize,
    /// `None` if the port is plaintext only.
    pub(crate) tls: Option<Arc<Tls>>,
    refuses_plain: bool,
}

impl Port {
    pub(crate) fn bind(addr: SocketAddr, connections_max: usize) -> io::Result<Self> {
        let socket = match addr {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };

        // A restart must not wait for the old connections to leave TIME_WAIT.
        socket.set_reuseaddr(true)?;
        socket.bind(addr)?;

        Ok(Self {
            listener: socket.listen(BACKLOG)?,
            connections_max,
            tls: None,
            refuses_plain: false,
        })
    }

    /// Enables TLS for clients that start with a TLS handshake.
    pub(crate) fn with_tls(self, certificate: Certificate) -> Result<Self, String> {
        let tls = Some(Arc::new(Tls::new(certificate)?));
        Ok(Self { tls, ..self })
    }

    /// Sets whether clients that are not on loopback must use TLS.
    pub(crate) fn refusing_plain(self, refuses_plain: bool) -> Self {
        Self {
            refuses_plain,
            ..self
        }
    }

    /// Moves the listener to the current runtime.
    pub(crate) fn reregister(self) -> io::Result<Self> {
        let listener = TcpListener::from_std(self.listener.into_std()?)?;
        Ok(Self { listener, ..self })
    }

    pub(crate) fn addr(&self) -> Option<SocketAddr> {
        self.listener.local_addr().ok()
    }

    /// Returns whether a client at this address must use TLS.
    pub(crate) fn requires_tls(&self, client: IpAddr) -> bool {
        self.refuses_plain && !client.to_canonical().is_loopback()
    }

    /// Serves until the future is dropped. Connections then close after their current request.
    pub(crate) async fn serve(
        &self,
        timeouts: Timeouts,
        routes: Router,
        metrics: Arc<HttpMetrics>,
    ) -> ! {
        // This builds each route once, instead of for every request.
        let routes = routes.with_state(());
        let capacity = Capacity::new(self.connections_max, timeouts, metrics);
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();

        loop {
            // Try without waiting first, to learn whether the backlog is empty. The attempt is
            // unconstrained, or an exhausted coop budget would look like an empty backlog.
            let accepted = match unconstrained(self.listener.accept()).now_or_never() {
                Some(accepted) => accepted,
                None => {
                    capacity.on_backlog_drained();
                    self.listener.accept().await
                }
            };

            match accepted {
                Ok((stream, peer)) => {
                    let connection = Connection {
                        permit: capacity.acquire().await,
                        routes: routes.clone(),
                        tls: self.tls.clone(),
                        requires_tls: self.requires_tls(peer.ip()),
                        is_persistent: !timeouts.idle.is_zero(),
                        stop: stop.child_token(),
                    };
                    tokio::spawn(connection.serve(stream));
                }
                // This concerns only a client that has already left.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(_) => sleep(ACCEPT_BACKOFF).await,
            }

            // The unconstrained `accept` never yields, so let other tasks run during a flood.
            consume_budget().await;
        }
    }
}
