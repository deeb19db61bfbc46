//! The command line of what is about a cluster: its voters, its secret, its tickets.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use raft_once::Permission;
use raft_once::internal::job::duration::parse as duration;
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
    /// All voters, 1, 3 or 5 of them, with their addresses.
    #[arg(long, value_name = "NAME=HOST:PORT", value_delimiter = ',', default_value = "a=127.0.0.1:7400", env = "ONCE_VOTERS", value_parser = voter)]
    pub(crate) voters: Vec<(String, String)>,
    /// The file with the secret of the cluster. The secret itself can also be in ONCE_SECRET. A
    /// single voter makes its own secret.
    #[arg(long, value_name = "FILE", env = "ONCE_SECRET_FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// The file with a second secret. Use it to change the secret without an outage.
    #[arg(long, value_name = "FILE", env = "ONCE_OTHER_SECRET_FILE")]
    pub(crate) other_secret_file: Option<PathBuf>,
}

fn voter(text: &str) -> Result<(String, String), String> {
    let parts = text
        .split_once('=')
        .filter(|(name, addr)| !name.is_empty() && addr.contains(':'));
    let (name, addr) = parts.ok_or("a voter is NAME=HOST:PORT")?;
    Ok((name.into(), addr.into()))
}

/// Run a voter of a cluster. SIGTERM, SIGINT and SIGHUP stop it gracefully.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, on one machine:
  once serve &
  (umask 077; once ticket > ticket)
  once --ticket-file ticket run db-init -- run-migrations

Example, on each of three hosts with its own name:
  once serve --voter a --voters a=10.0.0.1:7400,b=10.0.0.2:7400,c=10.0.0.3:7400 \\
    --secret-file /etc/once/secret --data-dir /var/lib/once --health 127.0.0.1:7401")]
pub(crate) struct Serve {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// The name of this voter, as in the list of voters. A single voter needs no name.
    #[arg(long, value_name = "NAME", env = "ONCE_VOTER")]
    pub(crate) voter: Option<String>,
    /// The folder for the data of this voter. It must survive restarts. Give each voter its own
    /// folder. If you give none: `serve` in this user's state directory.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The address to bind, if it differs from the address in the list.
    #[arg(long, value_name = "IP:PORT", env = "ONCE_BIND")]
    pub(crate) bind: Option<SocketAddr>,
    /// A hint of the round-trip time between voters. The timers adapt without it; a higher value
    /// means fewer heartbeats and slower failover. If you give none: 25ms.
    #[arg(long, value_name = "DURATION", value_parser = duration, env = "ONCE_ROUND_TRIP")]
    pub(crate) round_trip: Option<Duration>,
    /// How many programs can be linked to this voter at once, each running `once` included. If you
    /// give none: 1024.
    #[arg(long, value_name = "NUMBER", env = "ONCE_OBSERVER_LINKS_MAX")]
    pub(crate) observer_links_max: Option<usize>,
    /// Run the jobs of this namespace. They can make HTTP calls, and with --allow-commands run
    /// commands.
    #[arg(long, value_name = "NAMESPACE", env = "ONCE_JOBS")]
    pub(crate) jobs: Option<String>,
    /// Allow jobs to run these programs here, with any arguments. Write absolute paths, with
    /// commas between them. Without a list, jobs can run all commands. Give the same flag to all
    /// voters.
    ///
    /// Everybody who has an admin ticket or the token of the API can create jobs. So do not list a
    /// program that runs other programs, such as a shell. Without a list, use --command-user.
    #[arg(
        long,
        value_name = "PROGRAMS",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "*",
        env = "ONCE_ALLOW_COMMANDS"
    )]
    pub(crate) allow_commands: Option<String>,
    /// Run the commands of jobs as this user. Only root can do that.
    #[arg(long, value_name = "USER", env = "ONCE_COMMAND_USER")]
    pub(crate) command_user: Option<String>,
    /// Allow jobs to call this machine and link-local addresses. The metadata service of a cloud
    /// has such an address.
    #[arg(long, env = "ONCE_ALLOW_LOCAL_CALLS", value_parser = BoolishValueParser::new())]
    pub(crate) allow_local_calls: bool,
    /// Allow jobs to use files of this directory as headers and webhook URLs. A job names the file: {"file": "NAME"}.
    #[arg(long, value_name = "FOLDER", env = "ONCE_JOB_SECRETS")]
    pub(crate) job_secrets: Option<PathBuf>,
    /// Send failure notifications to this webhook, for jobs and namespaces without `onFailure`. Other
    /// users can see arguments, so prefer the environment variable.
    #[arg(
        long,
        value_name = "URL",
        env = "ONCE_ON_FAILURE",
        hide_env_values = true
    )]
    pub(crate) on_failure: Option<Url>,
    /// After SIGTERM, SIGINT or SIGHUP, wait this long for the running jobs. The voter begins no new jobs then.
    /// A second signal ends it at once.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration, env = "ONCE_DRAIN")]
    pub(crate) drain: Duration,
    /// Serve the HTTP API here, and a page that shows nodes, cells, tasks and jobs. Clients need
    /// the token: it is in the file `http.token` of the data directory.
    #[arg(long, value_name = "IP:PORT", env = "ONCE_HTTP")]
    pub(crate) http: Option<SocketAddr>,
    /// Read the token from this file instead.
    #[arg(
        long,
        value_name = "FILE",
        env = "ONCE_HTTP_TOKEN_FILE",
        requires = "http"
    )]
    pub(crate) http_token_file: Option<PathBuf>,
    /// Let the API server of a Kubernetes cluster forward what `kubectl` asks about tasks. The folder is
    /// that of a service account, with the files `token` and `ca.crt`. In a pod it is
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
    /// Answer probes by HTTP here: /livez, /readyz, /status as JSON, and /metrics for Prometheus.
    #[arg(long, value_name = "IP:PORT", env = "ONCE_HEALTH")]
    pub(crate) health: Option<SocketAddr>,
}

