//! The state of a voter that does not run.

use std::io;
use std::sync::Weak;

use tokio::sync::watch;

use super::config::APPLY_BYTES;
use super::state_store::{AppliedChange, Observer, apply};
use super::types::decode_entry;
use crate::engine::storage::{Log, VoterState};

/// Nobody follows what happens.
struct Nobody;

impl Observer for Nobody {
    fn applied(&self, _: &[AppliedChange]) {}

    fn replaced(&self) {}
}

/// Applies the whole log to the state, also entries of which nobody knows whether they are
/// committed: acknowledged ones may be among them. None of it becomes durable.
pub(crate) fn apply_whole_log(log: &Log, state: &VoterState) -> io::Result<()> {
    let at = state.applied().map_err(io::Error::other)?.at;
    if log.last() <= at {
        return Ok(());
    }
    let nobody = Weak::<Nobody>::new() as Weak<dyn Observer>;
    let (applied, _seen) = watch::channel(0);
    let mut next = at.map_or(0, |at| at.index + 1);
    loop {
        let entries = log.read(next, u64::MAX, APPLY_BYTES);
        let entries = entries.map_err(io::Error::other)?;
        let Some(last) = entries.last() else {
            return Ok(());
        };
        next = last.at.index + 1;
        let batch = entries.into_iter().map(|entry| {
            let entry = decode_entry(entry);
            let entry = entry.map_err(|error| io::Error::other(error.to_string()))?;
            Ok((entry, None))
        });
        if state.is_full() {
            state.flush().map_err(io::Error::other)?;
        }
        let batch = batch.collect::<io::Result<_>>()?;
        apply(state, &nobody, &applied, batch, None)?;
    }
}
