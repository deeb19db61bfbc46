//! Why a node did not start.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::engine::peer::{ScopeError, SecretError, TicketError, VoterListError};
use crate::engine::storage::OpenError;
use crate::engine::transport::TransportError;
use crate::limits::LimitError;

/// Why a node could not be started. Nothing of it is left running, and no data was changed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    /// The list of voters makes no sense.
    #[error(transparent)]
    VoterList(#[from] VoterListError),
    /// A variable of [`Network::from_env`](crate::Network::from_env) is missing or wrong.
    #[error("{variable}: {reason}")]
    Environment {
        /// Its name.
        variable: &'static str,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The secret is too weak.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The ticket is not usable.
    #[error(transparent)]
    Ticket(#[from] TicketError),
    /// There is no such ticket.
    #[error(transparent)]
    Scope(#[from] ScopeError),
    /// [`name`](crate::NetworkBuilder::name) is not in the list of voters, and the node was given a
    /// place for a log.
    #[error(
        "there is no voter called {name:?} in the list ({}); start this node under one of these names, \
         or without data_dir and in_memory() as an observer",
        names.join(", ")
    )]
    UnknownVoter {
        /// The name that was given.
        name: String,
        /// The names in the list.
        names: Vec<String>,
    },
    /// A voter was told neither where to keep its data nor that it may forget it.
    #[error(
        "voter {name:?} needs a place for its log: give it a data_dir, or use in_memory() if \
         it may forget everything when it stops"
    )]
    NoStorage {
        /// The voter's name.
        name: String,
    },
    /// An observer was given a data directory.
    #[error("an observer needs no disk: remove data_dir, or name the voter that runs here")]
    StorageOfObserver,
    /// Only a node that has the secret can make tickets.
    #[error(
        "this node joined with a ticket, so it cannot make tickets: use a node that has the secret"
    )]
    NoSecret,
    /// Others than this machine could connect, and nothing would keep them out.
    #[error(
        "other machines can reach {addr}, so this node needs a secret: give all nodes the same \
         secret (Secret::generate() makes one), or bind a loopback address"
    )]
    SecretMissing {
        /// The address to be bound.
        addr: SocketAddr,
    },
    /// A limit is out of its range.
    #[error("{name} is {value}, but must be from {min} to {max}")]
    Limit {
        /// Which of [`Limits`](crate::Limits).
        name: &'static str,
        /// What it was set to.
        value: u64,
        /// The least that it may be.
        min: u64,
        /// The most that it may be.
        max: u64,
    },
    /// An address names no host that is known now.
    #[error(
        "{addr} does not resolve: {reason}; check the address of this node in the list of voters"
    )]
    Resolve {
        /// The address as given.
        addr: String,
        /// What the resolver said.
        reason: String,
    },
    /// The address cannot be bound.
    #[error(
        "{addr} cannot be bound: {reason}; is another process there, or is it not an address \
             of this machine?"
    )]
    Bind {
        /// The address to be bound.
        addr: SocketAddr,
        /// What the system said.
        reason: String,
    },
    /// Another process, or another node of this one, uses the data directory. A node that has
    /// stopped by itself uses it until [`shutdown`](super::Network::shutdown).
    #[error("{} is in use by another node; stop that process, or call `shutdown` on that node",
            dir.display())]
    DataDirInUse {
        /// The data directory.
        dir: PathBuf,
    },
    /// The data directory cannot be created or written.
    #[error("{} cannot be written: {source}; check who owns it and that it is a local disk",
            dir.display())]
    DataDirUnwritable {
        /// The data directory.
        dir: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The disk failed, or it is full. The data may be whole.
    #[error("the disk with {} does not work: {reason}", dir.display())]
    Disk {
        /// The data directory.
        dir: PathBuf,
        /// What failed, and what to do.
        reason: String,
    },
    /// The data directory was written by another voter or network.
    #[error(
        "{} holds the data of voter {found_voter:?} of network {found_network:?}, not of {voter:?} of \
         {network:?}; give each voter its own data directory",
        dir.display()
    )]
    DataDirOfAnother {
        /// The data directory.
        dir: PathBuf,
        /// The voter whose data is in it.
        found_voter: String,
        /// The network of that voter.
        found_network: String,
        /// The voter that this node is.
        voter: String,
        /// The network of this node.
        network: String,
    },
    /// The network has removed this voter, or replaced its disk.
    #[error(
        "the network has removed the voter whose data is in {}; empty this directory to start a new \
         voter",
        dir.display()
    )]
    Removed {
        /// The data directory.
        dir: PathBuf,
    },
    /// The stored data cannot be read, or was written by another version.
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
    /// A builder that was made from a ticket was given a setting that the ticket replaces.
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

impl NetworkError {
    /// What is in the data directory is not usable.
    pub(crate) fn of_data(dir: &std::path::Path, reason: &dyn std::fmt::Display) -> Self {
        Self::Data {
            dir: dir.to_path_buf(),
            reason: reason.to_string(),
        }
    }

    pub(super) fn of_storage(dir: &std::path::Path, error: OpenError) -> Self {
        let dir = dir.to_path_buf();
        match error {
            OpenError::InUse { .. } => Self::DataDirInUse { dir },
            OpenError::Unwritable { source, .. } => Self::DataDirUnwritable { dir, source },
            OpenError::Io { .. } => Self::Disk {
                dir,
                reason: error.to_string(),
            },
            other => Self::of_data(&dir, &other),
        }
    }

    pub(super) fn relay_needs_secret() -> Self {
        let reason = "other machines can reach this node through its relay, so this node needs a \
                      secret: give all nodes the same secret (Secret::generate() makes one)";
        Self::Relay {
            reason: reason.into(),
        }
    }

    pub(super) fn of_bind(addr: SocketAddr, error: TransportError) -> Self {
        match error {
            // It says the address that the system has looked at.
            TransportError::Bind {
                addr: refused,
                reason,
            } => Self::Bind {
                addr: refused,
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
