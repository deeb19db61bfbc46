//! The HTTP API listener: its API token, its TLS certificate, and the files through which
//! `once page` and `once kubeconfig` find it on this machine.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use data_encoding::BASE64;
use serde_json::json;
use url::Url;

use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::files::owner::OwnedDir;
use crate::files::{secret_file, trusted_dir};
use crate::http::{
    self, Aggregator, Api, Authority, Certificate, HttpMetrics, OperatorCertificate, Port, Token,
};
use crate::local::state_dir;
use crate::output::console;

/// The default data directory of a voter, relative to the state directory.
const DEFAULT_DATA_DIR: &str = "serve";

/// Files in the data directory: the API token and certificate that are generated on first use, and
/// the dashboard URL.
const TOKEN_FILE: &str = "http.token";
const CERTIFICATE_FILE: &str = "http.tls";
const DASHBOARD_URL_FILE: &str = "http.page";

/// An HTML file in the data directory that redirects a browser to the dashboard URL.
const REDIRECT_FILE: &str = "http.html";

/// The size limit for these files.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// How long `once serve` may take to create its first file.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct ApiPort {
    port: Port,
    metrics: Arc<HttpMetrics>,
    token: Token,
    token_file: PathBuf,
    dashboard_url_file: PathBuf,
    /// Set if this voter is registered as an aggregated API server in a Kubernetes cluster.
    aggregator: Option<Arc<Aggregator>>,
    operator_certificate: Option<Arc<OperatorCertificate>>,
}

impl ApiPort {
    /// Returns whether [`open`](Self::open) would add files to a data directory that is in use. If
    /// so, the caller must delay that call until the voter has accepted the directory.
    pub(crate) fn would_change(data_dir: &Path, token_file: Option<&Path>) -> bool {
        let lacks = |name| !data_dir.join(name).exists();
        let is_in_use = fs::read_dir(data_dir).is_ok_and(|mut entries| entries.next().is_some());
        is_in_use && (lacks(CERTIFICATE_FILE) || (token_file.is_none() && lacks(TOKEN_FILE)))
    }

    /// Loads the API token and enables TLS on `port`. Without `token_file`, the token is kept in
    /// the data directory.
    pub(crate) fn open(
        port: Port,
        metrics: Arc<HttpMetrics>,
        data_dir: &Path,
        token_file: Option<&Path>,
        aggregation: Option<(Aggregator, Authority)>,
        operator_certificate: Option<Arc<OperatorCertificate>>,
    ) -> Result<Self, CliError> {
        // The voter may not have created the directory yet, so create it here with the same
        // permissions.
        trusted_dir::create_dir_all(data_dir)
            .map_err(|error| CliError::io("cannot create the directory", data_dir, &error))?;

        let (token, token_file) = match token_file {
            Some(file) => (Token::read(file)?, file.to_owned()),
            None => {
                let file = data_dir.join(TOKEN_FILE);
                (Token::load_or_generate(&file)?, file)
            }
        };

        let certificate = Certificate::load_or_generate(&data_dir.join(CERTIFICATE_FILE))?;
        let (aggregator, authority) = aggregation.unzip();
        let port = port.with_tls(
            certificate
                .with_authority(authority)
                .with_operator(operator_certificate.clone()),
        );

        Ok(Self {
            port: port.map_err(CliError::failed)?,
            metrics,
            aggregator: aggregator.map(Arc::new),
            operator_certificate,
            token,
            token_file,
            dashboard_url_file: data_dir.join(DASHBOARD_URL_FILE),
        })
    }

    /// Saves the dashboard URL, and returns this port's part of the startup message.
    pub(super) fn announce(&self) -> Result<String, CliError> {
        let Some(addr) = self.port.addr() else {
            return Ok(String::new());
        };
        let token = secret_file::read(&self.token_file, FILE_BYTES_MAX)?;
        let url = format!("{}#{}", self.url(local_connect_addr(addr)), token.trim());
        secret_file::replace(&self.dashboard_url_file, &url)?;

        let file = self.token_file.display();
        let served_at = self.url(addr);
        Ok(format!(
            ", API and page at {served_at} with the token in {file}"
        ))
    }

