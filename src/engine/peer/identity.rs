//! A voter's durable identity, and the acceptor rules for bootstrap proposals.
//!
//! The name is configuration, but the ID is generated with the data directory. A voter that loses
//! its disk therefore gets a new ID and is never mistaken for the one that voted.

use super::voter_list::VOTERS_MAX;
use crate::codec::{Decode, Encode, versioned};
use crate::engine::transport::PeerKey;
use crate::id::{NetworkId, NodeId};

const IDENTITY_VERSION: u8 = 1;

/// The most accepted proposals that a voter keeps. It keeps more than one only if two disks claimed
/// the same name concurrently.
const PROPOSALS_MAX: usize = 4;

/// A voter as recorded in the membership.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// The `host:port` that the voter advertises.
    pub(crate) addr: String,
    pub(crate) key: PeerKey,
}

/// A proposal to found a cluster with exactly these disks.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NetworkProposal {
    pub(crate) network: NetworkId,
    /// Sorted by name. The first member is the proposer.
    pub(crate) members: Vec<Member>,
}

impl NetworkProposal {
    pub(super) fn includes(&self, id: NodeId) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    pub(super) fn is_valid(&self) -> bool {
        (1..=VOTERS_MAX).contains(&self.members.len())
    }
}

/// Why a voter rejects a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub(crate) enum ProposalRejection {
    /// The voter's state has changed, or the request is invalid. The proposer may retry.
    #[error("has not accepted the proposal yet")]
    Retry,
    /// The voter accepted an earlier proposal that may have succeeded.
    #[error(
        "already agreed to bootstrap a cluster with other disks, and that cluster may exist; if \
         those disks are gone, move its data directory aside and restart it"
    )]
    AlreadyPromised,
}

/// A node's identity. A voter persists it in its data directory; an observer keeps it in memory.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Identity {
    pub(crate) network_name: String,
    /// Empty for an observer.
    pub(crate) name: String,
    pub(crate) id: NodeId,

    /// The cluster that this voter has joined. Once set, it never changes.
    pub(crate) network: Option<NetworkId>,
    /// The bootstrap proposals that this voter accepted. The last one is current.
    pub(crate) proposals: Vec<NetworkProposal>,
    /// Whether the cluster has permanently removed this voter ID.
    pub(crate) is_removed: bool,
}

versioned!(IDENTITY_VERSION: Identity);

impl Identity {
    /// Creates the identity for a new data directory.
    pub(crate) fn new(network_name: &str, name: &str, random: [u8; 8]) -> Self {
        Self::with_id(network_name, name, NodeId::from_random(random))
    }

    pub(crate) fn with_id(network_name: &str, name: &str, id: NodeId) -> Self {
        Self {
            network_name: network_name.into(),
            name: name.into(),
            id,
            network: None,
            proposals: Vec::new(),
            is_removed: false,
        }
    }

    /// Returns whether nothing has been recorded since the identity was created.
    pub(crate) fn is_new(&self) -> bool {
        *self == Self::with_id(&self.network_name, &self.name, self.id)
    }

    /// Returns the current proposal.
    pub(super) fn proposal(&self) -> Option<&NetworkProposal> {
        self.proposals.last()
    }

    /// Returns whether the disk with this ID is part of the current proposal. A voter that has joined
    /// its cluster later knows no founders.
    pub(crate) fn is_founder(&self, id: NodeId) -> bool {
        self.proposal()
            .is_some_and(|proposal| proposal.includes(id))
    }

    pub(super) fn proposed_network(&self) -> Option<NetworkId> {
        self.proposal().map(|proposal| proposal.network)
    }

