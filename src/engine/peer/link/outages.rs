//! Tracks why each voter is not linked, and rate-limits the warnings about it. Transient errors
//! that clear within a few seconds produce no warning.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::engine::peer::contacts::LinkError;
use crate::engine::peer::refusal::Refusal;
use crate::engine::peer::retirement::Retirement;

/// How long an outage must last before it is logged as a warning.
const WARN_DELAY: Duration = Duration::from_secs(5);

/// How long a host name may lead to the wrong node after voters have moved. DNS caches in
/// Kubernetes keep a record for 30 s.
const STALE_DNS_TIMEOUT: Duration = Duration::from_secs(60);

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
    /// When an address of the voter first presented the wrong key.
    key_mismatch_since: Option<Instant>,
    /// Set if the voter belonged to another cluster when it last responded.
    network_mismatch: Option<Refusal>,
    /// Why the voter has retired. It takes precedence over `last_error`, because the voter may have
    /// exited since, and a missing response would explain less.
    retirement: Option<Retirement>,
    /// The errors that have been logged as warnings during this outage.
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
                key_mismatch_since: None,
                network_mismatch: None,
                retirement: None,
                logged: Vec::new(),
            });

            // A ticket does not become valid again because the voter has become unreachable.
            let has_ticket_ended = matches!(
                outage.last_error,
                LinkError::Refused(Refusal::Revoked { .. } | Refusal::Expired)
            );
            if !has_ticket_ended || error.permanent_refusal().is_some() {
                outage.last_error = error.clone();
            }

            // These findings outlast later errors.
            if matches!(error, LinkError::KeyMismatch { .. }) {
                outage.key_mismatch_since.get_or_insert_with(Instant::now);
            }
            if let LinkError::Refused(mismatch @ Refusal::NetworkMismatch { .. }) = error {
                outage.network_mismatch = Some(mismatch.clone());
            }
            if let LinkError::Retired(cause) = error {
                outage.retirement = Some(*cause);
            }

            let is_due = error.is_permanent() || outage.since.elapsed() >= WARN_DELAY;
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
        self.by_voter.send_modify(|outages| {
            outage = outages.remove(name);
        });

        // Warn of the end only if there was a warning of the outage.
        if outage.is_some_and(|outage| !outage.logged.is_empty()) {
            tracing::warn!(voter = name, "reconnected to a voter");
        }
    }

    pub(crate) fn last_error(&self, name: &str) -> Option<LinkError> {
        let outages = self.by_voter.borrow();
        let outage = outages.get(name)?;
        match outage.retirement {
            Some(cause) => Some(LinkError::Retired(cause)),
            None => Some(outage.last_error.clone()),
        }
    }

    pub(crate) fn retirement(&self, name: &str) -> Option<Retirement> {
        self.by_voter.borrow().get(name)?.retirement
    }

    /// Returns the voters known to belong to another cluster. A voter stays in this set until it is
    /// linked, because an unresponsive one may still have its data.
    pub(crate) fn foreign_voters(&self) -> Vec<String> {
        let outages = self.by_voter.borrow();
        outages
            .iter()
            .filter(|(_, outage)| outage.network_mismatch.is_some())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Clears all recorded mismatches. An observer that adopts a cluster must check every voter
    /// again.
    pub(crate) fn clear_network_mismatches(&self) {
        self.by_voter.send_modify(|outages| {
            for outage in outages.values_mut() {
                outage.network_mismatch = None;
            }
        });
    }

    /// Returns the refusal of a voter that belongs to another cluster, if there is one.
    pub(crate) fn foreign_cluster_refusal(&self) -> Option<Refusal> {
        let outages = self.by_voter.borrow();
        outages
            .values()
            .find_map(|outage| outage.network_mismatch.clone())
    }

    /// Returns one of the voters' errors if it is certain that they do not admit this node. That
    /// takes permanent refusals by `quorum` voters, or a refusal or the wrong key from all of
    /// `voters`. A voter counts toward the quorum only if it `is_dialed`, because otherwise its
    /// last refusal may be out of date.
    ///
    /// A wrong key proves less than a refusal, because it is also what a stale address presents.
    /// A node that `was_accepted` before therefore gives DNS time to catch up. Each redial records
    /// its error, so a caller that checks after every change also sees that time pass.
    pub(crate) fn refusal(
        &self,
        quorum: usize,
        voters: &[String],
        was_accepted: bool,
        is_dialed: impl Fn(&str) -> bool,
    ) -> Option<LinkError> {
        let has_wrong_key = |outage: &Outage| {
            let LinkError::KeyMismatch { addr } = &outage.last_error else {
                return false;
            };

            let is_recent = |since: Instant| since.elapsed() < STALE_DNS_TIMEOUT;
            let is_host_name = addr.parse::<SocketAddr>().is_err();
            let may_be_stale_dns =
                was_accepted && is_host_name && outage.key_mismatch_since.is_some_and(is_recent);
            !may_be_stale_dns
        };
        let is_refusal = |outage: &&Outage| match outage.last_error.permanent_refusal() {
            // This is the other voter's fault. A voter whose own disk is refused retires instead.
            Some(Refusal::RolledBack { .. }) | None => false,
            Some(_) => true,
        };

        let outages = self.by_voter.borrow();
        let refusals: Vec<&Outage> = outages
            .iter()
            .filter(|(name, _)| is_dialed(name))
            .map(|(_, outage)| outage)
            .filter(is_refusal)
            .collect();
        let rejecting = |name| {
            let outage = outages.get(name);
            outage.filter(|outage| is_refusal(outage) || has_wrong_key(outage))
        };

        let proof = if refusals.len() >= quorum {
            refusals
        } else {
            // The result is `None` as soon as one of the voters does not reject this node.
            voters.iter().map(rejecting).collect::<Option<_>>()?
        };
        Some(proof.first()?.last_error.clone())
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
    async fn wrong_keys_are_final_only_if_no_stale_address_explains_them() {
        let voters = ["a", "b", "c"].map(String::from);
        let is_final = |outages: &Outages, was_accepted| {
            outages
                .refusal(2, &voters, was_accepted, |_| true)
                .is_some()
        };
        for (addr, is_host_name) in [("127.0.0.1:1", false), ("once-0:1", true)] {
            let outages = Outages::default();
            for name in &voters {
                assert!(!is_final(&outages, false), "{name} may still be right");
                outages.record(name, LinkError::KeyMismatch { addr: addr.into() });
            }
            assert!(is_final(&outages, false));
            assert_eq!(is_final(&outages, true), !is_host_name);
            tokio::time::advance(STALE_DNS_TIMEOUT).await;
            assert!(is_final(&outages, true));
        }
        let outages = Outages::default();
        for name in &voters[..2] {
            assert!(!is_final(&outages, true));
            outages.record(name, Refusal::Expired.into());
        }
        assert!(is_final(&outages, true));
    }

    #[tokio::test(start_paused = true)]
    async fn old_copies_and_former_members_do_not_refuse_this_node() {
        let voters = ["a", "b"].map(String::from);
        let outages = Outages::default();
        let refusal = || outages.refusal(1, &voters, true, |name| name != "former");

        for name in &voters {
            let (actual, expected) = (1, 2);
            outages.record(name, Refusal::RolledBack { actual, expected }.into());
        }
        outages.record("former", Refusal::Expired.into());
        assert_eq!(refusal(), None);

        outages.record("a", Refusal::Expired.into());
        assert_eq!(refusal(), Some(Refusal::Expired.into()));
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
