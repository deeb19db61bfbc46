//! The log and the state as openraft uses them, on disks that fail. And voters that run.

mod apply;
mod crash;
mod leader;
mod reads;
pub(crate) mod released;
mod single_voter;
mod startup;
mod suite;
pub(super) mod voters;

use std::sync::{Arc, Weak};

use super::log_store::LogStore;
use super::state_store::StateStore;
use super::types::{LogId, RaftEntry, Types, log_id};
use super::{AppliedChange, Blocking, Observer, Payload};
use crate::engine::storage::{
    Log, LogConfig, LogPosition, LogWriter, OpenError, SimDisk, StateConfig, StateReader,
    StorageFailed, VoterState,
};

struct Nobody;

impl Observer for Nobody {
    fn applied(&self, _: &[AppliedChange]) {}
    fn replaced(&self) {}
}

/// What a voter has on its disk, opened by a new process.
struct Disk {
    log: Log,
    state: VoterState,
}

impl Disk {
    fn open(disk: &SimDisk) -> Result<Self, OpenError> {
        // Small segments, so that a purge removes some of them.
        let config = LogConfig {
            segment_bytes_max: 5_000,
            recent_bytes_max: 300,
            ..LogConfig::default()
        };
        let log = Log::open(Arc::new(disk.clone()), config, LogWriter::Task)?;
        let disk: Arc<dyn crate::engine::storage::Disk> = Arc::new(disk.clone());
        let state = VoterState::open(&disk, StateConfig::default(), log.purged())?;
        Ok(Self { log, state })
    }

    fn stores(&self) -> (LogStore, StateStore) {
        let (state, _) = StateStore::new(
            self.state.clone(),
            Weak::<Nobody>::new(),
            Blocking::inline(),
        );
        let log = self.log.clone();
        let election = Arc::new(super::ElectionTimer::new(super::Timing::default(), 0));
        (LogStore { log, election }, state)
    }
}

fn at(term: u64, index: u64) -> LogId {
    log_id(LogPosition { term, index })
}

/// Brings the rows of one state to another voter, as the network does.
fn send_rows(from: &StateReader, to: &VoterState) -> Result<(), StorageFailed> {
    while let Some(page) = from.next_page(&to.wanted()?, 2_000)? {
        to.put_page(&page)?;
    }
    Ok(())
}