    /// Accepts `proposal` if the current one is still `previous`, which the proposer read
    /// beforehand. This compare-and-swap makes all voters accept proposals in the same order.
    ///
    /// An earlier proposal may have succeeded without this voter's knowledge, so the new one must
    /// include a quorum of the earlier one's members. Those members can accept the new proposal
    /// only if they have not joined the earlier cluster and never will.
    pub(super) fn accept(
        &mut self,
        proposal: NetworkProposal,
        previous: Option<NetworkId>,
    ) -> Result<(), ProposalRejection> {
        if self.network.is_some() || !proposal.is_valid() || !proposal.includes(self.id) {
            return Err(ProposalRejection::Retry);
        }

        // This is a retry of a request whose response was lost.
        if self.proposed_network() == Some(proposal.network) {
            return Ok(());
        }
        if self.proposed_network() != previous {
            return Err(ProposalRejection::Retry);
        }

        // A new proposal replaces the older proposals of the same proposer.
        let proposer = proposal.members[0].id;
        let kept: Vec<_> = self
            .proposals
            .iter()
            .filter(|old| old.members[0].id != proposer)
            .cloned()
            .collect();

        let includes_quorum_of = |old: &NetworkProposal| {
            let common_count = old
                .members
                .iter()
                .filter(|member| proposal.includes(member.id))
                .count();
            common_count > old.members.len() / 2
        };
        if kept.len() == PROPOSALS_MAX || !kept.iter().all(includes_quorum_of) {
            return Err(ProposalRejection::AlreadyPromised);
        }

        self.proposals = kept;
        self.proposals.push(proposal);
        Ok(())
    }

    /// Joins `network` after every member has accepted its proposal. Returns `false` if this voter
    /// has accepted another proposal since.
    pub(super) fn commit(&mut self, network: NetworkId) -> bool {
        if self.network.is_none() && self.proposed_network() == Some(network) {
            self.join(network);
        }
        self.network == Some(network)
    }

    /// Learns that `peer` has joined `network`. If this voter accepted that cluster's proposal, it
    /// joins too. A different proposal that includes `peer` can no longer be unanimous and is
    /// discarded.
    pub(super) fn observe_joined_peer(&mut self, peer: NodeId, network: NetworkId) {
        if self.network.is_some() {
            return;
        }

        while let Some(proposal) = self.proposal() {
            if proposal.network == network {
                self.join(network);
                return;
            }
            if !proposal.includes(peer) {
                return;
            }
            self.proposals.pop();
        }
    }

