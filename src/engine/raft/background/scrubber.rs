//! Paces the verification of the state: slowly in the background, and at full speed before a
//! backup. Corruption is reported, but stops the voter only when a request reads the corrupt page.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::engine::raft::Raft;
use crate::engine::storage::{ScrubCursor, StorageError, VoterState};
use crate::sync::lock;

/// The delay before the first pass, which leaves the disk to startup and catch-up.
const START_DELAY: Duration = Duration::from_secs(10);

/// The rate at which a background pass reads.
const BYTES_PER_SECOND: usize = 4 * 1024 * 1024;

/// The pause after a step or a pass is this multiple of its duration. The minimum and the maximum
/// apply only to the pause after a pass.
///
/// Without the pause after a step, the slowest write in `peers --only tails --events none` took
/// 78 ms instead of 44 ms (see `storage::state::pacing`).
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// From this fill of the memtable on, the verification before a backup gives up the writer thread
/// after every step.
const TURN_FILL_PERCENT_MAX: u64 = 90;

/// The longest turn on the writer thread. A turn lasts as long as it has waited, so without a bound
/// two concurrent backups would keep lengthening each other's turns.
const TURN_MAX: Duration = Duration::from_secs(10);

/// A step reads at least the file's size divided by this. See [`step_bytes`].
const STEP_FILE_DIVISOR: u64 = 256;

/// The result of the latest pass that reached its end or found corruption.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Verification {
    pub(crate) at: Instant,
    pub(crate) is_corrupt: bool,
}

