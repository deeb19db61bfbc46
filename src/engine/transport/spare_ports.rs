//! Dials from a new source port when the transport's own port gets no response.
//!
//! A NAT gateway or a stateful firewall can hold a wrong entry for a pair of ports, for example one
//! that it created while its rules were reloaded. Every redial refreshes that entry, so it never
//! expires. TCP avoids this because each connection has a new port, whereas all QUIC connections of
//! an endpoint share one.
//!
//! The transport's own port is always tried too, because a firewall may admit no other. An endpoint
//! is bound only after a [`PathCheck`] has had a response, so a dead peer costs one socket per
//! dial. Each spare endpoint carries one outbound connection, and is closed with it.
//!
//! A spare endpoint has no relay and remembers no paths, so it also serves `dial_direct`.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::path_check::PathCheck;
use super::quic_acceptor::close_endpoint;
use super::quic_endpoint::{Endpoint, EndpointConfig};

pub(super) struct SparePorts {
    config: EndpointConfig,
    closed: CancellationToken,
    closing: TaskTracker,
}

impl SparePorts {
    /// Prepares spare ports with the key and the settings of the transport's `own` endpoint.
    pub(super) fn beside(own: &EndpointConfig) -> Self {
        Self {
            config: EndpointConfig {
                relay: None,
                ..own.clone()
            },
            closed: CancellationToken::new(),
            closing: TaskTracker::new(),
        }
    }

    /// Gives the transport's own port a head start, and then waits until `remote` responds to a new
    /// port. Returns `None` if no socket is available.
    pub(super) async fn wait_for_response(&self, remote: SocketAddr) -> Option<PathCheck> {
        // An attempt that gets no response ends after the idle timeout, so the head start is a
        // fraction of that.
        let head_start = Duration::from_millis(self.config.link.idle_timeout_ms / 3);
        sleep(head_start).await;

        // Each path check has another port, because the gateway's entry for a new port may be wrong
        // too.
        loop {
            let path_check = PathCheck::bind(self.config.addrs[0].ip(), remote)
                .await
                .ok()?;
            if path_check.gets_response().await {
                return Some(path_check);
            }
        }
    }

    /// Binds an endpoint on `ip` that stays open until the guard is dropped or the transport is
    /// closed.
    pub(super) async fn bind(&self, ip: IpAddr) -> Result<(Endpoint, DropGuard), String> {
        let config = EndpointConfig {
            addrs: vec![SocketAddr::new(ip, 0)],
            ..self.config.clone()
        };
        let endpoint = config.bind().await?;

        let released = self.closed.child_token();
        let caller_endpoint = endpoint.clone();
        let guard = released.clone().drop_guard();

        self.closing.spawn(async move {
            // A peer dials every address at which it has seen this node, including this one. Ignore
            // it, because a refusal would end a dial that the transport's own port may still
            // accept.
            while let Some(Some(incoming)) = released.run_until_cancelled(endpoint.accept()).await {
                incoming.ignore();
            }
            close_endpoint(endpoint).await;
        });

        Ok((caller_endpoint, guard))
    }

    /// Closes every spare endpoint, notifying its peer.
    pub(super) async fn close(&self) {
        self.closed.cancel();
        self.closing.close();
        self.closing.wait().await;
    }
}
