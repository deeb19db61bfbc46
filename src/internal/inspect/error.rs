//! Why a source cannot be inspected.
//!
//! The storage's own errors advise the operator of a starting voter to replace it. Here the source
//! may be the last copy of its data, so only their causes are kept, with other advice.

use std::io;
use std::path::PathBuf;

use crate::backup::BackupError;
use crate::codec::MalformedError;
use crate::engine::storage::{OpenError, StorageError};
use crate::node::stopped::{NotEmpty, StoppedError};

/// A source that cannot be read, and why.
#[derive(thiserror::Error)]
#[error("cannot inspect {}: {fault}", path.display())]
pub struct InspectError {
    pub(super) path: PathBuf,
    pub(super) fault: Fault,
}

debug_is_display!(InspectError);

#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("it does not exist; check the path")]
    Missing,
    #[error("it is neither a directory nor a regular file; pass a data directory or a backup")]
    SpecialFile,
    #[error("it holds no voter's data; check the path, or leave it out")]
    NoData,
    #[error(
        "it took the place of a voter's own directory, and holds no data; unmount it or move it \
         aside, and inspect that directory"
    )]
    Displaced,
    #[error("its voter has never received any data from a cluster; leave it out")]
    NeverJoined,
    #[error("a running voter is using it; stop that voter first, or inspect a backup")]
    Running,
    #[error("it is corrupt: {0}; keep it, and inspect the other sources without it")]
    CorruptDirectory(String),
    #[error(
        "it is corrupt or is not a backup: {0}; check the path, or keep the file and inspect the \
         other sources without it"
    )]
    CorruptBackup(String),
    #[error("a row cannot be decoded: {0}; keep it, and inspect the other sources without it")]
    Malformed(#[from] MalformedError),
    #[error(
        "it has format version {found}, but this build supports {supported}; run a later release"
    )]
    NewerFormat { found: u64, supported: u64 },
    #[error("{0}; check its permissions and its disk, or leave it out")]
    Io(#[from] io::Error),
}

impl From<StoppedError> for Fault {
    fn from(error: StoppedError) -> Self {
        match error {
            StoppedError::NoData => Self::NoData,
            StoppedError::NoIdentity(NotEmpty::Displaced) => Self::Displaced,
            StoppedError::NoIdentity(NotEmpty::Incomplete) => {
                Self::CorruptDirectory("its file `identity` is missing".into())
            }
            StoppedError::Open(error) => error.into(),
            StoppedError::Identity(error) => Self::CorruptDirectory(error.to_string()),
            StoppedError::Read(error) => match error.downcast::<StorageError>() {
                Ok(error) => error.into(),
                Err(error) => Self::Io(error),
            },
        }
    }
}

impl From<OpenError> for Fault {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::InUse { .. } => Self::Running,
            OpenError::Unwritable { source, .. } | OpenError::Io { source, .. } => Self::Io(source),
            OpenError::Corrupt { context, .. } => Self::CorruptDirectory(context),
            OpenError::Version { found, supported } => Self::NewerFormat { found, supported },
        }
    }
}

impl From<StorageError> for Fault {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Corrupt(reason) | StorageError::Read(reason) => {
                Self::CorruptDirectory(reason.to_string())
            }
            StorageError::Poisoned(reason) => Self::Io(io::Error::other(reason.to_string())),
            other => Self::Io(io::Error::other(other)),
        }
    }
}

impl From<BackupError> for Fault {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Damaged(reason) => Self::CorruptBackup(reason),
            BackupError::File(error) => Self::Io(error),
            other => Self::Io(io::Error::other(other)),
        }
    }
}