/// Verifies the state repeatedly until the voter is dropped.
pub(crate) async fn run_scrubber(raft: Weak<Raft>) {
    let mut cursor = ScrubCursor::START;
    let mut pass_started_at = None;
    let mut delay = START_DELAY;
    loop {
        sleep(delay).await;
        let Some(raft) = raft.upgrade() else { return };

        let started_at = *pass_started_at.get_or_insert_with(Instant::now);
        let step_started_at = Instant::now();
        let bytes_max = step_bytes(&raft);
        let step = raft.on_writer(move |state| state.scrub(&cursor, bytes_max));
        match step.await {
            Ok(Some(next)) => {
                cursor = next;
                let seconds = step_bytes(&raft) as f64 / BYTES_PER_SECOND as f64;
                let at_rate = Duration::from_secs_f64(seconds);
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

        // The pass has ended or failed, so start over after a long pause.
        cursor = ScrubCursor::START;
        pass_started_at = None;
        delay = (PAUSE_FACTOR * started_at.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX);
    }
}

/// Implements [`Raft::verify_rows`].
pub(crate) async fn verify_rows(raft: &Raft) -> Result<(), StorageError> {
    let mut cursor = ScrubCursor::FIRST_ROW;
    loop {
        let bytes_max = step_bytes(raft);
        let queued_at = Instant::now();
        let turn = move |state: &_| take_turn(state, cursor, bytes_max, queued_at.elapsed());

        match raft.on_writer(turn).await {
            Ok(Some(next)) => cursor = next,
            Err(corruption @ StorageError::Corrupt(_)) => {
                record(raft, Some(&corruption));
                return Err(corruption);
            }
            Ok(None) | Err(_) => return Ok(()),
        }
    }
}

/// Runs steps for as long as this turn has `waited` for the writer thread, and at least one.
///
/// Under load, the flushes of a large state follow each other, and with one step between two of
/// them a pass would take hundreds of flushes. The turn ends early if apply needs the next flush.
/// With one step per turn, the backup in `peers --only tails --events backup` took 66 s instead of
/// 45 s.
fn take_turn(
    state: &VoterState,
    mut cursor: ScrubCursor,
    bytes_max: usize,
    waited: Duration,
) -> Result<Option<ScrubCursor>, StorageError> {
    let ends_at = Instant::now() + waited.min(TURN_MAX);
    let may_continue =
        || Instant::now() < ends_at && state.pressure().percent() < TURN_FILL_PERCENT_MAX;

    loop {
        match state.scrub(&cursor, bytes_max)? {
            Some(next) if may_continue() => cursor = next,
            next => return Ok(next),
        }
    }
}

/// Returns how many bytes one step verifies. Each step also reads all checksums, which are a
/// thousandth of the file, so steps grow with the file.
fn step_bytes(raft: &Raft) -> usize {
    BYTES_PER_SECOND.max((raft.state.file_bytes() / STEP_FILE_DIVISOR) as usize)
}

/// Publishes the result of a pass.
fn record(raft: &Raft, corruption: Option<&StorageError>) {
    let is_corrupt = corruption.is_some();
    let at = Instant::now();
    let previous = lock(&raft.last_verification).replace(Verification { at, is_corrupt });

    let metrics = raft.log.metrics();
    metrics.state_verifications.increment();
    metrics.state_corrupt.set(is_corrupt.into());

    // Log corruption when it is first found, and not again after every pass.
    let was_corrupt = previous.is_some_and(|last| last.is_corrupt);
    if !was_corrupt && let Some(error) = corruption {
        tracing::error!(%error, "the verification of this voter's state has failed");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::raft::tests::voters::{set, voter, voters};
    use crate::engine::state_machine::RowsMut;
    use crate::engine::storage::{Disk, LogPosition, MemoryDisk, StateConfig};

    #[tokio::test(start_paused = true)]
    async fn turn_makes_up_for_its_wait_unless_the_memtable_is_nearly_full() {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
        let config = StateConfig {
            memtable_bytes_max: 100_000,
            ..StateConfig::default()
        };
        let state = VoterState::open(&disk, config).unwrap();
        let put = |index: u64, bytes| {
            let mut rows = state.write().unwrap();
            rows.put(vec![index as u8], vec![0; bytes]);
            rows.commit(LogPosition { term: 1, index }, None).unwrap();
        };
        (1..=5).for_each(|index| put(index, 1));
        state.persist().unwrap();
        let ends_pass = |waited_s| {
            let waited = Duration::from_secs(waited_s);
            let next = take_turn(&state, ScrubCursor::FIRST_ROW, 1, waited);
            next.unwrap().is_none()
        };
        assert!(!ends_pass(0));
        put(6, 80_000);
        assert!(ends_pass(30));
        put(7, 15_000);
        assert!(!ends_pass(30));
    }

    #[tokio::test(start_paused = true)]
    async fn background_pass_reads_at_a_limited_rate() {
        let started_at = Instant::now() + START_DELAY;
        let (machines, [name]) = voters().await;
        let raft = voter(&machines, name);
        for slot in 0..20 {
            let value = vec![slot; BYTES_PER_SECOND / 8];
            raft.write(set(slot, value)).await.unwrap();
        }
        raft.state.persist().unwrap();
        sleep(2 * START_DELAY).await;
        let took = raft.last_verification().unwrap().at - started_at;
        assert!((2..=3).contains(&took.as_secs()), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn corrupt_row_is_reported_in_the_background_and_before_a_backup() {
        for is_backup in [false, true] {
            let (machines, [name]) = voters().await;
            let raft = voter(&machines, name);
            raft.write(set(0, vec![7; 20_000])).await.unwrap();
            sleep(2 * START_DELAY).await;
            assert_eq!(raft.verify_rows().await, Ok(()));
            assert!(!raft.last_verification().unwrap().is_corrupt);

            let file = machines.disks[&name].open("state.pages").unwrap();
            let mut page = [0; 4096];
            for offset in (0..file.len().unwrap()).step_by(page.len()) {
                file.read_at(offset, &mut page).unwrap();
                if page == [7; 4096] {
                    file.write_at(offset, &[8]).unwrap();
                }
            }
            if is_backup {
                let result = raft.verify_rows().await;
                assert!(
                    matches!(result, Err(StorageError::Corrupt(_))),
                    "{result:?}"
                );
            } else {
                sleep(PAUSE_MIN).await;
            }
            assert!(raft.last_verification().unwrap().is_corrupt);
            assert_eq!(machines.node(name).status().metrics.state_corrupt, 1);
        }
    }
}
