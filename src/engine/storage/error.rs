//! What can go wrong with the storage, and what to do about it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Why the storage did not do what it was asked. Cheap to clone: every queued write gets one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageFailed {
    #[error("the storage is closed")]
    Closed,
    /// A write, a sync or a read failed. What is on disk is known only after a restart, which
    /// verifies it, so nothing is read, written or retried in this process any more.
    #[error("the storage has stopped: {0}; check the disk and its free space, then restart")]
    Poisoned(Arc<str>),
    /// What was read is what was written, but means nothing to this build.
    #[error("the data could not be read: {0}")]
    Read(Arc<str>),
    /// Refused before anything was queued.
    #[error("an entry of {bytes} bytes is over the limit of {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// Refused before anything was queued: the log must not have a hole.
    #[error("entry {index} does not follow the log, which goes on with {next}")]
    Gap { index: u64, next: u64 },
}

/// Why the storage could not be opened. Nothing that was durable has been changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("{} is in use by another process; stop that process first", dir.display())]
    InUse { dir: PathBuf },
    #[error(
        "{} cannot be written: {source}; check that it is on a local disk and who owns it",
        dir.display()
    )]
    Unwritable { dir: PathBuf, source: io::Error },
    #[error("{what}: {source}; {}", remedy(source))]
    Io { what: String, source: io::Error },
    #[error("{what}; {remedy}")]
    Corrupt { what: String, remedy: String },
    #[error(
        "the data has format version {found}, this build knows {known}; run the release that wrote \
         it, or a later one"
    )]
    Version { found: u64, known: u64 },
    #[error(
        "an older build wrote it, and this build cannot read it; run the older build, or start a new \
         network with empty data directories"
    )]
    OlderBuild,
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => {
            "the data directory was deleted or moved: put it back, or replace this voter"
        }
        io::ErrorKind::PermissionDenied => {
            "it belongs to another user: give the data directory and all that is in it to the user of \
             this process (chown -R)"
        }
        _ => "make room on the disk or repair it, then start again",
    }
}

impl OpenError {
    /// For damage to data that was synced: some of what this voter acknowledged may be gone.
    pub(super) fn corrupt(what: impl Into<String>) -> Self {
        Self::Corrupt {
            what: what.into(),
            remedy:
                "this voter has lost data that it had acknowledged: do not use its data directory \
                     again, and let the other voters go on without it"
                    .into(),
        }
    }

    pub(super) fn io(what: impl Into<String>) -> impl Fn(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io {
            what: what.clone(),
            source,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_failure_has_its_own_remedy() {
        for (kind, remedy) in [
            (io::ErrorKind::NotFound, "put it back"),
            (io::ErrorKind::PermissionDenied, "chown"),
            (io::ErrorKind::StorageFull, "make room"),
        ] {
            let error = OpenError::io("the log cannot be read")(kind.into());
            assert!(error.to_string().contains(remedy), "{error}");
        }
    }
}
