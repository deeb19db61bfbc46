//! The arguments of the subcommands that run and administer a cluster. Doc comments here are the
//! `--help` text.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use raft_once::EmptyDisk;
use raft_once::admin::{NodeId, Permission};
use raft_once::internal::BOOTSTRAP_ID_FORM;
use raft_once::internal::duration::parse as duration;
use url::Url;

/// The voters of a cluster, and its secret.
#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    /// The name of the cluster.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "once",
        env = "ONCE_CLUSTER"
    )]
    pub(crate) cluster: String,
    /// All voters (1, 3 or 5) with their addresses.
    #[arg(long, value_name = "NAME=HOST:PORT", value_delimiter = ',', default_value = DEFAULT_VOTERS, env = "ONCE_VOTERS", value_parser = parse_voter)]
    pub(crate) voters: Vec<(String, String)>,
    /// The file that contains the cluster secret; alternatively, put the secret in ONCE_SECRET. A
    /// single voter generates its own secret.
    #[arg(long, value_name = "FILE", env = "ONCE_SECRET_FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// The file that contains a second secret, for secret rotation without downtime.
    #[arg(long, value_name = "FILE", env = "ONCE_OTHER_SECRET_FILE")]
    pub(crate) other_secret_file: Option<PathBuf>,
}

/// A sole voter on this machine.
const DEFAULT_VOTERS: &str = "a=127.0.0.1:7400";

impl ClusterArgs {
    /// Returns whether the user has chosen the voters or the secret file.
    pub(crate) fn names_a_cluster(&self) -> bool {
        let default = Vec::from_iter(parse_voter(DEFAULT_VOTERS));
        self.voters != default || self.secret_file.is_some()
    }
}

fn parse_voter(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, addr)) if !name.is_empty() && addr.contains(':') => {
            Ok((name.into(), addr.into()))
        }
        _ => Err("expected NAME=HOST:PORT".into()),
    }
}

fn parse_empty_disk(text: &str) -> Result<EmptyDisk, String> {
    EmptyDisk::from_name(text.trim()).ok_or_else(|| format!("expected {}", EmptyDisk::NAMES))
}

fn parse_bootstrap_id(text: &str) -> Result<NodeId, String> {
    NodeId::from_hex(text.trim()).ok_or_else(|| format!("expected {BOOTSTRAP_ID_FORM}"))
}

/// Run a voter of a cluster. SIGTERM, SIGINT and SIGHUP stop it gracefully.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, on one machine:
  once serve &
  once ticket > ticket
  once --ticket-file ticket run db-init -- run-migrations

