//! The HTTP listeners of `once serve`, from binding them to serving a running voter.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use raft_once::Network;

use super::{PlainHttp, ServeArgs};
use crate::commands::api_port::ApiPort;
use crate::commands::api_service::authority;
use crate::error::CliError;
use crate::http::{
    self, Aggregator, Api, Authority, Exporter, HttpMetrics, OperatorCertificate, Port,
};
use crate::process::open_files::FileBudget;

/// The health port and the API port. Call `bind`, `open_api`, `start` and `serve_api` in this
/// order.
pub(super) struct Ports {
    /// The health port, until it has moved to its thread.
    health: Option<Port>,
    /// Set only with a health port, because samples that are never scraped would accumulate.
    exporter: Option<Exporter>,

    /// The API's listener, until `open_api` has given it a token and a certificate.
    bound_api: Option<(Port, Arc<HttpMetrics>)>,
    aggregation: Option<(Aggregator, Authority)>,
    operator_certificate: Option<Arc<OperatorCertificate>>,

    /// The API, after `open_api` has consumed the three fields above.
    api: Option<ApiPort>,
}

impl Ports {
    /// Binds the ports. Must be called before the voter starts.
    pub(super) fn bind(
        args: &ServeArgs,
        voter: &str,
        plain_http: PlainHttp,
        budget: &FileBudget,
    ) -> Result<Self, CliError> {
        let health = bind("health checks", args.health, budget.health_connections)?;
        let exporter = if health.is_some() {
            Exporter::install(&args.cluster.cluster, voter)
        } else {
            None
        };

        let bound_api = bind("the API", args.http, budget.api_connections)?;
        let bound_api = bound_api.map(|port| port.refusing_plain(plain_http == PlainHttp::Refuse));
        let aggregation = args.service_account.as_deref().map(|dir| {
            let aggregator = Aggregator::new(dir, &args.front_proxy_names)?;
            Ok::<_, CliError>((aggregator, authority(&args.cluster)?))
        });
        let certificate_files = args
            .http_cert_file
            .as_ref()
            .zip(args.http_key_file.as_ref());
        let operator_certificate =
            certificate_files.map(|(chain, key)| OperatorCertificate::load(chain, key));

        Ok(Self {
            health,
            exporter,
            bound_api: bound_api.map(|port| {
                let metrics = HttpMetrics::new(&args.cluster.cluster, voter, port.connections_max);
                (port, metrics)
            }),
            aggregation: aggregation.transpose()?,
            operator_certificate: operator_certificate.transpose()?,
            api: None,
        })
    }

    /// Loads or generates the API's token and certificate, unless an earlier call has.
    pub(super) fn open_api(&mut self, args: &ServeArgs, data_dir: &Path) -> Result<(), CliError> {
        if let Some((port, metrics)) = self.bound_api.take() {
            let api = ApiPort::open(
                port,
                metrics,
                data_dir,
                args.http_token_file.as_deref(),
                self.aggregation.take(),
                self.operator_certificate.take(),
            )?;
            self.api = Some(api);
        }
        Ok(())
    }

    /// Starts the health checks and saves the dashboard URL. Returns the ports' part of the startup
    /// message.
    pub(super) async fn start(&mut self, network: &Network) -> Result<String, CliError> {
        let mut summary = String::new();

        if let Some(port) = self.health.take() {
            if let Some(addr) = port.addr() {
                summary += &format!(", probes at {addr}");
            }

            let aggregator = self.api.as_ref().and_then(ApiPort::aggregator);
            let started =
                http::start_health_checks(port, network, self.exporter.take(), aggregator);
            started.await.map_err(|error| {
                CliError::unavailable(format!("cannot serve health checks: {error}"))
            })?;
        }

        if let Some(api) = &self.api {
            summary += &api.announce()?;
        }
        Ok(summary)
    }

    /// Serves the API, if there is one. Dropping the future closes its listener, so that new
    /// clients are refused instead of waiting in the backlog.
    pub(super) async fn serve_api(self, api: Api) {
        if let Some(port) = &self.api {
            port.serve(api).await;
        }
    }
}

fn bind(
    purpose: &str,
    addr: Option<SocketAddr>,
    connections_max: usize,
) -> Result<Option<Port>, CliError> {
    let Some(addr) = addr else {
        return Ok(None);
    };
    let port = Port::bind(addr, connections_max).map_err(|error| {
        CliError::unavailable(format!("cannot serve {purpose} at {addr}: {error}"))
    })?;
    Ok(Some(port))
}
