//! The port of the API: its token, its certificate, and how programs on this machine find it.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;
use url::Url;

use crate::args::Common;
use crate::args::cluster::{Kubeconfig, PageArgs};
use crate::error::{ExitResult, FAILED, Problem};
use crate::files::owner::OwnersFolder;
use crate::files::{secret_file, trusted_dir};
use crate::http::{self, Aggregator, Api, Authority, Certificate, Port, Token};
use crate::local::state_dir;
use crate::output::console;

/// In the state directory: the data of a voter that has no other folder.
const DATA: &str = "serve";

/// In the data directory: the token and the certificate that the first start made, and the link
/// that opens the page.
const TOKEN: &str = "http.token";
const CERTIFICATE: &str = "http.tls";
const PAGE: &str = "http.page";

/// In the data directory: leads a browser to the link.
const REDIRECT: &str = "http.html";

/// The longest of these files, in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// How long `once serve` may take until it makes its first file.
const BEGINS_WITHIN: Duration = Duration::from_secs(2);

/// How often a file of `once serve` is looked for.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

pub(crate) struct ApiPort {
    port: Port,
    token: Token,
    token_file: PathBuf,
    /// Where the link goes.
    page: PathBuf,
    /// Set if this voter serves the API server of a Kubernetes cluster.
    aggregator: Option<Arc<Aggregator>>,
}

impl ApiPort {
    /// Without a file of the operator, the token is in the data directory.
    pub(crate) fn open(
        port: Port,
        data_dir: &Path,
        token_file: Option<&Path>,
        behind: Option<(Aggregator, Authority)>,
    ) -> Result<Self, Problem> {
        // As the voter makes it, before the port has its files there.
        trusted_dir::create_dir_all(data_dir)
            .map_err(|error| Problem::io("cannot make the folder", data_dir, &error))?;
        let (token, token_file) = match token_file {
            Some(file) => (Token::read(file)?, file.to_owned()),
            None => {
                let file = data_dir.join(TOKEN);
                (Token::read_or_make(&file)?, file)
            }
        };
        let certificate = Certificate::read_or_make(&data_dir.join(CERTIFICATE))?;
        let (aggregator, authority) = behind.unzip();
        let port = port.with_tls(certificate.with_authority(authority));
        Ok(Self {
            port: port.map_err(|error| Problem::new(FAILED, error))?,
            aggregator: aggregator.map(Arc::new),
            token,
            token_file,
            page: data_dir.join(PAGE),
        })
    }

    /// Writes down the link to the page. Returns what to say of the port.
    pub(super) fn announce(&self) -> Result<String, Problem> {
        let Some(addr) = self.port.addr() else {
            return Ok(String::new());
        };
        let token = secret_file::read(&self.token_file, FILE_BYTES_MAX)?;
        let link = format!("http://{}/#{}", reachable(addr), token.trim());
        secret_file::replace(&self.page, &link)?;
        let file = self.token_file.display();
        Ok(format!(
            ", API and page at http://{addr}/ with the token in {file}"
        ))
    }

    pub(crate) fn aggregator(&self) -> Option<Arc<Aggregator>> {
        self.aggregator.clone()
    }

    /// Answers, for ever.
    pub(crate) async fn answer(&self, api: Api) {
        let api = api.behind(self.aggregator());
        let served = http::answer_api(api, &self.port, self.token);
        let aggregated = async {
            if let Some(aggregator) = &self.aggregator {
                aggregator.run(&self.port).await;
            }
        };
        tokio::join!(served, aggregated);
    }
}

pub(crate) fn data_dir(given: &Option<PathBuf>) -> Result<PathBuf, Problem> {
    match given {
        Some(dir) => Ok(dir.clone()),
        None => Ok(state_dir()?.join(DATA)),
    }
}

/// Whether `once serve` has written a file. People type `once serve &`, and at once the next
/// command: so this waits as long as a voter may be starting.
///
/// `first` is a file that the first start makes early. If it is older than `within`, or missing,
/// most likely no voter is starting. Then the user learns that soon.
pub(super) fn is_written(path: &Path, first: &Path, within: Duration) -> bool {
    let since = Instant::now();
    // A new file is empty for a moment.
    while !fs::metadata(path).is_ok_and(|about| about.len() > 0) {
        let made = fs::metadata(first).and_then(|about| about.modified());
        let age = made.ok().and_then(|made| made.elapsed().ok());
        let is_starting = age.is_some_and(|age| age < within);
        if !is_starting && since.elapsed() >= BEGINS_WITHIN {
            return false;
        }
        std::thread::sleep(LOOK_AGAIN);
    }
    true
}

/// Where a program on this machine finds it.
fn reachable(addr: SocketAddr) -> SocketAddr {
    let ip = match addr.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, addr.port())
}

fn link(data_dir: &Path, common: &Common) -> Result<String, Problem> {
    let path = data_dir.join(PAGE);
    if !is_written(&path, &data_dir.join(CERTIFICATE), common.answer_within) {
        return Err(Problem::usage(format!(
            "no voter here answers HTTP: start it with `once serve --http 127.0.0.1:7402`, and name its \
             folder with --data-dir if it has one ({} is missing)",
            path.display()
        )));
    }
    secret_file::read_own(&path, FILE_BYTES_MAX)
}

/// Prints a link that opens the page of a voter on this machine.
pub(crate) fn page(args: &PageArgs, common: &Common) -> ExitResult {
    let data_dir = data_dir(&args.data_dir)?;
    let folder = OwnersFolder::of(&data_dir)?;
    let explain = |problem| folder.explain(problem);
    let link = link(folder.path(), common).map_err(explain)?;
    if args.with_token {
        drop(folder);
        return console::print_secret(common.json, &link);
    }
    // All users of a machine see the arguments of a browser, so the token is in a file.
    let link = link.trim().replace('&', "&amp;").replace('"', "&quot;");
    let html = format!("<!DOCTYPE html><meta http-equiv=\"refresh\" content=\"0; url={link}\">");
    secret_file::replace(&folder.path().join(REDIRECT), &html).map_err(explain)?;
    drop(folder);
    let file = std::path::absolute(data_dir.join(REDIRECT))?;
    let url = Url::from_file_path(file).expect("the path is absolute");
    console::print(&format!("{url}\n"))
}

/// Prints a file for `kubectl`. It is JSON, which is YAML, too.
pub(crate) fn kubeconfig(args: &Kubeconfig, common: &Common) -> ExitResult {
    let folder = OwnersFolder::of(&data_dir(&args.data_dir)?)?;
    let explain = |problem| folder.explain(problem);
    let link = link(folder.path(), common).map_err(explain)?;
    let parts = link.trim().strip_prefix("http://");
    let parts = parts.and_then(|parts| parts.split_once("/#"));
    let (addr, token) = parts.ok_or_else(|| Problem::usage(format!("{PAGE} has no link")))?;
    let certificate = folder.path().join(CERTIFICATE);
    let certificate = secret_file::read_own(&certificate, FILE_BYTES_MAX).map_err(explain)?;
    drop(folder);
    // The key behind it stays here.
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
                "certificate-authority-data": BASE64_STANDARD.encode(certificate),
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
    console::print_secret(common.json, &format!("{config}\n"))
}
