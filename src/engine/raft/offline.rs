//! Offline log replay: reconstructs the state of a voter that is not running.

use std::io;
use std::sync::Weak;

use tokio::sync::watch;

use super::log_store::for_each_unapplied_batch;
use super::state_store::{AppliedChange, ApplyListener, apply};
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
    let at = state.applied().map_err(io::Error::other)?.at;
    let listener = Weak::<NoopListener>::new() as Weak<dyn ApplyListener>;
    let (applied, _applied_rx) = watch::channel(0);

    for_each_unapplied_batch(log, at, |entries| {
        let batch = entries.into_iter().map(|entry| {
            let entry = decode_entry(entry);
            let entry = entry.map_err(|error| io::Error::other(error.to_string()))?;
            Ok((entry, None))
        });

        if state.pressure().is_full() {
            state.flush().map_err(io::Error::other)?;
        }

        let batch = batch.collect::<io::Result<_>>()?;
        apply(state, &listener, &applied, batch, None)?;
        Ok(())
    })
}
