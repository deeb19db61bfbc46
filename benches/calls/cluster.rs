//! A cluster with all four interfaces. Two voters are `once serve` processes, and this process has
//! the third and an observer. The voter here and the one that serves HTTP are always followers,
//! because a call on the Raft leader is cheaper, and the two sizes of a row must be comparable.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use raft_once::admin::TicketScope;
use raft_once::{Network, NetworkBuilder};
use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

use crate::harness::servers::{self, Servers};
use crate::harness::{ports, temp_dir, voter_addresses};

/// The namespace of HTTP requests and commands that name none.
pub const NAMESPACE: &str = "default";

const START_TIMEOUT: Duration = Duration::from_secs(60);
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Cluster {
    pub voter: Network,
    pub observer: Network,
    pub servers: Servers,
    client: reqwest::Client,
    url: String,
    ticket: String,
    /// The Kubernetes endpoints accept no ticket.
    api_token: String,
    directory: TempDir,
}

impl Cluster {
    pub async fn start() -> Result<Self> {
        let start = tokio::time::timeout(START_TIMEOUT, Self::start_nodes());
        start.await.context("the cluster does not start")?
    }

    async fn start_nodes() -> Result<Self> {
        let (addresses, directory) = (voter_addresses(), temp_dir());
        let path = |name: &str| directory.path().join(name);
        let secret = format!(
            "{:032x}{:032x}",
            rand::random::<u128>(),
            rand::random::<u128>()
        );
        write_private(path("secret"), &secret)?;

        let list: Vec<String> = addresses
            .iter()
            .map(|(name, address)| format!("{name}={address}"))
            .collect();
        let [port_b, port_c] = ports::free_tcp()?;
        let http_ports = [("b", port_b), ("c", port_c)];
        let servers = http_ports.map(|(name, port)| {
            let mut command = servers::once(directory.path());
            command.args(["serve", "--voter", name, "--voters", &list.join(",")]);
            command.args(["--jobs", NAMESPACE, "--allow-commands"]);
            command.args(["--http", &format!("127.0.0.1:{port}")]);
            command.arg("--secret-file").arg(path("secret"));
            command.arg("--data-dir").arg(path(name));
            servers::spawn(command, &path(&format!("{name}.log")))
        });
        let servers = Servers(servers.into());

        let (voter, leader) = start_follower(|| {
            Network::builder("once")
                .voters(addresses.clone())
                .name("a")
                .secret(secret.as_str())
                .data_dir(path("a"))
        })
        .await?;
        let admin = voter.ticket_for(TicketScope::admin())?;
        let observer = Network::join(&admin).await?;
        ensure!(observer.ready().await, "{}", observer.state());

        let ticket = admin.to_string();
        write_private(path("ticket"), &ticket)?;

        let (follower, port) = http_ports[usize::from(leader == "b")];
        while tokio::net::TcpStream::connect(("127.0.0.1", port))
            .await
            .is_err()
        {
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
        let api_token = std::fs::read_to_string(path(follower).join("http.token"))?;

        #[expect(
            deprecated,
            reason = "reqwest needs a provider, although no request uses TLS"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        Ok(Self {
            voter,
            observer,
            servers,
            client: client.build()?,
            url: format!("http://127.0.0.1:{port}"),
            ticket,
            api_token: api_token.trim().to_owned(),
            directory,
        })
    }

    pub async fn stop(self) {
        self.observer.shutdown().await;
        self.voter.shutdown().await;
    }

    /// Returns a path in the cluster's temporary directory, where commands run.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Sends a request such as `GET /api/status`, checks its status, and returns the response body.
    pub async fn http(&self, request: &str, body: &str, status: u16) -> Result<String> {
        let (method, path) = request.split_once(' ').context("a method and a path")?;
        let is_kubernetes = path.starts_with("/apis/");
        let credential = if is_kubernetes {
            &self.api_token
        } else {
            &self.ticket
        };

        let response = self
            .client
            .request(method.parse::<Method>()?, format!("{}{path}", self.url))
            .bearer_auth(credential)
            .header("content-type", "application/json")
            .body(body.to_owned())
            .send()
            .await?;

        let (actual, text) = (response.status(), response.text().await?);
        ensure!(actual == status, "{request}: {actual}: {text:.200}");
        Ok(text)
    }

    /// Sends a request without a body, and parses its response, which must have the status 200.
    pub async fn http_json(&self, request: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.http(request, "", 200).await?)?)
    }

    /// Prepares `once` with an admin ticket and these arguments, which are separated by spaces.
    pub fn command(&self, arguments: &str) -> Command {
        let mut command = Command::from(servers::once(self.directory.path()));
        command.current_dir(self.directory.path());
        command.env("ONCE_TICKET_FILE", self.path("ticket"));
        command.args(arguments.split(' '));
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs a [command](Self::command) that must succeed, and returns its output.
    pub async fn once(&self, arguments: &str) -> Result<String> {
        output_of(self.command(arguments)).await
    }

    pub async fn once_json(&self, arguments: &str) -> Result<Value> {
        let output = self.once(&format!("--json {arguments}")).await?;
        Ok(serde_json::from_str(&output)?)
    }
}

/// Runs a command that must succeed, and returns its output.
pub async fn output_of(mut command: Command) -> Result<String> {
    let output = command.output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {errors:.200}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Starts a voter, again if it becomes the Raft leader, and returns it with the leader's name.
async fn start_follower(builder: impl Fn() -> NetworkBuilder) -> Result<(Network, String)> {
    loop {
        let voter = builder().shutdown_grace(Duration::ZERO).start().await?;
        ensure!(voter.ready().await, "{}", voter.state());

        let status = voter.status();
        let mut others = status
            .voters
            .into_iter()
            .filter(|other| other.node_id.is_some() && other.node_id != Some(status.node_id));
        match others.find(|other| other.node_id == status.leader) {
            Some(leader) => return Ok((voter, leader.name)),
            None => voter.shutdown().await,
        }
    }
}

/// Writes a file that only this user can read, as `once` demands of secrets and tickets.
fn write_private(path: PathBuf, text: &str) -> Result<()> {
    use std::os::unix::fs::OpenOptionsExt;

    let mut options = std::fs::File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    Ok(file.write_all(text.as_bytes())?)
}