    /// Joins `network`, keeping only the proposal that founded it.
    pub(super) fn join(&mut self, network: NetworkId) {
        self.network = Some(network);
        self.proposals
            .retain(|proposal| proposal.network == network);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(n: u8) -> NetworkId {
        NetworkId([n; 16])
    }

    /// Returns a proposal for the disks with these IDs. The first is the proposer.
    fn proposal(n: u8, ids: [u64; 3]) -> NetworkProposal {
        let member = |id| Member {
            id: NodeId::from_u64(id),
            name: format!("v{id}"),
            addr: "h:1".into(),
            key: PeerKey([id as u8; 32]),
        };
        NetworkProposal {
            network: network(n),
            members: ids.map(member).into(),
        }
    }

    fn identity(id: u64) -> Identity {
        Identity::with_id("orders", "b", NodeId::from_u64(id))
    }

    /// Golden bytes: data directories outlive releases.
    #[test]
    fn identity_encoding_is_stable() {
        let mut identity = identity(7);
        assert_eq!(identity.accept(proposal(1, [5, 6, 7]), None), Ok(()));
        identity.is_removed = true;
        let bytes = identity.encode();
        let hash = blake3::hash(&bytes).to_hex();
        assert_eq!(&hash[..32], "2c0890be788c614bff27e4c1136fbf3a");
        assert_eq!(Identity::decode(&bytes), Ok(identity));
        assert!(Identity::decode(&bytes[1..]).is_err());
    }

    const RETRY: Result<(), ProposalRejection> = Err(ProposalRejection::Retry);
    const ALREADY_PROMISED: Result<(), ProposalRejection> = Err(ProposalRejection::AlreadyPromised);

    #[test]
    fn proposal_is_accepted_only_if_previous_matches() {
        let mut voter = identity(7);
        assert_eq!(
            voter.accept(proposal(1, [1, 7, 8]), Some(network(9))),
            RETRY
        );
        assert_eq!(voter.accept(proposal(1, [1, 7, 8]), None), Ok(()));
        // A retry after a lost response.
        assert_eq!(voter.accept(proposal(1, [1, 7, 8]), None), Ok(()));
        assert_eq!(voter.accept(proposal(2, [2, 7, 8]), None), RETRY);
        assert_eq!(
            voter.accept(proposal(2, [2, 7, 8]), Some(network(1))),
            Ok(())
        );
        assert!(!voter.commit(network(1)));
        assert!(voter.commit(network(2)));
        assert_eq!(
            voter.accept(proposal(3, [3, 7, 8]), Some(network(2))),
            RETRY
        );
        assert_eq!(voter.proposals, [proposal(2, [2, 7, 8])]);
    }

    #[test]
    fn proposal_for_other_disks_is_rejected() {
        let mut voter = identity(7);
        assert_eq!(voter.accept(proposal(1, [1, 2, 3]), None), RETRY);
        let empty = NetworkProposal {
            network: network(1),
            members: Vec::new(),
        };
        assert_eq!(voter.accept(empty, None), RETRY);
    }

    /// Disks 1 and 8, a quorum of the first proposal, may have formed a cluster.
    #[test]
    fn proposal_is_rejected_while_earlier_one_may_have_succeeded() {
        let mut voter = identity(7);
        assert_eq!(voter.accept(proposal(1, [1, 7, 8]), None), Ok(()));
        assert_eq!(
            voter.accept(proposal(2, [2, 7, 9]), Some(network(1))),
            ALREADY_PROMISED
        );
        assert_eq!(
            voter.accept(proposal(2, [2, 7, 8]), Some(network(1))),
            Ok(())
        );
        // The first proposal still binds the voter after it has accepted the second.
        assert_eq!(
            voter.accept(proposal(3, [2, 7, 9]), Some(network(2))),
            ALREADY_PROMISED
        );
        // By proposing again, disk 1 shows that its first proposal failed.
        assert_eq!(
            voter.accept(proposal(4, [1, 7, 8]), Some(network(2))),
            Ok(())
        );
    }

    #[test]
    fn failed_proposal_falls_back_to_earlier_one() {
        let mut voter = identity(7);
        assert_eq!(voter.accept(proposal(1, [1, 7, 8]), None), Ok(()));
        assert_eq!(
            voter.accept(proposal(2, [2, 7, 8]), Some(network(1))),
            Ok(())
        );
        // Disk 1 is not in the second proposal, so it cannot rule that proposal out.
        voter.observe_joined_peer(NodeId::from_u64(1), network(1));
        assert_eq!((voter.network, voter.proposals.len()), (None, 2));
        voter.observe_joined_peer(NodeId::from_u64(8), network(1));
        assert_eq!(voter.network, Some(network(1)));
        assert_eq!(voter.proposals, [proposal(1, [1, 7, 8])]);
    }

    #[test]
    fn kept_proposals_are_bounded_and_one_per_proposer() {
        let mut voter = identity(7);
        let mut previous = None;
        for n in 1..=9 {
            assert_eq!(voter.accept(proposal(n, [1, 7, 8]), previous), Ok(()));
            previous = Some(network(n));
        }
        assert_eq!(voter.proposals.len(), 1);
        for n in 10..10 + PROPOSALS_MAX as u8 - 1 {
            assert_eq!(
                voter.accept(proposal(n, [n.into(), 7, 8]), previous),
                Ok(())
            );
            previous = Some(network(n));
        }
        assert_eq!(
            voter.accept(proposal(99, [99, 7, 8]), previous),
            ALREADY_PROMISED
        );
    }
}
