//! Prunes the change index, by age and by size.

use redb::{Error, ReadableTable, Table};

use super::StateConfig;
use super::tables::Bytes;

/// The change index takes at most the file's size divided by this. A follower that lags further
/// lacks so much of the state that a full snapshot costs only a few times more.
const FILE_TO_INDEX_MIN: u64 = 16;

/// The size of the change index. It is measured at the first pruning and tracked from then on.
#[derive(Default)]
pub(super) struct IndexSize(Option<u64>);

impl IndexSize {
    pub(super) fn add(&mut self, batch: &[u8]) {
        if let Some(bytes) = &mut self.0 {
            *bytes += allocated_bytes(batch);
        }
    }

    /// Removes the oldest batches while they are too old or the index is too large. Keeps the last
    /// batch, which gives the applied position, and all batches from `pinned` on.
    pub(super) fn prune(
        &mut self,
        batches: &mut Table<u64, Bytes>,
        config: &StateConfig,
        file_bytes: u64,
        pinned: Option<u64>,
    ) -> Result<(), Error> {
        let last = batches.last()?.map_or(0, |(version, _)| version.value());
        let kept_from = pinned.map_or(last, |pinned| pinned.min(last));
        let oldest_by_age = last.saturating_sub(config.retained_versions_max);
        let bytes_max = (file_bytes / FILE_TO_INDEX_MIN).max(config.retained_bytes_min);

        let mut bytes = match self.0 {
            Some(bytes) => bytes,
            None => measure(batches)?,
        };

        // Find the first batch that is recent enough and from which the rest of the index fits.
        let mut oldest_retained = kept_from;
        for batch in batches.range(..kept_from)? {
            let (version, keys) = batch?;
            if version.value() >= oldest_by_age && bytes <= bytes_max {
                oldest_retained = version.value();
                break;
            }
            bytes = bytes.saturating_sub(allocated_bytes(keys.value()));
        }

        batches.retain_in(..oldest_retained, |_, _| false)?;
        self.0 = Some(bytes);
        Ok(())
    }
}

/// Estimates the space that a batch takes, given that redb's page sizes are powers of two.
fn allocated_bytes(batch: &[u8]) -> u64 {
    batch.len().next_power_of_two() as u64
}

fn measure(batches: &Table<u64, Bytes>) -> Result<u64, Error> {
    batches
        .iter()?
        .map(|batch| Ok(allocated_bytes(batch?.1.value())))
        .sum()
}
