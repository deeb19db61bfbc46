//! The endpoints of a transport: one after the other, each with the same key and address.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use iroh::endpoint::{
    BindOpts, IdleTimeout, PortmapperConfig, QuicTransportConfig, VarInt, presets,
};
use iroh::{NetReportConfig, RelayMode, SecretKey};
use tokio::sync::watch;
use tracing::Dispatch;
use tracing::dispatcher::with_default;

use super::relay::Relay;
use super::{ACCEPTED_IDLE_MS, LinkConfig};

/// The protocol that both sides must speak.
pub(super) const ALPN: &[u8] = b"raft-once/1";

/// What is assumed of a path before it is measured. It sets how soon a lost first packet is
/// repeated (three times this), and how long the close of a half-open connection takes.
const INITIAL_RTT_MS: u64 = 50;

/// What one stream may have on the way; that of its connection counts besides. iroh gives a
/// connection up when it holds more than 1,024 pieces of one unread stream, which lost packets can
/// cause. So a window has fewer packets than that.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// The endpoint of a transport, which may be another one later.
pub(super) struct OpenEndpoint {
    now: watch::Sender<EndpointState>,
    /// How many connections it has accepted.
    pub(super) accepted: AtomicUsize,
}

pub(super) enum EndpointState {
    Open(Endpoint),
    /// The address is being bound again. Entering this state is the request to do so: a separate
    /// signal could outlive the endpoint that it was meant for.
    Binding,
    Closed,
}

impl OpenEndpoint {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self {
            now: watch::Sender::new(EndpointState::Open(endpoint)),
            accepted: AtomicUsize::new(0),
        }
    }

    pub(super) fn get(&self) -> Option<Endpoint> {
        match &*self.now.borrow() {
            EndpointState::Open(endpoint) => Some(endpoint.clone()),
            _ => None,
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(*self.now.borrow(), EndpointState::Closed)
    }

    /// Nothing comes after the end.
    pub(super) fn set(&self, next: EndpointState) {
        self.now.send_if_modified(|now| {
            let is_open = !matches!(now, EndpointState::Closed);
            if is_open {
                *now = next;
            }
            is_open
        });
    }

    /// Resolves when a new endpoint is needed.
    pub(super) async fn until_binding(&self) {
        let mut now = self.now.subscribe();
        let is_binding = |state: &EndpointState| matches!(state, EndpointState::Binding);
        // It cannot fail: this is the sender.
        let _ = now.wait_for(is_binding).await;
    }

    /// Resolves when no endpoint is being bound.
    pub(super) async fn until_bound(&self) {
        let mut now = self.now.subscribe();
        let is_bound = |state: &EndpointState| !matches!(state, EndpointState::Binding);
        // It cannot fail: this is the sender.
        let _ = now.wait_for(is_bound).await;
    }
}

/// A program may drop its network without a shutdown, or its runtime may end first. iroh calls that
/// an error in the log, and there is nothing that anybody could do about it.
#[derive(Clone)]
pub(super) struct Endpoint(Option<iroh::Endpoint>);

impl From<iroh::Endpoint> for Endpoint {
    fn from(endpoint: iroh::Endpoint) -> Self {
        Self(Some(endpoint))
    }
}

impl Deref for Endpoint {
    type Target = iroh::Endpoint;

    fn deref(&self) -> &iroh::Endpoint {
        self.0.as_ref().expect("only a drop takes it")
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        with_default(&Dispatch::none(), || drop(self.0.take()));
    }
}

/// What an endpoint is made of.
#[derive(Clone)]
pub(super) struct EndpointParts {
    pub(super) seed: [u8; 32],
    /// Never empty.
    pub(super) addrs: Vec<SocketAddr>,
    pub(super) config: LinkConfig,
    pub(super) relay: Option<Arc<Relay>>,
}

impl EndpointParts {
    pub(super) async fn bind(&self) -> Result<Endpoint, String> {
        let mut builder = iroh::Endpoint::builder(presets::Minimal)
            .secret_key(SecretKey::from_bytes(&self.seed))
            .alpns(vec![ALPN.to_vec()])
            .relay_mode(RelayMode::Disabled)
            .clear_address_lookup()
            .portmapper_config(PortmapperConfig::Disabled)
            .net_report_config(NetReportConfig::minimal())
            .transport_config(quic_config(&self.config, ACCEPTED_IDLE_MS))
            // Without this the IPv6 wildcard is bound next to an IPv4 address.
            .clear_ip_transports();
        if let Some(relay) = &self.relay {
            builder = relay.configure(builder);
        }
        for &addr in &self.addrs {
            let added = builder.bind_addr_with_opts(addr, self.bind_options(addr));
            builder = added.map_err(|err| format!("{err:#}"))?;
        }
        let bound = builder.bind().await;
        bound.map(Endpoint::from).map_err(|err| format!("{err:#}"))
    }

    /// iroh dials from one socket of each family, which should not be a loopback socket. The
    /// others only accept.
    fn bind_options(&self, addr: SocketAddr) -> BindOpts {
        let family = self
            .addrs
            .iter()
            .filter(|other| other.is_ipv4() == addr.is_ipv4());
        if family.min_by_key(|other| other.ip().is_loopback()) == Some(&addr) {
            BindOpts::default()
        } else {
            BindOpts::default().set_prefix_len(if addr.is_ipv4() { 32 } else { 128 })
        }
    }

    /// Monitors the relay, if there is one, until the future is dropped.
    pub(super) async fn monitor_relay(&self, endpoint: &Endpoint) -> Infallible {
        match &self.relay {
            Some(relay) => relay.run_monitor(endpoint).await,
            None => std::future::pending().await,
        }
    }
}

pub(super) fn quic_config(config: &LinkConfig, idle_timeout_ms: u64) -> QuicTransportConfig {
    let keep_alive = Duration::from_millis(config.keep_alive_ms);
    let idle_timeout_ms = idle_timeout_ms.max(config.idle_timeout_ms);
    let idle = u32::try_from(idle_timeout_ms).unwrap_or(u32::MAX);
    let window = VarInt::from_u32(config.allowance.receive_window_bytes);
    // Without `ack_frequency_config`: noq-proto 1.4 writes its frame into packets that have no room
    // for it, and panics.
    QuicTransportConfig::builder()
        .keep_alive_interval(keep_alive)
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(idle))))
        // iroh ends a path after 15 s of silence by itself, which is too late to fail over.
        .default_path_max_idle_timeout(Duration::from_millis(idle_timeout_ms))
        .initial_rtt(Duration::from_millis(INITIAL_RTT_MS))
        .max_concurrent_bidi_streams(VarInt::from_u32(config.allowance.streams_max))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .receive_window(window)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .send_window(u64::from(config.send_window_bytes))
        .send_observed_address_reports(false)
        .receive_observed_address_reports(false)
        .build()
}
