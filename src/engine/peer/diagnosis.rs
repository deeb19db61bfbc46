//! Explains which voters this node cannot use, and why, from what its links and dials have shown.
//! It sends no request. Every message about a missing quorum is derived from this.

use super::bootstrap::wait_reason::{
    WaitReason, has_quorum_lost_data, is_bootstrapping, observer_wait_reason, quorum_loss_message,
    unjoined_advice,
};
use super::contacts::{Contact, LinkError};
use super::link::Peer;
use super::link::registry::Links;
use super::refusal::Refusal;
use super::reported_fault::NO_DATA;
use super::split_brain::{describe_network_mismatch, knows_members};
use crate::id::NodeId;

/// The voters as this node sees them at one moment.
pub struct Diagnosis {
    /// What this node is waiting for before it can take part, or an empty string.
    pub(crate) waiting_for: String,
    /// Ordered by name.
    pub(crate) voters: Vec<VoterDiagnosis>,
    /// The voters that are behind or slow, ready to be appended to a message. The node adds them.
    pub(crate) delays: String,
}

pub(crate) struct VoterDiagnosis {
    pub(crate) name: String,
    pub(crate) addr: String,
    pub(crate) node_id: Option<NodeId>,
    pub(crate) presence: Presence,
    pub(crate) error: Option<String>,
}

/// Whether a voter can count toward this node's quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The voter is linked and has joined the cluster, or it is this node.
    Linked,
    /// The voter is linked, but its data directory is empty.
    Unjoined,
    /// The voter's disk is an old copy or has diverged.
    Retired,
    /// The voter responds, but does not admit this node.
    Rejecting,
    Unreachable,
}

impl Diagnosis {
    /// Diagnoses each voter. `startup` is what keeps this voter, or all voters, from starting Raft.
    pub(crate) fn new(links: &Links, startup: &WaitReason) -> Self {
        // During a secret rotation, each voter is listed once per key.
        let mut contacts = links.voters();
        contacts.sort_by(|left, right| left.name.cmp(&right.name));
        contacts.dedup_by(|left, right| left.name == right.name);

        let voters = contacts.into_iter();
        Self {
            waiting_for: describe_wait(links, startup),
            voters: voters
                .map(|contact| diagnose_voter(links, contact))
                .collect(),
            delays: String::new(),
        }
    }

    /// Returns what this node is waiting for before it can take part, if anything.
    pub fn waiting_for(&self) -> Option<&str> {
        Some(self.waiting_for.as_str()).filter(|reason| !reason.is_empty())
    }

    /// Describes what this node is waiting for, or else the voters that it cannot use and why. The
    /// result is empty if nothing is missing.
    pub fn missing(&self) -> String {
        if !self.waiting_for.is_empty() {
            return self.waiting_for.clone();
        }

        let missing = self.absent_voters().map(|voter| {
            let error = voter.error.as_deref().unwrap_or("not connected");
            format!("{}: {error}", voter.name)
        });
        missing.collect::<Vec<_>>().join("; ")
    }

    /// Explains why no leader has responded to this node.
    pub fn reason(&self) -> String {
        let missing = self.missing();
        if missing.is_empty() {
            self.with_delays("all voters are connected, but no leader has responded yet")
        } else {
            missing
        }
    }

    /// Returns whether a quorum of the voters is linked.
    pub fn is_quorum_linked(&self) -> bool {
        self.is_quorum(|presence| presence == Presence::Linked)
    }

    /// Says in one line why no leader has responded, without each voter's error.
    pub fn summary(&self) -> String {
        if !self.waiting_for.is_empty() {
            return self.waiting_for.clone();
        }
        if self.is_quorum_linked() {
            return self.with_delays("a quorum is connected, but no leader responds in time");
        }

        let is_unreachable = |voter: &VoterDiagnosis| voter.presence == Presence::Unreachable;
        if self.absent_voters().all(is_unreachable) {
            return "no quorum (a majority of the voters) responds".into();
        }

        let absent = self.absent_voters().map(|voter| {
            let fault = match voter.presence {
                Presence::Unjoined => "has no data",
                Presence::Retired => "is refused because of its disk",
                Presence::Rejecting => "rejects this node",
                Presence::Linked | Presence::Unreachable => "does not answer",
            };
            format!("{} {fault}", voter.name)
        });
        let absent = absent.collect::<Vec<_>>().join(", ");

        if self.is_quorum(|presence| matches!(presence, Presence::Linked | Presence::Rejecting)) {
            format!("too few voters admit this node: {absent}")
        } else if self.is_quorum(|presence| presence != Presence::Unreachable) {
            format!("too few voters can vote: {absent}")
        } else {
            format!("no quorum (a majority of the voters) responds: {absent}")
        }
    }