    fn url(&self, addr: SocketAddr) -> String {
        let scheme = if self.port.requires_tls(addr.ip()) {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://{addr}/")
    }

    pub(crate) fn aggregator(&self) -> Option<Arc<Aggregator>> {
        self.aggregator.clone()
    }

    /// Serves the API forever.
    pub(crate) async fn serve(&self, api: Api) {
        let api = api.with_aggregator(self.aggregator());
        let serve_api = http::serve_api(api, &self.port, self.token, self.metrics.clone());

        let run_aggregator = async {
            if let Some(aggregator) = &self.aggregator {
                aggregator.run(&self.port).await;
            }
        };
        let reload_certificate = async {
            if let Some(certificate) = &self.operator_certificate {
                certificate.keep_current(&self.metrics).await;
            }
        };

        tokio::join!(serve_api, run_aggregator, reload_certificate);
    }
}

/// Returns the configured data directory, or the default one in this user's state directory.
pub(super) fn data_dir(configured: &Option<PathBuf>) -> Result<PathBuf, CliError> {
    match configured {
        Some(dir) => Ok(dir.clone()),
        None => Ok(state_dir()?.join(DEFAULT_DATA_DIR)),
    }
}

/// Blocks until `once serve` has written `path`, and returns whether it has. This covers the race
/// in `once serve &` followed immediately by another command.
///
/// `startup_marker` is a file that a new voter creates early. If it is missing or older than
/// `startup_window`, most likely no voter is starting, and the wait ends after `STARTUP_TIMEOUT`.
pub(super) fn wait_for_file_blocking(
    path: &Path,
    startup_marker: &Path,
    startup_window: Duration,
) -> bool {
    let started_at = Instant::now();
    // A new file is briefly empty, so wait until it has contents.
    while !fs::metadata(path).is_ok_and(|metadata| metadata.len() > 0) {
        let modified_at = fs::metadata(startup_marker).and_then(|metadata| metadata.modified());
        let is_starting =
            modified_at.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < startup_window));
        if !is_starting && started_at.elapsed() >= STARTUP_TIMEOUT {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

/// Replaces a wildcard bind address with loopback, so that a local client can connect to it.
fn local_connect_addr(addr: SocketAddr) -> SocketAddr {
    let ip = match addr.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, addr.port())
}

fn read_dashboard_url(data_dir: &Path, common: &CommonArgs) -> Result<String, CliError> {
    let path = data_dir.join(DASHBOARD_URL_FILE);
    let startup_marker = data_dir.join(CERTIFICATE_FILE);
    if !wait_for_file_blocking(&path, &startup_marker, common.answer_within) {
        return Err(CliError::usage(format!(
            "no voter on this machine serves HTTP: start one with `once serve --http \
             127.0.0.1:7402`, or pass its data directory with --data-dir ({} is missing)",
            path.display()
        )));
    }
    secret_file::read_generated(&path, FILE_BYTES_MAX)
}

/// Print a URL that opens the web dashboard of a voter on this machine.
///
/// The URL points to a file that contains the API token and is readable only by the voter's user.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  once serve --http 127.0.0.1:7402 &
  xdg-open $(once page)")]
pub(super) struct PageArgs {
    /// Include the API token in the URL, for a browser that cannot read the file. Treat the URL
    /// like a password, and paste it into the browser, because other users can see arguments.
    #[arg(long)]
    with_token: bool,
    /// The data directory of the voter, if `once serve` was started with --data-dir.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    data_dir: Option<PathBuf>,
}

/// Prints a URL that opens the dashboard of a voter on this machine.
pub(super) fn page(args: &PageArgs, common: &CommonArgs) -> ExitResult {
    let data_dir = data_dir(&args.data_dir)?;
    let dir = OwnedDir::enter(&data_dir)?;
    let explain = |error| dir.restore_display_path(error);
    let dashboard_url = read_dashboard_url(dir.path(), common).map_err(explain)?;
    if args.with_token {
        drop(dir);
        return console::print_secret(&dashboard_url);
    }

    // A browser's arguments are visible to all users of the machine, so pass the token through a
    // file.
    let escaped_url = dashboard_url
        .trim()
        .replace('&', "&amp;")
        .replace('"', "&quot;");
    let html =
        format!("<!DOCTYPE html><meta http-equiv=\"refresh\" content=\"0; url={escaped_url}\">");
    secret_file::replace(&dir.path().join(REDIRECT_FILE), &html).map_err(explain)?;
    drop(dir);

    let file = std::path::absolute(data_dir.join(REDIRECT_FILE))?;
    let url = Url::from_file_path(file).expect("the path is absolute");
    console::print_line(url)
}

/// Print a kubeconfig that gives `kubectl` access to the tasks of a voter on this machine. Treat it
/// like a password.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  once serve --http 127.0.0.1:7402 &
  once kubeconfig > once.kubeconfig
  kubectl --kubeconfig once.kubeconfig get once")]
pub(super) struct KubeconfigArgs {
    /// The data directory of the voter, if `once serve` was started with --data-dir.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// The voter's address, if kubectl runs on another machine.
    #[arg(long, value_name = "HOST:PORT")]
    server: Option<String>,
}

/// Prints a kubeconfig as JSON, which is also valid YAML.
pub(super) fn kubeconfig(args: &KubeconfigArgs, common: &CommonArgs) -> ExitResult {
    let dir = OwnedDir::enter(&data_dir(&args.data_dir)?)?;
    let explain = |error| dir.restore_display_path(error);
    let dashboard_url = read_dashboard_url(dir.path(), common).map_err(explain)?;

    // The dashboard URL has the form `SCHEME://ADDRESS/#TOKEN`.
    let parts = dashboard_url.trim().split_once("://");
    let parts = parts.and_then(|(_, rest)| rest.split_once("/#"));
    let (addr, token) = parts.ok_or_else(|| {
        CliError::usage(format!("{DASHBOARD_URL_FILE} does not contain a valid URL"))
    })?;

    let certificate = dir.path().join(CERTIFICATE_FILE);
    let certificate = secret_file::read_generated(&certificate, FILE_BYTES_MAX).map_err(explain)?;
    drop(dir);

    // The private key follows the certificate in the file and must not be printed.
    let (certificate, _) = certificate
        .split_once("-----BEGIN PRIVATE KEY")
        .unwrap_or((&certificate, ""));

    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{
            "name": "once",
            "cluster": {
                "server": format!("https://{}", args.server.as_deref().unwrap_or(addr)),
                "certificate-authority-data": BASE64.encode(certificate.as_bytes()),
                "tls-server-name": http::CERTIFIED_NAME,
            },
        }],
        "users": [{ "name": "once", "user": { "token": token } }],
        "contexts": [{
            "name": "once",
            "context": { "cluster": "once", "user": "once", "namespace": common.namespace() },
        }],
        "current-context": "once",
    });
    console::print_secret(&format!("{config}\n"))
}
