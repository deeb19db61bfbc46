//! The optional, user-configured relay, which forwards QUIC packets over TCP when UDP has no path.
//!
//! iroh sends the first packets of a connection both directly and through the relay, and moves the
//! connection to a direct path whenever it finds one.

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use iroh::dns::DnsResolver;
use iroh::endpoint::Builder;
use iroh::tls::CaTlsConfig;
use iroh::{
    Endpoint, NetReportConfig, RelayConfig, RelayMode, SecretKey, TransportAddr, Watcher as _,
};
use iroh_relay::client::ClientBuilder;
use tokio::time::timeout;
use url::Url;

use super::TransportError;
use super::relay_resolver::SystemResolver;
use crate::backoff::Backoff;
use crate::sync::lock;

/// How long iroh may be disconnected before the relay is probed.
const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// The time that iroh allows its own connection attempts.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The scheme, host and port of a relay.
#[derive(Debug, Clone)]
pub struct RelayUrl(Url);

impl FromStr for RelayUrl {
    type Err = String;

    /// Parses the URL, and refuses the parts that iroh would ignore. The error omits the text,
    /// which may hold a password.
    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |reason: &str| {
            format!("invalid relay URL: {reason}; use https://HOST[:PORT] or http://HOST[:PORT]")
        };
        let url = Url::parse(text).map_err(|error| invalid(&error.to_string()))?;

        if !matches!(url.scheme(), "http" | "https") {
            Err(invalid("unsupported scheme"))
        } else if !url.username().is_empty() || url.password().is_some() {
            Err(invalid("credentials are not supported"))
        } else if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
            Err(invalid("a path, query or fragment is not supported"))
        } else if url.port() == Some(0) {
            Err(invalid("the port is 0"))
        } else {
            Ok(Self(url))
        }
    }
}

impl fmt::Display for RelayUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str().trim_end_matches('/'))
    }
}

/// The relay's settings and status, which outlive rebinds.
pub(super) struct Relay {
    url: RelayUrl,
    proxy: Option<Url>,
    roots: CaTlsConfig,
    resolver: DnsResolver,
    /// Why the last probe failed, until the relay is connected again.
    error: Mutex<Option<String>>,
}

impl Relay {
    /// Reads the proxy variables and the machine's CA certificates. Connects to nothing.
    pub(super) async fn new(url: RelayUrl) -> Result<Self, TransportError> {
        let proxy =
            proxy_for(&url.0, |name| std::env::var(name).ok()).map_err(TransportError::Relay)?;

        let mut roots = CaTlsConfig::embedded();
        let uses_tls = proxy
            .iter()
            .chain([&url.0])
            .any(|url| url.scheme() == "https");
        if uses_tls {
            let native_certs =
                tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await;
            let native_certs =
                native_certs.map_err(|error| TransportError::Relay(error.to_string()))?;
            for error in native_certs.errors {
                tracing::warn!(%error, "cannot load CA certificates for the relay");
            }
            roots = roots.with_extra_roots(native_certs.certs);
        }

        Ok(Self {
            url,
            proxy,
            roots,
            resolver: DnsResolver::custom(SystemResolver::default()),
            error: Mutex::default(),
        })
    }

    pub(super) fn addr(&self) -> TransportAddr {
        TransportAddr::Relay(self.url.0.clone().into())
    }

    /// Returns iroh's settings for the relay. They leave out QUIC address discovery, whose probes
    /// would have to time out wherever UDP is blocked.
    fn config(&self) -> RelayConfig {
        RelayConfig::new(self.url.0.clone().into(), None)
    }

    pub(super) fn configure(&self, builder: Builder) -> Builder {
        // iroh stays connected only to a relay that has responded to this probe.
        let mut probes = NetReportConfig::minimal();
        probes.https_probes = true;

        let builder = builder
            .relay_mode(RelayMode::Custom(self.config().into()))
            .net_report_config(probes)
            .ca_tls_config(self.roots.clone())
            .dns_resolver(self.resolver.clone());
        match &self.proxy {
            Some(proxy) => builder.proxy_url(proxy.clone()),
            None => builder,
        }
    }

    /// Explains a dial that timed out. `tried_udp` is false if the peer had no usable address.
    pub(super) fn dial_error(&self, endpoint: &Endpoint, tried_udp: bool) -> TransportError {
        let direct = if tried_udp {
            "no response over UDP"
        } else {
            "no usable UDP address"
        };

        let url = &self.url;
        TransportError::Relay(if is_connected(endpoint) {
            format!(
                "{direct}, and no response through the relay {url}: the node is down, does not use \
                 this relay, or has another secret or cluster name"
            )
        } else {
            let error = lock(&self.error).clone();
            let error = error.as_deref().unwrap_or("still connecting");
            format!("{direct}, and no connection to the relay {url}: {error}")
        })
    }

