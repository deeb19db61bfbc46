//! The command line of `once lock`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use raft_once::internal::job::duration::parse as duration;

/// Run a command each time, but only one at a time, on one machine or across a cluster.
///
/// Use `once run` if the command must run only once and never again.
///
/// The command gets ONCE_KEY, the name of the lock. In a cluster it also gets ONCE_VERSION, a
/// fencing token that grows with each holder. `once` passes signals on to the command, and ends
/// with the same exit code.
///
/// Those who wait get the lock in the order of asking. `once locks` lists them.
///
/// If `once` cannot reach the cluster for long, another process may get the lock. Before that,
/// `once` sends TERM to the command, and kills it soon after.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once lock deploy -- ./deploy.sh
  once lock report --no-wait -- make-report     # 75 if another process holds the lock
  once lock report --no-wait --quiet -- make-report     # from cron: no mail about it
  once lock import --wait 2m -- import-data     # 75 if that takes longer")]
pub(crate) struct Lock {
    /// The name of the lock.
    pub(crate) name: String,
    /// Wait at most this long for the lock. If you give no time, `once` waits until it is free.
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "no_wait")]
    pub(crate) wait: Option<Duration>,
    /// Do not wait: exit with 75 if another process holds the lock.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Say nothing if another process holds the lock. Errors are still shown.
    #[arg(long)]
    pub(crate) quiet: bool,
    /// In a cluster, the lock is free this long after its holder has died: 1s to 1h.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
    pub(crate) ttl: Duration,
    /// Let the command use the same cluster and namespace. Scripts need this if they call `once`
    /// themselves.
    #[arg(long)]
    pub(crate) pass_ticket: bool,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}