    /// Appends to `symptom` the voters that are behind, or whose links or disks are slow.
    pub(crate) fn with_delays(&self, symptom: &str) -> String {
        format!("{symptom}{}", self.delays)
    }

    fn absent_voters(&self) -> impl Iterator<Item = &VoterDiagnosis> {
        let voters = self.voters.iter();
        voters.filter(|voter| voter.presence != Presence::Linked)
    }

    /// Returns whether the voters whose presence `counts` form a quorum.
    fn is_quorum(&self, counts: impl Fn(Presence) -> bool) -> bool {
        let voters = self.voters.iter().filter(|voter| counts(voter.presence));
        voters.count() > self.voters.len() / 2
    }
}

/// Describes what this node is waiting for before it can take part, or returns an empty string.
pub(crate) fn describe_wait(links: &Links, startup: &WaitReason) -> String {
    if let Some(reason) = links.local.describe_retirement() {
        return reason;
    }

    let reason = if links.local.is_voter() {
        startup.clone()
    } else {
        observer_wait_reason(links, startup)
    };
    match reason {
        WaitReason::Nothing if has_quorum_lost_data(links) => quorum_loss_message(),
        WaitReason::Nothing => String::new(),
        reason => reason.to_string(),
    }
}

fn diagnose_voter(links: &Links, contact: Contact) -> VoterDiagnosis {
    let identity = links.local.identity().borrow().clone();
    let is_local = contact.name == identity.name;
    let peer = links.peer_named(&contact.name);
    let link_error = links.link_error(&contact.name);

    let presence = match (&peer, &link_error) {
        _ if is_local => Presence::Linked,
        (Some(peer), _) if identity.network.is_some() && peer.network.is_none() => {
            Presence::Unjoined
        }
        (Some(_), _) => Presence::Linked,
        (None, Some(LinkError::Retired(_) | LinkError::Refused(Refusal::RolledBack { .. }))) => {
            Presence::Retired
        }
        (None, Some(LinkError::Refused(_) | LinkError::KeyMismatch { .. })) => Presence::Rejecting,
        (None, _) => Presence::Unreachable,
    };

    let error = match (&peer, presence) {
        (Some(peer), Presence::Unjoined) => Some(describe_unjoined(links, peer, &contact.name)),
        _ => link_error.map(|error| error.to_string()),
    };
    let local_id = is_local.then_some(identity.id);

    VoterDiagnosis {
        name: contact.name,
        addr: contact.addr,
        node_id: local_id.or(peer.map(|peer| peer.id)),
        presence,
        error,
    }
}

/// Explains a voter that is connected but not part of the cluster.
fn describe_unjoined(links: &Links, peer: &Peer, name: &str) -> String {
    if is_bootstrapping(links, peer) {
        "it is still joining the cluster".into()
    } else if has_quorum_lost_data(links) {
        NO_DATA.into()
    } else {
        format!("{NO_DATA}; {}", unjoined_advice(name))
    }
}

/// Returns why the voters reject this node, if none is linked and retrying will not change that.
pub(crate) fn permanent_refusal(links: &Links, startup: &WaitReason) -> Option<String> {
    if !links.linked_voters().is_empty() {
        return None;
    }

    let mut others = links.configured_names();
    let quorum = others.len() / 2 + 1;
    if links.local.is_voter() {
        let local_name = links.local.name();
        others.retain(|name| *name != local_name);
    }

    let was_accepted = knows_members(links);
    let is_dialed = |name: &str| !links.contacts.candidates(name).is_empty();
    let refusal = links
        .outages
        .refusal(quorum, &others, was_accepted, is_dialed)?;

    // A node with the secret gets each voter's own error, because the advice below is about
    // tickets. The reason for waiting at startup replaces those errors only if it is a split brain,
    // which explains them. A bootstrap that waits is merely their consequence.
    if links.access().secret().is_some() {
        return Some(match startup {
            WaitReason::SplitBrain(_) => startup.to_string(),
            _ => Diagnosis::new(links, &WaitReason::Nothing).reason(),
        });
    }

    Some(match refusal {
        LinkError::Refused(Refusal::NetworkMismatch { .. }) => describe_network_mismatch(links),
        LinkError::KeyMismatch { addr } => format!(
            "the voter at {addr} belongs to another cluster, or has a new secret: get a new \
             ticket, unless that address is out of date"
        ),
        LinkError::Refused(refusal) => refusal.to_string(),
        error => error.to_string(),
    })
}
