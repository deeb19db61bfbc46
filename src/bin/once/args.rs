//! The options that all subcommands take. Doc comments here are the `--help` text.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{ArgAction, Args};
use raft_once::internal::{RelayUrl, duration};

#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(super) struct CommonArgs {
    /// The namespace to use [default: default]
    #[arg(short, long, global = true, env = "ONCE_NAMESPACE")]
    pub(super) namespace: Option<String>,
    /// Connect to a cluster with the ticket in this file, or put the ticket itself in ONCE_TICKET.
    /// Without a ticket, `once` uses this user's local state.
    #[arg(long, global = true, value_name = "FILE", env = "ONCE_TICKET_FILE", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub(super) ticket_file: Option<PathBuf>,
    /// Reach other nodes through this iroh-relay server when UDP has no direct path. Give all
    /// voters and clients the same URL; a ticket does not contain it.
    #[arg(long, global = true, value_name = "URL", env = "ONCE_RELAY")]
    pub(super) relay: Option<RelayUrl>,
    /// The executor name shown in task listings. In a cluster, the history shows the name of your
    /// ticket instead [default: the host name]
    #[arg(long = "as", global = true, value_name = "WHO", env = "ONCE_EXECUTOR")]
    pub(super) who: Option<String>,
    /// Give up if a quorum of the voters is unreachable for this long. Commands that start together
    /// on one host connect in turns, and the wait for a turn does not count.
    #[arg(long, global = true, value_name = "DURATION", default_value = "30s", value_parser = duration::parse, env = "ONCE_ANSWER_WITHIN")]
    pub(super) answer_within: Duration,
    /// Print machine-readable JSON.
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Increase logging: -v for info, -vv for debug. RUST_LOG is also supported.
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub(super) verbose: u8,
}

impl CommonArgs {
    pub(super) fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }
}