/// Print a link that opens the page of a voter on this machine.
///
/// The link leads to a file that only the user of the voter can read. The token is in this file.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  once serve --http 127.0.0.1:7402 &
  xdg-open $(once page)")]
pub(crate) struct PageArgs {
    /// Print a link with the token, for a browser that cannot read the file. Treat the link like a
    /// password. Paste it into the browser: every user of a machine can see arguments.
    #[arg(long)]
    pub(crate) with_token: bool,
    /// The data directory of the voter, if `once serve` was started with --data-dir.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

/// Print a configuration for `kubectl`, so that it can use the tasks of a voter on this machine.
/// Treat it like a password.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  once serve --http 127.0.0.1:7402 &
  (umask 077; once kubeconfig > once.kubeconfig)
  kubectl --kubeconfig once.kubeconfig get once")]
pub(crate) struct Kubeconfig {
    /// The data directory of the voter, if `once serve` was started with --data-dir.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where kubectl finds the voter, if it runs on another machine.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) server: Option<String>,
}

/// Print an APIService, so that the API server of a Kubernetes cluster forwards `kubectl get once` to
/// the voters in it.
///
/// This needs the secret of the cluster, but no running voter. With --namespace, name the namespace of
/// the voters' pods. If you change the secret, apply the new output.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  kubectl exec once-0 -- /once apiservice | kubectl apply -f -")]
pub(crate) struct ApiService {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// The Service of the voters' API.
    #[arg(long, value_name = "NAME", default_value = "once-api")]
    pub(crate) service: String,
}

/// Print a ticket. Applications and operators use the cluster with it. Treat it like a password.
///
/// This needs the secret of the cluster, but no running voter. With --namespace, the ticket allows
/// only the tasks, locks and jobs of this namespace, and no cells.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  (umask 077; once ticket > ticket)
  once ticket --may admin --name maria --expires 90d
  once ticket --may read --namespace shop --name dashboard")]
pub(crate) struct TicketArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// What the holder may do. `read` only reads. `run` also creates and runs tasks and decides
    /// cells. `admin` also deletes, resets, uses jobs, makes backups and changes voters.
    #[arg(long, value_name = "WHAT", default_value = "run")]
    pub(crate) may: Permission,
    /// The name of the ticket. `once tickets` lists and revokes it by this name. If you give none:
    /// the value of --may.
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// The voters refuse the ticket after this time.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) expires: Option<Duration>,
}

/// List the tickets that somebody has used, or revoke a ticket.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once tickets
  once tickets revoke web        # all tickets of this name, for good")]
