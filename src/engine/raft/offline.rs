//! Offline log replay: reconstructs the state of a voter that is not running.

use std::io;
use std::sync::Weak;

use super::BlockingPool;
use super::log_store::for_each_unapplied_batch;
use super::state_store::{AppliedChange, ApplyListener, StateStore};
use super::types::decode_entry;
use crate::engine::storage::{Log, VoterState};

struct NoopListener;

impl ApplyListener for NoopListener {
    fn on_applied(&self, _: &[AppliedChange]) {}

    fn on_snapshot_installed(&self) {}
}

/// Applies the entire log to the state, including entries that are not known to be committed,
/// because some of those may have been acknowledged. The result is not made durable.
pub(crate) fn replay_entire_log(log: &Log, state: &VoterState) -> io::Result<()> {
    let at = state.applied()?.at;
    let listener = Weak::<NoopListener>::new();
    let (store, _) = StateStore::new(state.clone(), listener, BlockingPool::inline());

    for_each_unapplied_batch(log, at, |entries| {
        let batch = entries
            .into_iter()
            .map(|entry| decode_entry(entry).map(|entry| (entry, None)));

        if state.pressure().is_full() {
            state.flush()?;
        }

        let batch = batch.collect::<Result<_, _>>();
        store.apply_now(batch.map_err(io::Error::other)?, None)?;
        Ok(())
    })
}
