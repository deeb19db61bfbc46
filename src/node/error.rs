//! The error type for starting a node.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::engine::peer::{ScopeError, SecretError, TicketError, VoterListError};
use crate::engine::storage::{OpenError, shortage};
use crate::engine::transport::TransportError;
use crate::limits::LimitError;

/// Error returned when a node cannot start. Nothing is left running, and no data was changed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    /// The voter list is invalid.
    #[error(transparent)]
    VoterList(#[from] VoterListError),
    /// An environment variable of [`Network::from_env`](crate::Network::from_env) is missing or
    /// invalid.
    #[error("{variable}: {reason}")]
    Environment {
        /// The name of the variable.
        variable: &'static str,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The secret is too weak.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The ticket is invalid.
    #[error(transparent)]
    Ticket(#[from] TicketError),
    /// The ticket's scope is invalid.
    #[error(transparent)]
    Scope(#[from] ScopeError),
    /// The node has storage, but its [`name`](crate::NetworkBuilder::name) is not in the voter
    /// list.
    #[error(
        "there is no voter called {name:?} in the list ({}); start this node under one of these \
         names, or without data_dir and in_memory() as an observer",
        names.join(", ")
    )]
    UnknownVoter {
        /// The name that was given.
        name: String,
        /// The names in the list.
        names: Vec<String>,
    },
    /// A voter has neither a data directory nor `in_memory()`.
    #[error(
        "voter {name:?} needs storage for its log: give it a data_dir, or use in_memory() if it \
         may lose its data when it stops"
    )]
    NoStorage {
        /// The voter's name.
        name: String,
    },
    /// An observer was given a data directory.
    #[error("an observer needs no disk: remove data_dir, or name the voter that runs here")]
    StorageOfObserver,
    /// Only a node that has the secret can create tickets.
    #[error(
        "this node joined with a ticket, so it cannot make tickets: use a node that has the secret"
    )]
    NoSecret,
    /// The node has no secret, which only a sole voter on loopback can do without.
    #[error("{}", secret_missing(addr))]
    SecretMissing {
        /// The address to be bound, or `127.0.0.1:0` for a ticket.
        addr: SocketAddr,
    },
    /// A limit is out of its range.
    #[error("{name} is {value}, but must be from {min} to {max}")]
    Limit {
        /// The field of [`Limits`](crate::Limits).
        name: &'static str,
        /// The configured value.
        value: u64,
        /// The minimum allowed value.
        min: u64,
        /// The maximum allowed value.
        max: u64,
    },
    /// This node's host name does not resolve.
    #[error(
        "cannot resolve {addr}: {reason}; check the address of this node in the list of voters"
    )]
    Resolve {
        /// The address as given.
        addr: String,
        /// The resolver's error.
        reason: String,
    },
    /// The address cannot be bound.
    #[error(
        "{addr} cannot be bound: {reason}; check that no other process uses it, nor another node of \
         this one, and that it is an address of this machine"
    )]
    Bind {
        /// The address to be bound.
        addr: SocketAddr,
        /// The operating system's error.
        reason: String,
    },
    /// The data directory is locked by another process, or by another node in this process. A node
    /// that has stopped by itself keeps the lock until [`shutdown`](super::Network::shutdown).
    #[error("the data directory {} is in use by another node; stop that process, or call \
        `shutdown` on that node",
            dir.display())]
    DataDirInUse {
        /// The data directory.
        dir: PathBuf,
    },
    /// The data directory cannot be created or written, or the process lacks the file descriptors
    /// or threads for it.
    #[error("{} cannot be written: {source}; {}", dir.display(), unwritable_remedy(source))]
    DataDirUnwritable {
        /// The data directory.
        dir: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The disk has failed or is full. The data may be intact.
    #[error("the disk with {} does not work: {reason}", dir.display())]
    Disk {
        /// The data directory.
        dir: PathBuf,
        /// What failed, and what to do.
        reason: String,
    },
    /// The data directory belongs to another voter or cluster. One in which a voter has only waited
    /// for its cluster is not refused.
    #[error(
        "{} holds the data of voter {found_voter:?} of cluster {found_network:?}, not of \
         {voter:?} of {network:?}; correct this voter's names, or give each voter its own data \
         directory",
        dir.display()
    )]
    DataDirOfAnother {
        /// The data directory.
        dir: PathBuf,
        /// The voter whose data is in it.
        found_voter: String,
        /// The name of that voter's cluster.
        found_network: String,
        /// The name of this node.
        voter: String,
        /// The name of this node's cluster.
        network: String,
    },
    /// The cluster has removed this voter, or replaced its disk.
    #[error(
        "the network has removed the voter whose data is in {}; move this directory aside to \
         start a new voter",
        dir.display()
    )]
    Removed {
        /// The data directory.
        dir: PathBuf,
    },
    /// The stored data is unreadable, or was written by an incompatible version.
    #[error("the data in {} cannot be used: {reason}", dir.display())]
    Data {
        /// The data directory.
        dir: PathBuf,
        /// What is wrong and what to do.
        reason: String,
    },
    /// The [relay](crate::NetworkBuilder::relay)'s URL or proxy is invalid, or the node has a relay
    /// but no secret.
    #[error("{reason}")]
    Relay {
        /// What is wrong and what to do.
        reason: String,
    },
    /// A builder that was created from a ticket has a setting that the ticket replaces.
    #[error("this node joins with a ticket, so `{setting}` does not apply: remove one of the two")]
    ConflictsWithTicket {
        /// The builder's method.
        setting: &'static str,
    },
}

