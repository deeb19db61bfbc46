//! Why voters are not linked, and when the log says so. The log leaves out problems that end by
//! themselves within a few seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::engine::peer::contacts::Trouble;
use crate::engine::peer::refusal::Refusal;

/// After how long the log says why a voter is not linked.
const SAY_AFTER: Duration = Duration::from_secs(5);

/// So many reasons are said of one outage. A voter with two addresses has two in turn.
const REASONS_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct Outages {
    pub(crate) by_voter: watch::Sender<BTreeMap<String, Outage>>,
}

pub(crate) struct Outage {
    since: Instant,
    last: Trouble,
    /// The voter belonged to another network when it last answered.
    other_network: Option<Refusal>,
    said: Vec<Trouble>,
}

impl Outages {
    /// Notes why a voter is not linked.
    pub(crate) fn note(&self, name: &str, trouble: Trouble) {
        if self.is_to_be_said(name, &trouble) {
            tracing::warn!(voter = name, reason = %trouble, "no link to a voter");
        } else {
            tracing::debug!(voter = name, reason = %trouble, "no link");
        }
    }

    fn is_to_be_said(&self, name: &str, trouble: &Trouble) -> bool {
        let mut is_to_be_said = false;
        self.by_voter.send_modify(|outages| {
            let outage = outages.entry(name.into()).or_insert_with(|| Outage {
                since: Instant::now(),
                last: trouble.clone(),
                other_network: None,
                said: Vec::new(),
            });
            outage.last = trouble.clone();
            if let Trouble::Refused(other @ Refusal::OtherNetwork { .. }) = trouble {
                outage.other_network = Some(other.clone());
            }
            let is_due = trouble.lasting_refusal().is_some() || outage.since.elapsed() >= SAY_AFTER;
            let is_new = outage.said.len() < REASONS_MAX && !outage.said.contains(trouble);
            is_to_be_said = is_due && is_new;
            if is_to_be_said {
                outage.said.push(trouble.clone());
            }
        });
        is_to_be_said
    }

    /// The voter is linked: its outage is over.
    pub(crate) fn end(&self, name: &str) {
        let mut outage = None;
        let end = |outages: &mut BTreeMap<_, _>| outage = outages.remove(name);
        self.by_voter.send_modify(end);
        if outage.is_some_and(|outage| !outage.said.is_empty()) {
            tracing::warn!(voter = name, "the voter is linked again");
        }
    }

    pub(crate) fn reason(&self, name: &str) -> Option<Trouble> {
        let outages = self.by_voter.borrow();
        outages.get(name).map(|outage| outage.last.clone())
    }

    /// The voters that belong to another network. Until they are linked, that stays so: one that is
    /// silent now still has its data.
    pub(crate) fn of_other_networks(&self) -> Vec<String> {
        let outages = self.by_voter.borrow();
        let others = outages
            .iter()
            .filter(|(_, outage)| outage.other_network.is_some());
        others.map(|(name, _)| name.clone()).collect()
    }

    /// An observer that meets its network asks all voters anew.
    pub(crate) fn forget_other_networks(&self) {
        self.by_voter.send_modify(|outages| {
            let outages = outages.values_mut();
            outages.for_each(|outage| outage.other_network = None);
        });
    }

    /// Returns the refusal of a voter that belongs to another cluster, if there is one.
    pub(crate) fn foreign_cluster_refusal(&self) -> Option<Refusal> {
        let outages = self.by_voter.borrow();
        let mut others = outages.values().map(|outage| &outage.other_network);
        others.find_map(Clone::clone)
    }

    /// Waits until so many voters refuse this node, or are not those that it looks for, and only a
    /// person can end that. Returns why.
    pub(crate) async fn until_refused(&self, voters: usize) -> Option<Trouble> {
        fn refusals(outages: &BTreeMap<String, Outage>) -> impl Iterator<Item = &Trouble> {
            let last = outages.values().map(|outage| &outage.last);
            last.filter(|trouble| {
                trouble.lasting_refusal().is_some() || matches!(trouble, Trouble::OtherKey { .. })
            })
        }
        let mut changes = self.by_voter.subscribe();
        let is_refused = |outages: &_| refusals(outages).count() >= voters;
        let outages = changes.wait_for(is_refused).await.ok()?;
        refusals(&outages).next().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::peer::refusal::Refusal;

    fn silent(addr: &str) -> Trouble {
        Trouble::Silent { addr: addr.into() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reason_is_said_once_and_only_if_the_outage_lasts() {
        let outages = Outages::default();
        assert!(!outages.is_to_be_said("b", &silent("h:1")));
        tokio::time::sleep(SAY_AFTER).await;
        assert!(outages.is_to_be_said("b", &silent("h:1")));
        assert!(!outages.is_to_be_said("b", &silent("h:1")));
        assert!(outages.is_to_be_said("b", &silent("h:2")));
        assert!(!outages.is_to_be_said("b", &silent("h:1")));
        assert_eq!(outages.reason("b"), Some(silent("h:1")));
        outages.end("b");
        assert_eq!(outages.reason("b"), None);
        assert!(!outages.is_to_be_said("b", &silent("h:1")));
        // Only a person can end this.
        let refused = Trouble::Refused(Refusal::WrongSecret);
        assert!(outages.is_to_be_said("b", &refused));
        let busy = Trouble::Refused(Refusal::NotReady);
        assert!(!outages.is_to_be_said("c", &busy));
    }
}