pub(crate) struct Tickets {
    #[command(subcommand)]
    pub(crate) verb: Option<TicketsVerb>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TicketsVerb {
    /// Revoke all tickets with this name, for good. Their links end at once.
    #[command(after_help = "Example:\n  once tickets revoke web")]
    Revoke {
        /// The name of the tickets.
        name: String,
    },
}

/// Make a secret for a new cluster.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once secret --out /etc/once/secret")]
pub(crate) struct SecretArgs {
    /// Write the secret to this new file. Only this user can read it.
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
}

/// Show the voters of the cluster, or change them.
///
/// Start a new voter before you add it. Give it an empty data directory, and a list that also names
/// a voter that runs now.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once members
  once members set a=10.0.0.1:7400,b=10.0.0.2:7400,c=10.0.0.3:7400
  once members replace c        # c lost its disk, and runs with an empty one")]
pub(crate) struct MembersArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<MembersVerb>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MembersVerb {
    Set(SetVoters),
    /// Replace a voter that lost its disk. Start it with an empty data directory first.
    ///
    /// The old disk can never vote again. If the disk may come back, wait for it instead.
    #[command(after_help = "Example:\n  once members replace c")]
    Replace {
        /// The name of the voter.
        name: String,
    },
}

/// Set the voters: 1, 3 or 5 of them. The cluster removes all others for good.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, to add two voters:
  once members set a=10.0.0.1:7400,b=10.0.0.2:7400,c=10.0.0.3:7400,d=10.0.0.4:7400,e=10.0.0.5:7400")]
pub(crate) struct SetVoters {
    /// All voters with their addresses.
    #[arg(value_name = "NAME=HOST:PORT", value_delimiter = ',', required = true, value_parser = voter)]
    pub(crate) voters: Vec<(String, String)>,
    /// Remove voters that run, too. Only a terminal needs this.
    #[arg(long)]
    pub(crate) yes: bool,
}

/// Show how far the voters are upgraded to a new release, or end the upgrade.
///
/// While you upgrade the voters, one after the other, each of them can go back to the old release.
/// After `--finalize` none can, and the cluster uses what only the new release understands.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket upgrade
  once --ticket-file ticket upgrade --finalize")]
pub(crate) struct Upgrade {
    /// End the upgrade. All voters must be up and run the new release.
    #[arg(long)]
    pub(crate) finalize: bool,
    /// Do not ask on a terminal.
    #[arg(long, requires = "finalize")]
    pub(crate) yes: bool,
}

/// Save all decided values, all tasks and all jobs to a file.
///
/// The file is not encrypted: everybody who can read it can read all values.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket backup /backup/once
  once backup --data-dir /var/lib/once /backup/once   # of a stopped voter, if no majority is left")]
pub(crate) struct BackupArgs {
    /// The file. If it exists, `once` replaces it when the backup is complete.
    pub(crate) file: PathBuf,
    /// Read the data of a stopped voter. It may have values that were never acknowledged.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) data_dir: Option<PathBuf>,
}

/// Make a data directory from a backup. Its voter begins a new cluster.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, after all voters of the old cluster have stopped for good:
  once restore /backup/once --voter a --data-dir /var/lib/once
  once serve --voter a --voters a=10.0.0.1:7400,b=10.0.0.2:7400,c=10.0.0.3:7400 \\
    --secret-file /etc/once/secret --data-dir /var/lib/once
  # make a new secret first, and a new ticket. When `once status` shows a as the leader,
  # start b and c with empty data directories, then
  once --ticket-file ticket members set a=10.0.0.1:7400,b=10.0.0.2:7400,c=10.0.0.3:7400")]
pub(crate) struct Restore {
    /// The file with the backup.
    pub(crate) file: PathBuf,
    /// The new data directory. It must be empty or missing.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    pub(crate) data_dir: PathBuf,
    /// The name of the voter.
    #[arg(long, value_name = "NAME", default_value = "a", env = "ONCE_VOTER")]
    pub(crate) voter: String,
}

/// List the cells that programs have decided, or show one cell.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket cells
  once --ticket-file ticket cells get cluster-seed
  once --ticket-file ticket cells get cluster-seed --raw > value")]
pub(crate) struct Cells {
    #[command(subcommand)]
    pub(crate) verb: Option<CellsVerb>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CellsVerb {
    Get(GetCell),
}

/// Show the value of a cell: its bytes, as the program encoded them.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once --ticket-file ticket cells get cluster-seed")]
pub(crate) struct GetCell {
    /// The store id of the cell.
    pub(crate) id: String,
    /// The name of the type, if there are several cells with this id.
    #[arg(long = "type", value_name = "TYPE")]
    pub(crate) type_name: Option<String>,
    /// Write only the bytes of the value.
    #[arg(long)]
    pub(crate) raw: bool,
}
