//! The state that keeps a node from serving or using a cluster during a possible split brain.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::OnceCell;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::outages::Outages;
use crate::engine::peer::refusal::Refusal;

/// What this node has established about being in the only cluster of its voter list.
#[derive(Default)]
pub(crate) struct SplitBrainGuard {
    /// Cancelled when another voter has said that the disk of this one was put back from a copy.
    pub(crate) has_old_disk: CancellationToken,
    /// A voter does not know yet whether it may lead. See `one_network.rs`.
    pub(crate) is_closed_to_observers: AtomicBool,
    /// An observer knows of no network but the one that it has met.
    pub(crate) is_one_network: OnceCell<()>,
    /// Since when it waits for the other voters of its list, to know that.
    pub(crate) awaits_others_since: OnceLock<Instant>,
}

impl SplitBrainGuard {
    /// Why this voter takes no observers now.
    pub(crate) fn refuses_observers(&self, outages: &Outages) -> Option<Refusal> {
        if !self.is_closed_to_observers.load(Ordering::SeqCst) {
            return None;
        }
        outages
            .foreign_cluster_refusal()
            .or(Some(Refusal::NotReady))
    }
}
