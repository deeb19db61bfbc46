//! Storage errors, with remedies for the operator.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::shortage;

/// Why a storage operation failed. It is cheap to clone, because every queued write receives a
/// copy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    #[error("the storage is closed")]
    Closed,
    /// A write, fsync or read failed. The contents of the disk are unknown until recovery verifies
    /// them at the next start, so this process performs no further I/O and retries nothing.
    #[error(
        "the storage has stopped: {0}; check the disk, its free space (df -h), its free inodes \
         (df -i) and any quota, which df may not show, then restart"
    )]
    Poisoned(Arc<str>),
    /// A page of the state does not match its checksum, or the disk cannot read it. A restart does
    /// not help.
    #[error(
        "the stored data is corrupt: {0}; keep the data directory, and run `once status`, which \
         says whether you can replace this voter (`once members replace`)"
    )]
    Corrupt(Arc<str>),
    /// The data is intact, but this build cannot decode it.
    #[error("the data could not be read: {0}")]
    Read(Arc<str>),
    /// The entry was rejected before anything was queued.
    #[error("an entry of {bytes} bytes is over the limit of {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// The entry was rejected before anything was queued, because the log must be contiguous.
    #[error("entry {index} would leave a gap in the log, whose next index is {next}")]
    Gap { index: u64, next: u64 },
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        Self::other(error)
    }
}

/// Why the storage could not be opened. No durable data has been modified.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("{} is in use by another process; stop that process first", dir.display())]
    InUse { dir: PathBuf },
    #[error(
        "{} cannot be written: {source}; check its owner and that it is on a local disk",
        dir.display()
    )]
    Unwritable { dir: PathBuf, source: io::Error },
    #[error("{context}: {source}; {}", remedy(source))]
    Io { context: String, source: io::Error },
    #[error("{context}; {remedy}")]
    Corrupt { context: String, remedy: String },
    #[error(
        "the data has format version {found}, but this build supports {supported}; run the release \
         that wrote it, or a later one"
    )]
    Version { found: u64, supported: u64 },
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => {
            "the data directory was deleted or moved: put it back, or replace this voter"
        }
        io::ErrorKind::PermissionDenied => {
            "it belongs to another user: make the user of this process the owner of the data \
             directory and its contents (chown -R)"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => shortage::FULL_DISK_REMEDY,
        _ => shortage::remedy(error).unwrap_or("free disk space or repair the disk, then restart"),
    }
}

impl OpenError {
    /// Reports corruption of fsynced data, which means that acknowledged writes may be lost.
    pub(crate) fn corrupt(context: impl Into<String>) -> Self {
        Self::Corrupt {
            context: context.into(),
            remedy: "this voter has lost data that it had acknowledged. If a file is missing, put \
                 it back. Otherwise keep the data directory, and run `once status`, which says \
                 whether you can replace the voter (`once members replace`)"
                .into(),
        }
    }

    /// Drops the remedy of an I/O error, for a caller that wraps it in an error with its own.
    pub(crate) fn into_io(self) -> io::Error {
        match self {
            Self::Io { context, source } => {
                io::Error::new(source.kind(), format!("{context}: {source}"))
            }
            other => io::Error::other(other),
        }
    }

    pub(crate) fn io(context: impl Into<String>) -> impl Fn(io::Error) -> Self {
        let context = context.into();
        move |source| Self::Io {
            context: context.clone(),
            source,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_error_remedy_depends_on_kind() {
        for (kind, remedy) in [
            (io::ErrorKind::NotFound, "put it back"),
            (io::ErrorKind::PermissionDenied, "chown"),
            (
                io::ErrorKind::StorageFull,
                "free disk space (df -h) or inodes",
            ),
            (io::ErrorKind::QuotaExceeded, "raise a quota"),
        ] {
            let error = OpenError::io("the log cannot be read")(kind.into());
            assert!(error.to_string().contains(remedy), "{error}");

            let wrapped = OpenError::io("the state cannot be opened")(error.into_io());
            assert_eq!(wrapped.to_string().matches(remedy).count(), 1, "{wrapped}");
        }
    }
}
