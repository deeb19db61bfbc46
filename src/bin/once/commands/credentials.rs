//! The cluster secret and the local admin ticket, and `once secret`.
//!
//! The secret comes from a file or the environment. A single voter without either generates one in
//! the state directory, and saves an admin ticket beside it so that `once jobs` needs no
//! configuration.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use raft_once::admin::Permission;
use raft_once::{Network, NetworkBuilder, Secret, SecretError, Ticket, TicketScope};

use super::api_port::wait_for_file_blocking;
use crate::error::{CliError, ExitResult};
use crate::files::secret_file;
use crate::local::{create_state_dir, own_voter, refuse_container_layer, state_dir};
use crate::output::console;

/// Holds the cluster secret, as an alternative to a file.
const SECRET_ENV: &str = "ONCE_SECRET";

/// The secret that a single voter generated, in the state directory.
const GENERATED_SECRET_FILE: &str = "serve.secret";

/// A sole voter on this machine.
const DEFAULT_VOTERS: &str = "a=127.0.0.1:7400";

const TICKET_BYTES_MAX: u64 = 64 * 1024;

const SECRET_BYTES_MAX: u64 = 4 * 1024;

/// The voters of a cluster, and its secret.
#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    /// The name of the cluster.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "once",
        env = "ONCE_CLUSTER"
    )]
    pub(super) cluster: String,
    /// All voters (1, 3 or 5) with their addresses.
    #[arg(long, value_name = "NAME=HOST:PORT", value_delimiter = ',', default_value = DEFAULT_VOTERS, env = "ONCE_VOTERS", value_parser = parse_voter)]
    pub(super) voters: Vec<(String, String)>,
    /// The file that contains the cluster secret; alternatively, put the secret in ONCE_SECRET. A
    /// single voter generates its own secret.
    #[arg(long, value_name = "FILE", env = "ONCE_SECRET_FILE")]
    pub(super) secret_file: Option<PathBuf>,
    /// The file that contains a second secret, for secret rotation without downtime.
    #[arg(long, value_name = "FILE", env = "ONCE_OTHER_SECRET_FILE")]
    other_secret_file: Option<PathBuf>,
}

impl ClusterArgs {
    /// Returns whether the user has chosen the voters or the secret file.
    pub(super) fn names_a_cluster(&self) -> bool {
        let default = Vec::from_iter(parse_voter(DEFAULT_VOTERS));
        self.voters != default || self.secret_file.is_some()
    }
}

pub(super) fn parse_voter(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, addr)) if !name.is_empty() && addr.contains(':') => {
            Ok((name.into(), addr.into()))
        }
        _ => Err("expected NAME=HOST:PORT".into()),
    }
}

/// Loads the cluster secret from `--secret-file` or `ONCE_SECRET`, falling back to the one that
/// this user's first `once serve` generated.
pub(super) fn load_secret(cluster: &ClusterArgs) -> Result<Secret, CliError> {
    let text = match configured_secret(cluster)? {
        Some(text) => text,
        None => generated_secret()?,
    };

    text.parse()
        .map_err(|error: SecretError| CliError::usage(error.to_string()))
}

/// Reads a secret. Its byte-order mark is kept, because dropping it would change the keys of a
/// running cluster instead of refusing the file.
fn read_secret(path: &Path) -> Result<String, CliError> {
    let bytes = secret_file::read_bytes(path, SECRET_BYTES_MAX)?;
    String::from_utf8(bytes).map_err(|_| {
        let reason = "not valid UTF-8; save the secret as UTF-8 without a byte-order mark";
        CliError::invalid_file(path, reason)
    })
}

fn configured_secret(cluster: &ClusterArgs) -> Result<Option<String>, CliError> {
    if let Some(path) = &cluster.secret_file {
        return Ok(Some(read_secret(path)?));
    }

    let from_env = std::env::var(SECRET_ENV).ok();
    Ok(from_env.filter(|text| !text.is_empty()))
}

fn generated_secret() -> Result<String, CliError> {
    match state_dir().map(|dir| dir.join(GENERATED_SECRET_FILE)) {
        Ok(path) if wait_for_file_blocking(&path, &path, Duration::ZERO) => {
            secret_file::read_generated(&path, SECRET_BYTES_MAX)
        }
        _ => Err(CliError::usage(format!(
            "the cluster secret is required: pass its file with --secret-file, or set \
             {SECRET_ENV}; `once secret` generates one"
        ))),
    }
}

/// Generates a secret for a single voter that has none configured, which works because no peer
/// needs to share it. Returns whether the generated secret is used.
pub(super) fn ensure_generated_secret(cluster: &ClusterArgs) -> Result<bool, CliError> {
    if cluster.voters.len() > 1 || configured_secret(cluster)?.is_some() {
        return Ok(false);
    }

    let dir = state_dir()?;
    let path = dir.join(GENERATED_SECRET_FILE);
    // Without this secret, the voter cannot open its data, even if that is on a volume.
    refuse_container_layer(&path)?;

    create_state_dir(&dir)?;
    if !path.exists() {
        secret_file::write_new(&path, &Secret::generate().to_hex())?;
    }
    Ok(true)
}

/// Reads the ticket for this user's voter on this machine, if there is one.
pub(super) fn read_local_ticket() -> Result<Option<Ticket>, CliError> {
    let path = own_voter::ticket_path()?;
    let exists = path
        .try_exists()
        .map_err(|error| CliError::io("cannot access", &path, &error))?;
    if !exists {
        return Ok(None);
    }

    let text = secret_file::read_generated(&path, TICKET_BYTES_MAX)?;
    Ok(Some(text.parse()?))
}

/// Reads the local voter's ticket, first waiting for it if `once serve &` has only just started.
pub(super) fn wait_for_local_ticket_blocking(
    startup_window: Duration,
) -> Result<Option<Ticket>, CliError> {
    let state = state_dir()?;
    wait_for_file_blocking(
        &own_voter::ticket_path()?,
        &state.join(GENERATED_SECRET_FILE),
        startup_window,
    );
    read_local_ticket()
}

pub(super) fn write_local_ticket(network: &Network) -> Result<(), CliError> {
    let scope = TicketScope::new(Permission::Admin).name("once-jobs");
    let ticket = network.ticket_for(scope)?;
    secret_file::replace(&own_voter::ticket_path()?, &ticket.to_string())
}

/// Returns a builder with the cluster's name, voters and secrets.
pub(super) fn cluster_builder(cluster: &ClusterArgs) -> Result<NetworkBuilder, CliError> {
    let mut builder = Network::builder(&cluster.cluster)
        .voters(cluster.voters.clone())
        .secret(load_secret(cluster)?);
    if let Some(other) = &cluster.other_secret_file {
        builder = builder.other_secret(read_secret(other)?);
    }
    Ok(builder)
}

/// Generate a secret for a new cluster.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once secret --out /etc/once/secret")]
pub(super) struct SecretArgs {
    /// Write the secret to this new file, readable only by this user.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub(super) fn new_secret(args: &SecretArgs) -> ExitResult {
    let secret = Secret::generate().to_hex();
    let Some(path) = &args.out else {
        return console::print_secret(&format!("{secret}\n"));
    };

    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)
            .map_err(|error| CliError::io("cannot create the directory of", path, &error))?;
    }
    secret_file::write_new(path, &secret)?;
    Ok(0)
}
