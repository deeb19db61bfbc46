//! Paces the verification of the state: slowly in the background, and at full speed before a
//! backup. Corruption is reported, but stops the voter only when a request reads the corrupt page.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Raft;
use crate::engine::storage::{ScrubCursor, StorageError};
use crate::sync::lock;

/// The delay before the first pass, which leaves the disk to startup and catch-up.
const START_DELAY: Duration = Duration::from_secs(10);

/// The rate at which a background pass reads.
const BYTES_PER_SECOND: usize = 4 * 1024 * 1024;

/// The pause after a step or a pass is this multiple of its duration. The bounds are for a pass.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The result of the latest pass that reached its end or found corruption.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Verification {
    pub(crate) at: Instant,
    pub(crate) is_corrupt: bool,
}

/// Verifies the state repeatedly until the voter is dropped.
pub(super) async fn run_scrubber(raft: Weak<Raft>) {
    let mut cursor = ScrubCursor::START;
    let mut pass_started_at = None;
    let mut delay = START_DELAY;
    loop {
        sleep(delay).await;
        let Some(raft) = raft.upgrade() else { return };
        let started_at = *pass_started_at.get_or_insert_with(Instant::now);
        let step_started_at = Instant::now();
        match step(&raft, cursor).await {
            Ok(Some(next)) => {
                cursor = next;
                let at_rate = Duration::from_secs((step_bytes(&raft) / BYTES_PER_SECOND) as u64);
                // Steps are much longer on a slow disk, or with redb's debug assertions.
                delay = at_rate.max(PAUSE_FACTOR * step_started_at.elapsed());
                continue;
            }
            Ok(None) => record(&raft, None),
            Err(corruption @ StorageError::Corrupt(_)) => {
                record(&raft, Some(&corruption));
            }
            Err(StorageError::Closed) => return,
            Err(error) => tracing::warn!(%error, "cannot verify this voter's state"),
        }
        cursor = ScrubCursor::START;
        pass_started_at = None;
        delay = (PAUSE_FACTOR * started_at.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX);
    }
}

/// See [`Raft::verify_rows`].
pub(super) async fn verify_rows(raft: &Raft) -> Result<(), StorageError> {
    let mut cursor = ScrubCursor::FIRST_ROW;
    loop {
        match step(raft, cursor).await {
            Ok(Some(next)) => cursor = next,
            Err(corruption @ StorageError::Corrupt(_)) => {
                record(raft, Some(&corruption));
                return Err(corruption);
            }
            Ok(None) | Err(_) => return Ok(()),
        }
    }
}

/// Each step also reads all checksums, a thousandth of the file, so steps grow with the file.
fn step_bytes(raft: &Raft) -> usize {
    BYTES_PER_SECOND.max((raft.state.file_bytes() / 256) as usize)
}

async fn step(raft: &Raft, cursor: ScrubCursor) -> Result<Option<ScrubCursor>, StorageError> {
    let (state, bytes_max) = (raft.state.clone(), step_bytes(raft));
    let scrub = move || state.scrub(&cursor, bytes_max);
    let result = raft.blocking.run_on_writer(scrub).await;
    result.unwrap_or(Err(StorageError::Closed))
}

fn record(raft: &Raft, corruption: Option<&StorageError>) {
    let is_corrupt = corruption.is_some();
    let at = Instant::now();
    let previous = lock(&raft.last_verification).replace(Verification { at, is_corrupt });
    let metrics = raft.log.metrics();
    metrics.state_verifications.increment();
    metrics.state_corrupt.set(is_corrupt.into());
    if let Some(error) = corruption.filter(|_| previous.is_none_or(|last| !last.is_corrupt)) {
        tracing::error!(%error, "the verification of this voter's state has failed");
    }
}
