//! Asks the other nodes about their work, for a voter that is stopping. `node::stay` decides what
//! follows from the responses.
//!
//! A late response or a lost connection says nothing about a node's work, so its last report
//! stands for a while. Only a node that has closed its connection is known to be gone.
//!
//! An observer may not be connected to every voter, because it has just started or is backing off
//! after an outage. Each voter therefore also responds for its own observers: see `control`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use tokio::time::Instant;

use super::Work;
use super::control::{REACTION_TIMEOUT, request_standing, request_work};
use super::link::registry::Links;
use super::link::{Link, Peer, code};
use crate::id::NodeId;

/// Whose work a poll asks for, from the widest to the narrowest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Audience {
    /// Every connected node.
    #[default]
    All,
    /// The nodes that were `Finishing` when the audience was narrowed, and still are. No node joins
    /// them later, or short-lived observers could keep the voter in turns.
    Finishing,
    /// The voters among those, which then respond only for themselves.
    FinishingVoters,
}

/// The last report of each node.
#[derive(Default)]
pub(crate) struct WorkReports {
    reports: BTreeMap<NodeId, Report>,
    audience: Audience,
}

struct Report {
    work: Work,
    received_at: Instant,
    link: Arc<Link>,
}

impl WorkReports {
    /// Asks the audience and waits for all responses, but no longer than `REACTION_TIMEOUT`. The
    /// report of a node that does not respond stands until it is `age_max` old.
    pub(crate) async fn poll(&mut self, links: &Links, age_max: Duration) {
        let nodes: Vec<NodeId> = match self.audience {
            Audience::All => links.peers().iter().map(|peer| peer.id).collect(),
            Audience::Finishing | Audience::FinishingVoters => {
                self.reports.keys().copied().collect()
            }
        };

        let requests = nodes
            .into_iter()
            .map(|node| request(links, node, self.audience));
        for report in join_all(requests).await.into_iter().flatten() {
            self.reports.insert(report.link.peer.id, report);
        }

        self.reports
            .retain(|_, report| report.received_at.elapsed() < age_max && !report.has_left());
    }

    /// Forgets the nodes that are not in `audience`, and no longer polls them.
    pub(crate) fn narrow(&mut self, audience: Audience) {
        self.audience = self.audience.max(audience);
        self.reports.retain(|_, report| report.is_in(self.audience));
    }

    /// Returns whether a report of this node stands.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.reports.contains_key(&node)
    }

    /// Returns a node that has at least the work `min`. It prefers an observer, whose work the
    /// voters report too.
    pub(crate) fn busy_node(&self, min: Work) -> Option<&Peer> {
        let busy = self
            .reports
            .values()
            .filter(|report| report.work.rank() >= min.rank());
        let peers = busy.map(|report| &*report.link.peer);
        peers.min_by_key(|peer| peer.is_voter())
    }
}

impl Report {
    fn is_in(&self, audience: Audience) -> bool {
        match audience {
            Audience::All => true,
            Audience::Finishing => self.work == Work::Finishing,
            Audience::FinishingVoters => self.work == Work::Finishing && self.link.peer.is_voter(),
        }
    }

    /// Returns whether the node has closed its connection because it has stopped.
    fn has_left(&self) -> bool {
        let closed = self.link.connection.closed().now_or_never();
        closed.is_some_and(|closed| closed.by_peer && closed.code == Some(code::SHUTDOWN))
    }
}

/// Returns `None` if the node does not respond.
async fn request(links: &Links, node: NodeId, audience: Audience) -> Option<Report> {
    let link = links.link(node)?;
    let work = match audience {
        Audience::All | Audience::Finishing => request_work(&link, REACTION_TIMEOUT).await?,
        // The voter's readiness does not matter here, and so neither does the commit index.
        Audience::FinishingVoters => request_standing(links, node, 0).await?.own_work,
    };

    Some(Report {
        work,
        received_at: Instant::now(),
        link,
    })
}
