//! The state that keeps a node from serving or using a cluster during a possible split brain.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::outages::Outages;
use crate::engine::peer::refusal::Refusal;

/// What this node has learned about split brain.
#[derive(Default)]
pub(crate) struct SplitBrainGuard {
    /// Set while this voter is the only member of its cluster and has not ruled out a split brain.
    pub(crate) is_closed_to_observers: AtomicBool,
    /// Initialized once an observer has ruled out a split brain.
    pub(crate) network_confirmed: OnceCell<()>,
    /// When the observer began waiting for the other configured voters.
    pub(crate) discovery_started_at: OnceLock<Instant>,
}

impl SplitBrainGuard {
    /// Returns the refusal for observers if this voter currently accepts none.
    pub(crate) fn refuses_observers(&self, outages: &Outages) -> Option<Refusal> {
        if !self.is_closed_to_observers.load(Ordering::SeqCst) {
            return None;
        }
        outages
            .foreign_cluster_refusal()
            .or(Some(Refusal::NotReady))
    }
}
