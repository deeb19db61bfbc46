//! The arguments of `once lock`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use raft_once::internal::duration::parse as duration;

/// Run a command under a lock, on one machine or across a cluster.
///
/// Use `once run` if the command must run only once and never again.
///
/// The command receives the lock's name in ONCE_KEY. In a cluster it also receives ONCE_VERSION, a
/// fencing token that increases with each holder. `once` forwards signals to the command and exits
/// with its exit code.
///
/// Waiters acquire the lock in FIFO order. `once locks` lists them.
///
/// If `once` cannot renew the lock or is killed, another process may acquire it. Before that can
/// happen, the command gets SIGTERM, then SIGKILL.
///
/// A waiter has its place in the queue once it prints "waiting until it is free". In a cluster, a
/// killed waiter delays those behind it by the TTL, and one that is partitioned for 80% of the TTL
/// rejoins at the back. If a wait ends without a quorum, the exit code is 69.
///
/// With local state, the command and its background processes inherit a file lock, as with `flock`,
/// and hold it until all have ended. On Linux, `once locks` names them. A command that closes
/// inherited files, as `ssh` does, loses the lock when `once` is killed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once lock deploy -- ./deploy.sh
  once lock report --no-wait -- make-report     # 75 if another process holds the lock
  once lock report --no-wait --quiet -- make-report     # from cron: no mail about it
  once lock import --wait 2m -- import-data     # 75 if that takes longer")]
pub(crate) struct LockArgs {
    /// The name of the lock.
    pub(crate) name: String,
    /// Wait at most this long for the lock [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "no_wait")]
    pub(crate) wait: Option<Duration>,
    /// Do not wait: exit with 75 if another process holds the lock.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Print nothing if another process holds the lock. Errors are still shown.
    #[arg(long)]
    pub(crate) quiet: bool,
    /// In a cluster, how long the lock outlives a dead holder: 1s to 1h.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
    pub(crate) ttl: Duration,
    /// Fail if the command exits with 0 after SIGTERM, SIGINT, SIGHUP or SIGQUIT, because it may
    /// have stopped halfway. Use this for migrations.
    #[arg(long)]
    pub(crate) fail_on_signal: bool,
    /// Pass the ticket and namespace to the command. Required for scripts that call `once`
    /// themselves.
    #[arg(long)]
    pub(crate) pass_ticket: bool,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}
