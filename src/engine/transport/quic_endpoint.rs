//! The lifecycle of a transport's iroh endpoint, which may be replaced by one with the same key and
//! addresses.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use iroh::endpoint::{
    BindOpts, IdleTimeout, PortmapperConfig, QuicTransportConfig, VarInt, presets,
};
use iroh::{NetReportConfig, RelayMode, SecretKey};
use tokio::sync::watch;
use tracing::Dispatch;
use tracing::dispatcher::with_default;

use super::relay::Relay;
use super::{ACCEPTED_IDLE_TIMEOUT_MS, LinkConfig};

/// The ALPN identifier of the protocol.
pub(super) const ALPN: &[u8] = b"raft-once/1";

/// The assumed round-trip time before it is measured. It determines when a lost initial packet is
/// retransmitted (after three times this), and how long closing a half-open connection takes.
const INITIAL_RTT_MS: u64 = 50;

/// The per-stream receive window, in addition to the connection's. iroh aborts a connection that
/// buffers more than 1,024 fragments of one unread stream, which packet loss can cause, so the
/// window holds fewer packets than that.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// A transport's current endpoint, which a rebind replaces.
pub(super) struct CurrentEndpoint {
    state: watch::Sender<EndpointState>,
    /// The number of connections that the current endpoint has accepted.
    pub(super) accepted: AtomicUsize,
    /// The number of inbound handshakes that have timed out, on any endpoint so far.
    pub(super) failed_handshakes: AtomicU64,
}

pub(super) enum EndpointState {
    Open(Endpoint),
    /// The address is being bound again. Entering this state is the request to do so: a separate
    /// signal could outlive the endpoint that it was meant for.
    Binding,
    Closed,
}

impl CurrentEndpoint {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self {
            state: watch::Sender::new(EndpointState::Open(endpoint)),
            accepted: AtomicUsize::new(0),
            failed_handshakes: AtomicU64::new(0),
        }
    }

    pub(super) fn get(&self) -> Option<Endpoint> {
        match &*self.state.borrow() {
            EndpointState::Open(endpoint) => Some(endpoint.clone()),
            _ => None,
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(*self.state.borrow(), EndpointState::Closed)
    }

    /// Changes the state, unless it is `Closed`, which is terminal.
    pub(super) fn set(&self, next: EndpointState) {
        self.state.send_if_modified(|state| {
            let can_change = !matches!(state, EndpointState::Closed);
            if can_change {
                *state = next;
            }
            can_change
        });
    }

    /// Waits until a new endpoint is needed.
    pub(super) async fn wait_for_rebind_request(&self) {
        let mut state_rx = self.state.subscribe();
        let is_binding = |state: &EndpointState| matches!(state, EndpointState::Binding);
        // Cannot fail, because `self` owns the sender.
        let _ = state_rx.wait_for(is_binding).await;
    }

    /// Waits until no rebind is in progress. The transport may then be open or closed.
    pub(super) async fn wait_until_bound(&self) {
        let mut state_rx = self.state.subscribe();
        let is_bound = |state: &EndpointState| !matches!(state, EndpointState::Binding);
        // Cannot fail, because `self` owns the sender.
        let _ = state_rx.wait_for(is_bound).await;
    }
}

/// An iroh endpoint that is dropped with tracing disabled. A program may drop its `Network` without
/// a shutdown, or its runtime may end first, for which iroh would log an error that is not
/// actionable.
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
        self.0.as_ref().expect("the endpoint is taken only on drop")
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        with_default(&Dispatch::none(), || drop(self.0.take()));
    }
}

/// Everything needed to bind or rebind an endpoint.
#[derive(Clone)]
pub(super) struct EndpointConfig {
    pub(super) seed: [u8; 32],
    /// Never empty.
    pub(super) addrs: Vec<SocketAddr>,
    pub(super) link: LinkConfig,
    pub(super) relay: Option<Arc<Relay>>,
}

impl EndpointConfig {
    pub(super) async fn bind(&self) -> Result<Endpoint, String> {
        let mut builder = iroh::Endpoint::builder(presets::Minimal)
            .secret_key(SecretKey::from_bytes(&self.seed))
            .alpns(vec![ALPN.to_vec()])
            .relay_mode(RelayMode::Disabled)
            .clear_address_lookup()
            .portmapper_config(PortmapperConfig::Disabled)
            .net_report_config(NetReportConfig::minimal())
            .transport_config(quic_config(&self.link, ACCEPTED_IDLE_TIMEOUT_MS))
            // Without this the IPv6 wildcard is bound next to an IPv4 address.
            .clear_ip_transports();

        if let Some(relay) = &self.relay {
            builder = relay.configure(builder);
        }
        for &addr in &self.addrs {
            let result = builder.bind_addr_with_opts(addr, self.bind_options(addr));
            builder = result.map_err(|err| format!("{err:#}"))?;
        }

        let result = builder.bind().await;
        result.map(Endpoint::from).map_err(|err| format!("{err:#}"))
    }

    /// Selects one socket of each address family for dialing, preferably not a loopback socket. The
    /// others only accept.
    fn bind_options(&self, addr: SocketAddr) -> BindOpts {
        let dialing_addr = self
            .addrs
            .iter()
            .filter(|other| other.is_ipv4() == addr.is_ipv4())
            .min_by_key(|other| other.ip().is_loopback());
        if dialing_addr == Some(&addr) {
            return BindOpts::default();
        }

        // iroh routes by prefix, and a prefix of full length covers only the address itself.
        let full_prefix_len = if addr.is_ipv4() { 32 } else { 128 };
        BindOpts::default().set_prefix_len(full_prefix_len)
    }

    /// Monitors the relay, if there is one, until the future is dropped.
    pub(super) async fn monitor_relay(&self, endpoint: &Endpoint) -> ! {
        match &self.relay {
            Some(relay) => relay.run_monitor(endpoint).await,
            None => std::future::pending().await,
        }
    }
}

/// Returns the QUIC settings for `config`, with its idle timeout raised to at least
/// `idle_timeout_ms_min`.
pub(super) fn quic_config(config: &LinkConfig, idle_timeout_ms_min: u64) -> QuicTransportConfig {
    let keep_alive = Duration::from_millis(config.keep_alive_ms);
    let idle_timeout_ms = idle_timeout_ms_min.max(config.idle_timeout_ms);
    let idle = u32::try_from(idle_timeout_ms).unwrap_or(u32::MAX);
    let window = VarInt::from_u32(config.allowance.receive_window_bytes);

    // `ack_frequency_config` stays unset, because noq-proto 1.4 panics when its frame does not fit
    // into a packet, and 1.6 still does not check for room.
    QuicTransportConfig::builder()
        .keep_alive_interval(keep_alive)
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(idle))))
        // iroh's default path timeout of 15 s is too slow for failover.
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
