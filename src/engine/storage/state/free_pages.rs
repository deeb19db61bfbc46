//! Estimates how much of the state's file redb can reuse.
//!
//! redb tells that only by a scan of all rows. A [`FreePages`] is the result of one, and is reduced
//! by whatever has been flushed since, so that an old result errs toward too little.

use std::sync::atomic::Ordering;

use super::VoterState;
use super::stored::StoredRows;
use crate::engine::storage::error::StorageError;
use crate::engine::storage::space::{DiskSpace, PAGE_BYTES_PER_ROW_BYTE};

/// The result of a scan. The default is that no page is free.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FreePages {
    bytes: u64,
    /// The state's count of flushed bytes at the scan, or `None` before the first.
    flushed_bytes: Option<u64>,
}

impl FreePages {
    /// Reads all rows to find how much of the file is free.
    pub(crate) fn scan(state: &VoterState) -> Result<Self, StorageError> {
        let flushed = Some(flushed_bytes(state));
        let allocated = state.shared.file.allocated_bytes();
        let used = state.read_flushed()?.with_stored(StoredRows::used_bytes)?;

        Ok(Self {
            bytes: allocated.saturating_sub(used),
            flushed_bytes: flushed,
        })
    }

    /// Returns whether another scan could have a different result.
    pub(crate) fn is_outdated(self, state: &VoterState) -> bool {
        self.flushed_bytes != Some(flushed_bytes(state))
    }

    /// Measures the disk, as far as the state is concerned. Returns `None` if its free space is
    /// unknown.
    pub(crate) fn disk_space(self, state: &VoterState) -> Option<DiskSpace> {
        // Read this first: a flush that ends in between then counts twice, and never not at all.
        let unflushed = state.pressure().bytes();
        let free = state.disk.free_bytes()?;

        let flushed_since = flushed_bytes(state) - self.flushed_bytes.unwrap_or(0);
        let reusable = self
            .bytes
            .saturating_sub(PAGE_BYTES_PER_ROW_BYTE * flushed_since);

        // redb truncates a file whose end is free.
        let allocated = state.shared.file.allocated_bytes();
        let reusable = reusable.min(allocated);
        Some(DiskSpace {
            free,
            data: allocated - reusable,
            reusable,
            unflushed,
        })
    }
}

fn flushed_bytes(state: &VoterState) -> u64 {
    state.shared.flushed_bytes.load(Ordering::Relaxed)
}