Example, on each of three hosts with its own name, followed by one `once init`:
  once serve --voter a --voters a=a.internal:7400,b=b.internal:7400,c=c.internal:7400 \\
    --secret-file /etc/once/secret --data-dir /var/lib/once --health 127.0.0.1:7401")]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// The name of this voter in --voters. Optional for a single voter.
    #[arg(long, value_name = "NAME", env = "ONCE_VOTER")]
    pub(crate) voter: Option<String>,
    /// The data directory of this voter. It must survive restarts, and each voter needs its own
    /// [default: `serve` in this user's state directory]
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// What this voter does if its data directory is empty: wait, rejoin or bootstrap [default:
    /// wait, or bootstrap if all voters are on loopback]
    ///
    /// `wait` waits for `once init`, a restore or `once members replace`. `rejoin` also replaces
    /// this voter's old disk permanently once that has been unresponsive for a minute. `bootstrap`
    /// is for disposable clusters: voters that are all empty start a new one, even if they have
    /// only lost their disks.
    #[arg(long, value_name = "ACTION", value_parser = parse_empty_disk, env = "ONCE_EMPTY_DISK")]
    pub(crate) empty_disk: Option<EmptyDisk>,
    /// Start a new cluster, as `once init` does, if an empty voter has this ID. The waiting voters
    /// log it. It has no effect afterward, unless you restore a copy of that empty directory.
    #[arg(long, value_name = "ID", value_parser = parse_bootstrap_id, env = "ONCE_BOOTSTRAP")]
    pub(crate) bootstrap: Option<NodeId>,
    /// The address to bind, if it differs from this voter's address in --voters.
    ///
    /// Bind 0.0.0.0 if the voter's address can change while it runs. Connections then move to any
    /// faster pair of interfaces, and writes pause for a few seconds when that path fails. To
    /// prevent this, block the port on the other interfaces before the voters start.
    #[arg(long, value_name = "IP:PORT", env = "ONCE_BIND")]
    pub(crate) bind: Option<SocketAddr>,
    /// A hint of the round-trip time between voters. The timers adapt without it; a higher value
    /// means fewer heartbeats and slower failover. The default gives a heartbeat every 100 ms and
    /// an election timeout of 375 to 500 ms [default: 25ms]
    #[arg(long, value_name = "DURATION", value_parser = duration, env = "ONCE_ROUND_TRIP")]
    pub(crate) round_trip: Option<Duration>,
    /// Maximum concurrent observer connections; each running `once` uses one [default: 1024]
    #[arg(long, value_name = "NUMBER", env = "ONCE_OBSERVER_LINKS_MAX")]
    pub(crate) observer_links_max: Option<usize>,

    /// Run the jobs of this namespace. Jobs can send HTTP requests, and run commands if
    /// --allow-commands is set.
    #[arg(long, value_name = "NAMESPACE", env = "ONCE_JOBS")]
    pub(crate) jobs: Option<String>,
    /// Allow jobs to run these programs on this voter, with any arguments. List absolute paths,
    /// separated by commas; without a list, all commands are allowed. Set the same value on all
    /// voters.
    ///
    /// Anyone with an admin ticket or the API token can create jobs, so do not list a program that
    /// runs other programs, such as a shell. Without a list, use --command-user.
    #[arg(
        long,
        value_name = "PROGRAMS",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "*",
        env = "ONCE_ALLOW_COMMANDS"
    )]
    pub(crate) allow_commands: Option<String>,
    /// Run job commands as this user. Requires root.
    #[arg(long, value_name = "USER", env = "ONCE_COMMAND_USER")]
    pub(crate) command_user: Option<String>,
    /// Allow jobs to send requests to this machine and to link-local addresses, which include cloud
    /// metadata services.
    #[arg(long, env = "ONCE_ALLOW_LOCAL_CALLS", value_parser = BoolishValueParser::new())]
    pub(crate) allow_local_calls: bool,
    /// Allow jobs to use files of this directory as headers and webhook URLs. A job names the file:
    /// {"file": "NAME"}.
    #[arg(long, value_name = "FOLDER", env = "ONCE_JOB_SECRETS")]
    pub(crate) job_secrets: Option<PathBuf>,
    /// Send failure notifications to this webhook, for jobs and namespaces without `onFailure`.
    /// Other users can see arguments, so prefer the environment variable.
    #[arg(
        long,
        value_name = "URL",
        env = "ONCE_ON_FAILURE",
        hide_env_values = true
    )]
    pub(crate) on_failure: Option<Url>,

    /// After SIGTERM, SIGINT or SIGHUP, start no new jobs and wait this long for running ones. If
    /// the quorum needs this voter, also wait this long for other nodes that are stopping, and at
    /// most 8 s for the rest. A second signal ends the wait. Jobs that are still running are then
    /// stopped and recorded as failed, which takes up to 20 s.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration, env = "ONCE_DRAIN")]
    pub(crate) drain: Duration,

    /// Serve the HTTP API and the web dashboard on this address. Programs authenticate with a
    /// ticket from `once ticket`. Operators can also use the API token, which allows everything and
    /// is in the file `http.token` of the data directory.
    #[arg(long, value_name = "IP:PORT", env = "ONCE_HTTP")]
    pub(crate) http: Option<SocketAddr>,
    /// Read the API token from this file instead of `http.token`.
    #[arg(
        long,
        value_name = "FILE",
        env = "ONCE_HTTP_TOKEN_FILE",
        requires = "http"
    )]
    pub(crate) http_token_file: Option<PathBuf>,
    /// Serve HTTPS with the certificate chain in this PEM file, instead of a self-signed
    /// certificate. The voter reloads the chain and the key when they change.
    ///
    /// The chain starts with the voter's certificate, which needs a subjectAltName. While the files
    /// are unusable, or would replace a valid chain with one that is expired or not yet valid, the
    /// voter keeps the previous chain and logs why. If it has no valid chain, it serves this one
    /// with a warning.
    #[arg(
        long,
        value_name = "FILE",
        env = "ONCE_HTTP_CERT_FILE",
        requires_all = ["http", "http_key_file"]
    )]
    pub(crate) http_cert_file: Option<PathBuf>,
    /// The PEM file with the private key of --http-cert-file.
    ///
    /// The key is unencrypted RSA (2,048 to 4,096 bits), ECDSA (P-256 or P-384) or Ed25519, and
    /// other users must not be able to read it.
    #[arg(
        long,
        value_name = "FILE",
        env = "ONCE_HTTP_KEY_FILE",
        requires = "http_cert_file"
    )]
    pub(crate) http_key_file: Option<PathBuf>,
    /// Accept `kubectl` requests for tasks forwarded by the Kubernetes API server. The value is a
    /// service account directory with the files `token` and `ca.crt`; in a pod it is
    /// /var/run/secrets/kubernetes.io/serviceaccount.
    #[arg(
        long,
        value_name = "FOLDER",
        env = "ONCE_SERVICE_ACCOUNT",
        requires = "http"
    )]
    pub(crate) service_account: Option<PathBuf>,
    /// Common names of the API server's client certificate, separated by commas. They replace its
    /// --requestheader-allowed-names, which some managed clusters leave empty.
    #[arg(
        long,
        value_name = "NAMES",
        env = "ONCE_FRONT_PROXY_NAMES",
        value_delimiter = ',',
        value_parser = clap::builder::NonEmptyStringValueParser::new(),
        requires = "service_account"
    )]
    pub(crate) front_proxy_names: Vec<String>,

    /// Serve health checks on this address: /livez, /readyz, /status (JSON) and /metrics
    /// (Prometheus).
    #[arg(long, value_name = "IP:PORT", env = "ONCE_HEALTH")]
    pub(crate) health: Option<SocketAddr>,
}

