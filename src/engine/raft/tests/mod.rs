//! Tests of the storage adapters on faulty disks, and of running voters.

mod apply;
mod backlog;
mod crash;
mod history_check;
mod leader;
mod reads;
pub(crate) mod released;
mod single_voter;
mod startup;
mod suite;
mod vote_requests;
pub(super) mod voters;

use std::sync::{Arc, Weak};

use super::log_store::LogStore;
use super::state_store::StateStore;
use super::types::{LogId, RaftEntry, Types, log_id};
use super::{AppliedChange, ApplyListener, BlockingPool, Payload};
use crate::engine::storage::{
    Log, LogConfig, LogPosition, LogSummary, LogWriterMode, OpenError, SimDisk, StateConfig,
    StateReader, StorageError, VoterState,
};

struct NoopListener;

impl ApplyListener for NoopListener {
    fn on_applied(&self, _: &[AppliedChange]) {}
    fn on_snapshot_installed(&self) {}
}

/// A voter's log and state, as a newly started process opens them.
struct Disk {
    log: Log,
    state: VoterState,
}

impl Disk {
    fn open(disk: &SimDisk) -> Result<Self, OpenError> {
        // Small segments, so that a purge removes some of them.
        let config = LogConfig {
            segment_bytes_max: 5_000,
            cache_bytes_max: 300,
            ..LogConfig::default()
        };
        let disk: Arc<dyn crate::engine::storage::Disk> = Arc::new(disk.clone());
        // These tests also install snapshots beside a log without records.
        let check_state = |log| {
            let log = LogSummary {
                has_records: true,
                ..log
            };
            VoterState::check(&disk, log, false)
        };
        let log = Log::open_if(disk.clone(), config, LogWriterMode::Task, &check_state)?;
        let state = VoterState::open(&disk, StateConfig::default())?;
        Ok(Self { log, state })
    }

    fn stores(&self) -> (LogStore, StateStore) {
        let (state, _) = StateStore::new(
            self.state.clone(),
            Weak::<NoopListener>::new(),
            BlockingPool::inline(),
        );
        let log = self.log.clone();
        let election = Arc::new(super::ElectionTimer::new(super::Timing::default(), 0));
        (LogStore { log, election }, state)
    }
}

fn at(term: u64, index: u64) -> LogId {
    log_id(LogPosition { term, index })
}

/// Copies one voter's rows to another page by page, as a snapshot transfer does.
fn send_rows(from: &StateReader, to: &VoterState) -> Result<(), StorageError> {
    while let Some(page) = from.next_page(&to.next_page_request()?, 2_000)? {
        to.stage_page(&page)?;
    }
    Ok(())
}