debug_is_display!(NetworkError);

impl From<LimitError> for NetworkError {
    fn from(error: LimitError) -> Self {
        let LimitError {
            name,
            value,
            min,
            max,
        } = error;
        Self::Limit {
            name,
            value,
            min,
            max,
        }
    }
}

fn unwritable_remedy(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => shortage::FULL_DISK_REMEDY,
        _ => shortage::remedy(source).unwrap_or("check who owns it and that it is a local disk"),
    }
}

fn secret_missing(addr: &SocketAddr) -> String {
    let cause = if addr.ip().is_loopback() {
        "tickets and clusters of more than one node need a secret".into()
    } else {
        format!(
            "other machines can reach {addr}, which is not on loopback, so this node needs a secret"
        )
    };
    format!(
        "{cause}: create one with `(umask 077; openssl rand -hex 32 > secret)` or \
         Secret::generate(), and give it to all nodes in RAFT_ONCE_SECRET_FILE or with \
         NetworkBuilder::secret"
    )
}

impl NetworkError {
    /// Creates the error for a data directory whose contents are unusable.
    pub(crate) fn invalid_data(dir: &std::path::Path, reason: &dyn std::fmt::Display) -> Self {
        Self::Data {
            dir: dir.to_path_buf(),
            reason: reason.to_string(),
        }
    }

    pub(super) fn from_open_error(dir: &std::path::Path, error: OpenError) -> Self {
        let dir = dir.to_path_buf();
        match error {
            OpenError::InUse { .. } => Self::DataDirInUse { dir },
            OpenError::Unwritable { source, .. } => Self::DataDirUnwritable { dir, source },
            OpenError::Io { source, .. } if shortage::remedy(&source).is_some() => {
                Self::DataDirUnwritable { dir, source }
            }
            OpenError::Io { .. } => Self::Disk {
                dir,
                reason: error.to_string(),
            },
            other => Self::invalid_data(&dir, &other),
        }
    }

    pub(super) fn relay_needs_secret() -> Self {
        let reason = "other machines can reach this node through its relay, so this node needs a \
                      secret: give all nodes the same secret (Secret::generate() makes one)";
        Self::Relay {
            reason: reason.into(),
        }
    }

    pub(super) fn from_bind_error(addr: SocketAddr, error: TransportError) -> Self {
        match error {
            // Prefer the address in the error, because the transport may have failed to bind one of
            // its other addresses.
            TransportError::Bind {
                addr: failed_addr,
                reason,
            } => Self::Bind {
                addr: failed_addr,
                reason,
            },
            TransportError::Relay(reason) => Self::Relay { reason },
            other => Self::Bind {
                addr,
                reason: other.to_string(),
            },
        }
    }
}
