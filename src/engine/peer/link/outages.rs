//! Tracks why each voter is not linked, and rate-limits the warnings about it. Transient errors
//! that clear within a few seconds produce no warning.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::engine::peer::contacts::LinkError;
use crate::engine::peer::refusal::Refusal;

/// How long an outage must last before it is logged as a warning.
const WARN_DELAY: Duration = Duration::from_secs(5);

/// The most distinct errors logged per outage. A voter with two addresses alternates between two.
const REASONS_MAX: usize = 8;

/// The current outage of each voter that is not linked, by name.
#[derive(Default)]
pub(crate) struct Outages {
    pub(crate) by_voter: watch::Sender<BTreeMap<String, Outage>>,
}

pub(crate) struct Outage {
    since: Instant,
    last_error: LinkError,
    /// Set if the voter belonged to another cluster when it last responded.
    network_mismatch: Option<Refusal>,
    logged: Vec<LinkError>,
}

impl Outages {
    /// Records why a voter is not linked, and logs it.
    pub(crate) fn record(&self, name: &str, error: LinkError) {
        if self.record_and_should_warn(name, &error) {
            tracing::warn!(voter = name, reason = %error, "cannot connect to a voter");
        } else {
            tracing::debug!(voter = name, reason = %error, "not connected");
        }
    }

    /// Records the error. Returns whether it deserves a warning: it is new, and either permanent or
    /// part of a long outage.
    fn record_and_should_warn(&self, name: &str, error: &LinkError) -> bool {
        let mut should_warn = false;
        self.by_voter.send_modify(|outages| {
            let outage = outages.entry(name.into()).or_insert_with(|| Outage {
                since: Instant::now(),
                last_error: error.clone(),
                network_mismatch: None,
                logged: Vec::new(),
            });
            outage.last_error = error.clone();
            if let LinkError::Refused(mismatch @ Refusal::NetworkMismatch { .. }) = error {
                outage.network_mismatch = Some(mismatch.clone());
            }
            let is_due =
                error.permanent_refusal().is_some() || outage.since.elapsed() >= WARN_DELAY;
            let is_new = outage.logged.len() < REASONS_MAX && !outage.logged.contains(error);
            should_warn = is_due && is_new;
            if should_warn {
                outage.logged.push(error.clone());
            }
        });
        should_warn
    }

    /// Ends the outage of a voter that is linked again.
    pub(crate) fn clear(&self, name: &str) {
        let mut outage = None;
        let remove = |outages: &mut BTreeMap<_, _>| outage = outages.remove(name);
        self.by_voter.send_modify(remove);
        if outage.is_some_and(|outage| !outage.logged.is_empty()) {
            tracing::warn!(voter = name, "reconnected to a voter");
        }
    }

    pub(crate) fn last_error(&self, name: &str) -> Option<LinkError> {
        let outages = self.by_voter.borrow();
        outages.get(name).map(|outage| outage.last_error.clone())
    }

    /// Returns the voters known to belong to another cluster. A voter stays in this set until it is
    /// linked, because an unresponsive one may still have its data.
    pub(crate) fn foreign_voters(&self) -> Vec<String> {
        let outages = self.by_voter.borrow();
        let foreign = outages
            .iter()
            .filter(|(_, outage)| outage.network_mismatch.is_some());
        foreign.map(|(name, _)| name.clone()).collect()
    }

    /// Clears all recorded mismatches. An observer that adopts a cluster must check every voter
    /// again.
    pub(crate) fn clear_network_mismatches(&self) {
        self.by_voter.send_modify(|outages| {
            let outages = outages.values_mut();
            outages.for_each(|outage| outage.network_mismatch = None);
        });
    }

    /// Returns the refusal of a voter that belongs to another cluster, if there is one.
    pub(crate) fn foreign_cluster_refusal(&self) -> Option<Refusal> {
        let outages = self.by_voter.borrow();
        let mut mismatches = outages.values().map(|outage| &outage.network_mismatch);
        mismatches.find_map(Clone::clone)
    }

    /// Waits until `count` voters permanently refuse this node or present the wrong key. Returns
    /// one of their errors.
    pub(crate) async fn wait_for_refusals(&self, count: usize) -> Option<LinkError> {
        fn refusals(outages: &BTreeMap<String, Outage>) -> impl Iterator<Item = &LinkError> {
            let errors = outages.values().map(|outage| &outage.last_error);
            errors.filter(|error| {
                error.permanent_refusal().is_some()
                    || matches!(error, LinkError::KeyMismatch { .. })
            })
        }
        let mut changes = self.by_voter.subscribe();
        let is_refused = |outages: &_| refusals(outages).count() >= count;
        let outages = changes.wait_for(is_refused).await.ok()?;
        refusals(&outages).next().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::peer::refusal::Refusal;

    fn unresponsive(addr: &str) -> LinkError {
        LinkError::Unresponsive { addr: addr.into() }
    }

    #[tokio::test(start_paused = true)]
    async fn error_is_logged_once_and_only_if_outage_lasts() {
        let outages = Outages::default();
        assert!(!outages.record_and_should_warn("b", &unresponsive("h:1")));
        tokio::time::sleep(WARN_DELAY).await;
        assert!(outages.record_and_should_warn("b", &unresponsive("h:1")));
        assert!(!outages.record_and_should_warn("b", &unresponsive("h:1")));
        assert!(outages.record_and_should_warn("b", &unresponsive("h:2")));
        assert!(!outages.record_and_should_warn("b", &unresponsive("h:1")));
        assert_eq!(outages.last_error("b"), Some(unresponsive("h:1")));
        outages.clear("b");
        assert_eq!(outages.last_error("b"), None);
        assert!(!outages.record_and_should_warn("b", &unresponsive("h:1")));
        // A permanent refusal is logged immediately.
        let refused = LinkError::Refused(Refusal::WrongSecret);
        assert!(outages.record_and_should_warn("b", &refused));
        let busy = LinkError::Refused(Refusal::NotReady);
        assert!(!outages.record_and_should_warn("c", &busy));
    }
}