/// Start a new cluster on voters that wait with empty data directories.
///
/// This needs either an admin ticket, or the secret and the voter list. It waits until all voters
/// are up, for as long as --answer-within allows, and prints the cluster's ID. If any voter has
/// data, it changes nothing and exits with 0.
///
/// Run it by hand, once. After the loss of all disks, an automatic run would start a second
/// cluster, in which cells get new values and tasks run again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file admin init
  once init --secret-file secret --voters a=a.internal:7400,b=b.internal:7400,c=c.internal:7400")]
pub(crate) struct InitArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Print a URL that opens the web dashboard of a voter on this machine.
///
/// The URL points to a file that contains the API token and is readable only by the voter's user.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  once serve --http 127.0.0.1:7402 &
  xdg-open $(once page)")]
pub(crate) struct PageArgs {
    /// Include the API token in the URL, for a browser that cannot read the file. Treat the URL
    /// like a password, and paste it into the browser, because other users can see arguments.
    #[arg(long)]
    pub(crate) with_token: bool,
    /// The data directory of the voter, if `once serve` was started with --data-dir.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

/// Print a kubeconfig that gives `kubectl` access to the tasks of a voter on this machine. Treat it
/// like a password.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  once serve --http 127.0.0.1:7402 &
  once kubeconfig > once.kubeconfig
  kubectl --kubeconfig once.kubeconfig get once")]
pub(crate) struct KubeconfigArgs {
    /// The data directory of the voter, if `once serve` was started with --data-dir.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The voter's address, if kubectl runs on another machine.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) server: Option<String>,
}

/// Print an APIService that makes the Kubernetes API server forward `kubectl get once` to the
/// voters.
///
/// This needs the cluster secret, but no running voter. Set --namespace to the namespace of the
/// voters' pods. After rotating the secret, apply the new output.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  kubectl exec once-0 -- /once apiservice | kubectl apply -f -")]
pub(crate) struct ApiServiceArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// The Kubernetes Service that exposes the voters' API.
    #[arg(long, value_name = "NAME", default_value = "once-api")]
    pub(crate) service: String,
}

/// Print a ticket, the credential with which applications and operators use the cluster. Treat it
/// like a password.
///
/// This needs the cluster secret, but no running voter. With --namespace, the ticket is limited to
/// the tasks, locks and jobs of that namespace, and cannot access cells.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once ticket > ticket
  once ticket --may admin --name maria --expires 90d
  once ticket --may read --namespace shop --name dashboard")]
pub(crate) struct TicketArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// The ticket's permission. `read` is read-only. `run` also creates and runs tasks and writes
    /// cells. `admin` also deletes, resets, manages jobs, takes backups and changes the membership.
    #[arg(long, value_name = "WHAT", default_value = "run")]
    pub(crate) may: Permission,
    /// The name under which `once tickets` lists and revokes the ticket [default: the value of
    /// --may]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Make the ticket expire after this long.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) expires: Option<Duration>,
}

/// List the tickets that have been used, or revoke a ticket.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once tickets
  once tickets revoke web        # all tickets with this name, permanently")]
