//! The voter as an aggregated API server: polls the Kubernetes API server for the settings that
//! identify its client certificate, and tracks whether the voter is ready to serve it.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use raft_once::internal::lock;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::kube_auth::api_server::{ApiServer, ApiServerError};
use super::kube_auth::front_proxy::FrontProxy;
use super::server::port::Port;
use super::server::tls::Tls;
use crate::error::CliError;

/// How often the front proxy's settings are read while nothing suggests that they have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The shortest time between two reads, which any client can trigger with a bad certificate.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum time between two log lines for the same refusal.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Aggregator {
    pub(super) api_server: ApiServer,
    /// The operator's replacement for `requestheader-allowed-names`.
    front_proxy_names: Vec<String>,
    /// Why the voter cannot serve the API server.
    failure: Mutex<Option<String>>,
}

impl Aggregator {
    pub(crate) fn new(
        service_account_dir: &Path,
        front_proxy_names: &[String],
    ) -> Result<Self, CliError> {
        Ok(Self {
            api_server: ApiServer::new(service_account_dir)?,
            front_proxy_names: front_proxy_names.into(),
            failure: Mutex::new(Some("the API server has not responded yet".into())),
        })
    }

    /// Returns why this voter cannot serve the API server, if it cannot.
    pub(super) fn failure(&self) -> Option<String> {
        let failure = lock(&self.failure).clone()?;
        Some(format!("cannot serve the Kubernetes API server: {failure}"))
    }

    /// Keeps the front proxy settings of a port with TLS up to date forever.
    pub(crate) async fn run(&self, port: &Port) {
        let Some(tls) = &port.tls else { return };
        let refusals = &tls.refusals;
        let mut settings = Value::Null;
        let mut last_error = None;
        let mut last_refusal: Option<(String, Instant)> = None;

        loop {
            let error = self.refresh(tls, &mut settings).await.err();
            if error != last_error
                && let Some(error) = &error
            {
                tracing::warn!(
                    error,
                    "cannot read the settings of the Kubernetes API server"
                );
            }
            last_error = error;

            // A refused certificate ends the long wait early, because it may mean that the front
            // proxy's CA has been rotated.
            sleep(RETRY_INTERVAL).await;
            if last_error.is_none() {
                let _ = timeout(POLL_INTERVAL, refusals.wait()).await;
            }

            let should_log = |reason: &String| {
                let last = last_refusal.as_ref();
                last.is_none_or(|(last, at)| last != reason || at.elapsed() > REFUSAL_LOG_INTERVAL)
            };
            if let Some(reason) = refusals.take().filter(should_log) {
                tracing::warn!(reason, "refused a client certificate");
                last_refusal = Some((reason, Instant::now()));
            }
        }
    }

    /// Reloads the settings, checks the permissions, and updates the voter's readiness.
    async fn refresh(&self, tls: &Tls, settings: &mut Value) -> Result<(), String> {
        let trust_result = self.trust_front_proxy(tls, settings).await;
        let access = self.api_server.check_namespace_access().await;
        let is_denied = matches!(access, Err(ApiServerError::Forbidden(_)));
        let access = access.map_err(|error| format!("cannot list namespaces: {error}"));
        let result = trust_result.and(access);

        // A ready voter becomes unready only if it is denied access. It stays ready during an
        // outage of the API server, which would otherwise find no endpoint when it returns.
        let mut failure = lock(&self.failure);
        let is_unready = failure.is_some();
        if result.is_ok() || is_denied || is_unready {
            *failure = result.clone().err();
        }
        result
    }

    /// Reads the front proxy settings, and installs them in `tls` if they differ from `settings`.
    async fn trust_front_proxy(&self, tls: &Tls, settings: &mut Value) -> Result<(), String> {
        let current = self.api_server.front_proxy().await;
        let current = current.map_err(|error| error.to_string())?;
        if current != *settings || settings.is_null() {
            let front_proxy = FrontProxy::from_config_map(&current, &self.front_proxy_names)?;
            tls.trust(front_proxy)?;
            *settings = current;
        }
        Ok(())
    }
}
