//! The state that keeps a node from serving or using a cluster during a possible split brain.

use std::pin::pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, sleep_until};

use super::outages::Outages;
use crate::engine::peer::contacts::Contact;
use crate::engine::peer::refusal::Refusal;

/// How long an observer that has reached a single-voter cluster waits for the other configured
/// voters. It matches the handshake timeout.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// What an observer's links show about its voters.
pub(super) enum Evidence {
    /// Several voters prove a joint bootstrap, or every configured voter is linked.
    OneCluster,
    /// A single voter may be one of several that have bootstrapped separately.
    Incomplete,
    /// A configured voter belongs to another cluster.
    SeveralClusters,
}

/// What this node has learned about split brain.
#[derive(Default)]
pub(crate) struct SplitBrainGuard {
    /// Set while this voter is the only member of its cluster and has not ruled out a split brain.
    pub(crate) is_closed_to_observers: AtomicBool,
    /// Initialized once an observer has ruled out a split brain.
    network_confirmed: OnceCell<()>,
    /// When the observer began waiting for the other configured voters.
    discovery_started_at: OnceLock<Instant>,
}

impl SplitBrainGuard {
    pub(super) fn is_confirmed(&self) -> bool {
        self.network_confirmed.initialized()
    }

    /// Waits until the `evidence` shows one cluster, or has shown no second one within
    /// `DISCOVERY_TIMEOUT`. The evidence is checked again whenever the links or the members change.
    pub(super) async fn confirm(
        &self,
        mut links: watch::Receiver<u64>,
        mut members: watch::Receiver<Vec<Contact>>,
        evidence: impl Fn() -> Evidence,
    ) {
        // One caller at a time runs the discovery, and if it is canceled, the cell lets the next
        // one continue. The deadline counts from the first call, because otherwise callers with
        // short timeouts would keep restarting it and delay all callers queued behind them.
        let started_at = self.discovery_started_at.get_or_init(Instant::now);
        let mut deadline = pin!(sleep_until(*started_at + DISCOVERY_TIMEOUT));

        let discovery = async {
            loop {
                match evidence() {
                    Evidence::OneCluster => return,
                    Evidence::Incomplete if deadline.is_elapsed() => return,
                    Evidence::Incomplete | Evidence::SeveralClusters => {}
                }

                tokio::select! {
                    _ = links.changed() => {}
                    _ = members.changed() => {}
                    () = &mut deadline, if !deadline.is_elapsed() => {}
                }
            }
        };
        self.network_confirmed.get_or_init(|| discovery).await;
    }

    /// Returns the refusal for observers if this voter currently accepts none.
    pub(crate) fn refusal_for_observers(&self, outages: &Outages) -> Option<Refusal> {
        if !self.is_closed_to_observers.load(Ordering::SeqCst) {
            return None;
        }

        let refusal = outages.foreign_cluster_refusal();
        Some(refusal.unwrap_or(Refusal::NotReady))
    }
}