pub(crate) struct TicketsArgs {
    #[command(subcommand)]
    pub(crate) command: Option<TicketsCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TicketsCommand {
    /// Permanently revoke all tickets with this name. Their connections are closed immediately.
    ///
    /// Exit with 1 if no ticket of this name has been used, because the name may be misspelled. It
    /// is revoked nevertheless.
    #[command(after_help = "Example:\n  once tickets revoke web")]
    Revoke {
        /// The name of the tickets.
        name: String,
    },
}

/// Generate a secret for a new cluster.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once secret --out /etc/once/secret")]
pub(crate) struct SecretArgs {
    /// Write the secret to this new file, readable only by this user.
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
}

/// Show or change the cluster's voters.
///
/// Start a new voter before adding it, with an empty data directory and a --voters list that
/// includes a running voter.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once members
  once members set a=a.internal:7400,b=b.internal:7400,c=c.internal:7400
  once members replace c        # c lost its disk, and runs with an empty one")]
pub(crate) struct MembersArgs {
    #[command(subcommand)]
    pub(crate) command: Option<MembersCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    Set(SetVotersArgs),
    /// Replace a voter that lost its disk. Start it with an empty data directory first.
    ///
    /// The other voters need a quorum. If the voter still has a data directory, move it aside and
    /// keep it. The old disk can never vote again, so if it may come back, wait for it instead.
    #[command(after_help = "Example:\n  once members replace c")]
    Replace {
        /// The name of the voter.
        name: String,
    },
}

/// Set the voters (1, 3 or 5). All others are permanently removed.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, to add two voters:
  once members set a=a.internal:7400,b=b.internal:7400,c=c.internal:7400,d=d.internal:7400,e=e.internal:7400")]
pub(crate) struct SetVotersArgs {
    /// All voters with their addresses.
    #[arg(value_name = "NAME=HOST:PORT", value_delimiter = ',', required = true, value_parser = parse_voter)]
    pub(crate) voters: Vec<(String, String)>,
    /// Confirm the removal of running voters. Only required on a terminal.
    #[arg(long)]
    pub(crate) yes: bool,
}

/// Show the progress of a rolling upgrade, or finalize it.
///
/// During the upgrade, each voter can be rolled back to the old release. After `--finalize`, none
/// can, and the cluster uses the features of the new release.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket upgrade
  once --ticket-file ticket upgrade --finalize")]
pub(crate) struct UpgradeArgs {
    /// Finalize the upgrade. All voters must be up and running the new release.
    #[arg(long)]
    pub(crate) finalize: bool,
    /// Confirm the finalization. Only required on a terminal.
    #[arg(long, requires = "finalize")]
    pub(crate) yes: bool,
}

/// Save all decided values, tasks and jobs to a file.
///
/// The file is not encrypted: anyone who can read it can read all values.
///
/// The voter that sends the data first verifies its rows. If they are corrupt, this names that
/// voter on standard error and uses another. With --data-dir, the directory is not changed, and may
/// be read-only.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket backup /backup/once
  once backup --data-dir /var/lib/once /backup/once   # from a stopped voter, after quorum loss")]
pub(crate) struct BackupArgs {
    /// The output file. An existing file is replaced when the backup is complete.
    pub(crate) file: PathBuf,
    /// Read the data directory of a stopped voter. It may contain values that were never
    /// acknowledged.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) data_dir: Option<PathBuf>,
}

/// Create a data directory from a backup. Its voter bootstraps a new cluster.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, after all voters of the old cluster have stopped permanently:
  once restore /backup/once --voter a --data-dir /var/lib/once
  once serve --voter a --voters a=a.internal:7400,b=b.internal:7400,c=c.internal:7400 \\
    --secret-file /etc/once/secret --data-dir /var/lib/once
  # generate a new secret and ticket first. When `once status` shows a as the leader,
  # move the data directories of b and c aside, start them, then
  once --ticket-file ticket members set a=a.internal:7400,b=b.internal:7400,c=c.internal:7400")]
pub(crate) struct RestoreArgs {
    /// The backup file.
    pub(crate) file: PathBuf,
    /// The new data directory. It must be missing, empty, or that of a stopped voter that has never
    /// joined a cluster.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    pub(crate) data_dir: PathBuf,
    /// The name of the voter.
    #[arg(long, value_name = "NAME", default_value = "a", env = "ONCE_VOTER")]
    pub(crate) voter: String,
}

/// List the decided cells, or show one cell.
///
/// The entries of maps are omitted. `once inspect --entries` lists those of a backup.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket cells
  once --ticket-file ticket cells get cluster-seed
  once --ticket-file ticket cells get cluster-seed --raw > value")]
pub(crate) struct CellsArgs {
    #[command(subcommand)]
    pub(crate) command: Option<CellsCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CellsCommand {
    Get(GetCellArgs),
}

/// Show the value of a cell, as the program encoded it.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once --ticket-file ticket cells get cluster-seed")]
pub(crate) struct GetCellArgs {
    /// The store ID of the cell.
    pub(crate) id: String,
    /// The type name, if several cells have this ID.
    #[arg(long = "type", value_name = "TYPE")]
    pub(crate) type_name: Option<String>,
    /// Print only the raw bytes of the value.
    #[arg(long)]
    pub(crate) raw: bool,
}