    /// Logs the relay's outages, also while direct paths hide them.
    ///
    /// When iroh's own probe fails, it reports no cause and waits over 20 s to try again. A probe
    /// of ours finds the cause, and notices the relay's return sooner.
    pub(super) async fn run_monitor(&self, endpoint: &Endpoint) -> ! {
        let mut backoff = PROBE_BACKOFF;
        loop {
            let delay = backoff.next_delay();

            if timeout(delay, endpoint.online()).await.is_ok() {
                let previous_error = lock(&self.error).take();
                if previous_error.is_some() {
                    tracing::warn!(relay = %self.url, "connected to the relay again");
                }
                wait_for_disconnect(endpoint).await;
                backoff = PROBE_BACKOFF;
                continue;
            }

            // iroh has not connected in time, so find out whether the relay is reachable.
            match self.probe(endpoint).await {
                Ok(()) => {
                    // Any change of its list of relays makes iroh probe them.
                    let config = Arc::new(self.config());
                    endpoint.insert_relay(config.url.clone(), config).await;
                }
                Err(error) => {
                    let previous = lock(&self.error).replace(error.clone());
                    if previous.as_ref() != Some(&error) {
                        tracing::warn!(relay = %self.url, error, "no connection to the relay");
                    }
                }
            }
        }
    }

    /// Tests whether the relay accepts a connection. It uses a throwaway key, because a relay
    /// delivers to the newest connection of a key, and would stop delivering to the endpoint.
    async fn probe(&self, endpoint: &Endpoint) -> Result<(), String> {
        let key = SecretKey::from_bytes(&rand::random());
        let mut client = ClientBuilder::new(self.url.0.clone(), key, self.resolver.clone())
            .tls_client_config(endpoint.tls_config().clone());
        if let Some(proxy) = &self.proxy {
            client = client.proxy_url(proxy.clone());
        }

        match timeout(PROBE_TIMEOUT, client.connect()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(format!("{error:#}")),
            Err(_) => Err("timed out".into()),
        }
    }
}

fn is_connected(endpoint: &Endpoint) -> bool {
    let relays = endpoint.home_relay_status().get();
    relays.iter().any(|relay| relay.is_connected())
}

async fn wait_for_disconnect(endpoint: &Endpoint) {
    let mut status = endpoint.home_relay_status();
    while is_connected(endpoint) {
        if status.updated().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Selects the proxy by the relay's scheme, and honors `NO_PROXY`. iroh's `proxy_from_env` does
/// neither.
fn proxy_for(relay: &Url, env_var: impl Fn(&str) -> Option<String>) -> Result<Option<Url>, String> {
    let either_case = |name: &str| {
        let values = [name.to_uppercase(), name.into()].map(|name| env_var(&name));
        values.into_iter().flatten().find(|value| !value.is_empty())
    };

    let name = format!("{}_proxy", relay.scheme());
    let Some(mut proxy) = either_case(&name) else {
        return Ok(None);
    };

    // The matcher only evaluates `NO_PROXY`, so any proxy address will do.
    let matcher = Matcher::builder()
        .all("http://proxy")
        .no(either_case("no_proxy").unwrap_or_default())
        .build_lossy();
    let is_exempt = relay
        .as_str()
        .parse()
        .is_ok_and(|uri| matcher.intercept(&uri).is_none());
    if is_exempt {
        return Ok(None);
    }

    if !proxy.contains("://") {
        proxy.insert_str(0, "http://");
    }
    match Url::parse(&proxy) {
        Ok(proxy) if matches!(proxy.scheme(), "http" | "https") => Ok(Some(proxy)),
        _ => Err(format!(
            "{} is not an http or https URL; correct it, or add the relay's host to NO_PROXY",
            name.to_uppercase()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_accepts_only_scheme_host_and_port() {
        for valid in [
            "https://relay.test",
            "http://relay.test:3340",
            "http://[::1]:81",
        ] {
            assert_eq!(valid.parse::<RelayUrl>().unwrap().to_string(), valid);
        }
        for (invalid, reason) in [
            ("", "invalid relay URL"),
            ("relay.test", "invalid relay URL"),
            ("https://", "empty host"),
            ("relay.test:3340", "scheme"),
            ("wss://relay.test", "scheme"),
            ("https://me:hunter2@relay.test", "credentials"),
            ("https://relay.test/relay", "path"),
            ("https://relay.test?token=hunter2", "query"),
            ("https://relay.test:0", "port"),
        ] {
            let error = invalid.parse::<RelayUrl>().unwrap_err();
            assert!(error.contains(reason), "{invalid}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn proxy_follows_the_scheme_and_no_proxy() {
        let proxy = |relay: &str, variables: &str| {
            let env_var = |name: &str| {
                let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
                pairs.find(|pair| pair.0 == name).map(|pair| pair.1.into())
            };
            let proxy = proxy_for(&relay.parse().unwrap(), env_var);
            proxy.map(|proxy| proxy.map(String::from).unwrap_or_default())
        };
        let (secure, plain) = ("https://relay.test", "http://192.0.2.1");
        for (relay, variables, expected) in [
            (secure, "", ""),
            (secure, "HTTP_PROXY=http://one", ""),
            (
                secure,
                "HTTPS_PROXY= https_proxy=two:3128",
                "http://two:3128/",
            ),
            (secure, "HTTPS_PROXY=socks5://one no_proxy=.test", ""),
            (plain, "HTTP_PROXY=http://me:pw@one", "http://me:pw@one/"),
            (plain, "HTTP_PROXY=http://one NO_PROXY=192.0.2.0/24", ""),
        ] {
            assert_eq!(proxy(relay, variables).unwrap(), expected, "{variables}");
        }
        let error = proxy(secure, "https_proxy=socks5://one").unwrap_err();
        assert!(error.starts_with("HTTPS_PROXY"), "{error}");
    }
}
