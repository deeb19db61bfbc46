//! Who a voter is. Its name is given at each start; its id belongs to its data directory, so that
//! a disk that was lost is never taken for the one that voted.

use super::voter_list::VOTERS_MAX;
use crate::codec::{Decode, Encode, versioned};
use crate::engine::transport::PeerKey;
use crate::id::{NetworkId, NodeId};

const IDENTITY_VERSION: u8 = 1;

/// Accepted proposals that are remembered. More than one is left only where two disks claimed one
/// name at the same time.
const PROPOSALS_MAX: usize = 4;

/// A voter as the membership names it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// `host:port`, as the voter itself says where others reach it.
    pub(crate) addr: String,
    pub(crate) key: PeerKey,
}

/// A network that the first voter by name wants to begin with these disks.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NetworkProposal {
    pub(crate) network: NetworkId,
    /// In order of name; the first one proposes.
    pub(crate) members: Vec<Member>,
}

impl NetworkProposal {
    pub(super) fn names(&self, id: NodeId) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    pub(super) fn is_sound(&self) -> bool {
        (1..=VOTERS_MAX).contains(&self.members.len())
    }
}

/// Why a voter does not accept a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub(crate) enum Disagreement {
    /// Something has changed, or the proposal makes no sense. The proposer may ask again.
    #[error("has not agreed yet")]
    NotNow,
    #[error(
        "has agreed to begin a network with other disks, and this network may exist; if those \
         disks are gone, empty its data directory"
    )]
    Bound,
}

/// What a voter keeps in its data directory about itself. An observer has one in memory.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Identity {
    pub(crate) network_name: String,
    /// Empty: an observer.
    pub(crate) name: String,
    pub(crate) id: NodeId,
    /// The network that this voter takes part in. Once known, it never changes.
    pub(crate) network: Option<NetworkId>,
    /// What this voter accepted at a first start. The last one counts.
    pub(crate) proposals: Vec<NetworkProposal>,
    /// The network has removed this voter id for good.
    pub(crate) is_removed: bool,
}

versioned!(IDENTITY_VERSION: Identity);

impl Identity {
    /// The identity of a new data directory.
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

    /// The proposal that counts.
    pub(super) fn proposal(&self) -> Option<&NetworkProposal> {
        self.proposals.last()
    }

    fn holds(&self) -> Option<NetworkId> {
        self.proposal().map(|proposal| proposal.network)
    }

    /// Accepts a proposal if the one that counts is still `over`, which the proposer saw before it
    /// proposed: so all voters accept proposals in one order.
    ///
    /// What was accepted before may have begun, unknown to this voter. So a majority of its disks
    /// must be asked this time, too: they can accept only if they have not begun it, and never
    /// will.
    pub(super) fn accept(
        &mut self,
        proposal: NetworkProposal,
        over: Option<NetworkId>,
    ) -> Result<(), Disagreement> {
        if self.network.is_some() || !proposal.is_sound() || !proposal.names(self.id) {
            return Err(Disagreement::NotNow);
        }
        if self.holds() == Some(proposal.network) {
            return Ok(());
        }
        if self.holds() != over {
            return Err(Disagreement::NotNow);
        }
        // A new proposal replaces the older proposals of the same proposer.
        let proposer = proposal.members[0].id;
        let others = self
            .proposals
            .iter()
            .filter(|old| old.members[0].id != proposer);
        let kept: Vec<_> = others.cloned().collect();
        let includes = |old: &NetworkProposal| {
            let asked = old
                .members
                .iter()
                .filter(|member| proposal.names(member.id));
            asked.count() > old.members.len() / 2
        };
        if kept.len() == PROPOSALS_MAX || !kept.iter().all(includes) {
            return Err(Disagreement::Bound);
        }
        self.proposals = kept;
        self.proposals.push(proposal);
        Ok(())
    }

    /// All have accepted this proposal. False if this voter has accepted another one since.
    pub(super) fn begin(&mut self, network: NetworkId) -> bool {
        if self.network.is_none() && self.holds() == Some(network) {
            self.join(network);
        }
        self.network == Some(network)
    }

    /// A peer takes part in this network. That may show that the network has begun which this
    /// voter agreed to, or that another one never will: without that peer, not all have accepted
    /// it.
    pub(super) fn hear(&mut self, peer: NodeId, network: NetworkId) {
        if self.network.is_some() {
            return;
        }
        while let Some(proposal) = self.proposal() {
            if proposal.network == network {
                return self.join(network);
            }
            if !proposal.names(peer) {
                return;
            }
            self.proposals.pop();
        }
    }

    /// Takes part in a network from now on. Of the proposals that one is kept which began it.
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

    /// By disks with these ids; the first proposes.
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

    /// A fixture kept for ever: data directories outlive builds.
    #[test]
    fn the_bytes_of_an_identity_never_change() {
        let mut identity = identity(7);
        assert_eq!(identity.accept(proposal(1, [5, 6, 7]), None), Ok(()));
        identity.is_removed = true;
        let bytes = identity.encode();
        let hash = blake3::hash(&bytes).to_hex();
        assert_eq!(&hash[..32], "2c0890be788c614bff27e4c1136fbf3a");
        assert_eq!(Identity::decode(&bytes), Ok(identity));
        assert!(Identity::decode(&bytes[1..]).is_err());
    }

    const NOT_NOW: Result<(), Disagreement> = Err(Disagreement::NotNow);
    const BOUND: Result<(), Disagreement> = Err(Disagreement::Bound);

    #[test]
    fn a_proposal_is_accepted_only_over_the_one_that_the_proposer_saw() {
        let mut voter = identity(7);
        assert_eq!(
            voter.accept(proposal(1, [1, 7, 8]), Some(network(9))),
            NOT_NOW
        );
        assert_eq!(voter.accept(proposal(1, [1, 7, 8]), None), Ok(()));
        // Again: its answer was lost.
        assert_eq!(voter.accept(proposal(1, [1, 7, 8]), None), Ok(()));
        assert_eq!(voter.accept(proposal(2, [2, 7, 8]), None), NOT_NOW);
        assert_eq!(
            voter.accept(proposal(2, [2, 7, 8]), Some(network(1))),
            Ok(())
        );
        assert!(!voter.begin(network(1)));
        assert!(voter.begin(network(2)));
        assert_eq!(
            voter.accept(proposal(3, [3, 7, 8]), Some(network(2))),
            NOT_NOW
        );
        assert_eq!(voter.proposals, [proposal(2, [2, 7, 8])]);
    }

    #[test]
    fn a_proposal_for_other_disks_is_refused() {
        let mut voter = identity(7);
        assert_eq!(voter.accept(proposal(1, [1, 2, 3]), None), NOT_NOW);
        let nobody = NetworkProposal {
            network: network(1),
            members: Vec::new(),
        };
        assert_eq!(voter.accept(nobody, None), NOT_NOW);
    }

    /// The disks 1 and 8 may have begun: a majority of the first proposal.
    #[test]
    fn a_voter_is_bound_while_it_cannot_know_that_others_did_not_begin() {
        let mut voter = identity(7);
        assert_eq!(voter.accept(proposal(1, [1, 7, 8]), None), Ok(()));
        assert_eq!(
            voter.accept(proposal(2, [2, 7, 9]), Some(network(1))),
            BOUND
        );
        assert_eq!(
            voter.accept(proposal(2, [2, 7, 8]), Some(network(1))),
            Ok(())
        );
        // Not even over the second one.
        assert_eq!(
            voter.accept(proposal(3, [2, 7, 9]), Some(network(2))),
            BOUND
        );
        // The disk 1 itself says that it did not.
        assert_eq!(
            voter.accept(proposal(4, [1, 7, 8]), Some(network(2))),
            Ok(())
        );
    }

    #[test]
    fn a_void_proposal_gives_way_to_the_one_before() {
        let mut voter = identity(7);
        assert_eq!(voter.accept(proposal(1, [1, 7, 8]), None), Ok(()));
        assert_eq!(
            voter.accept(proposal(2, [2, 7, 8]), Some(network(1))),
            Ok(())
        );
        // The disk 1 is none of the second proposal: it says nothing about that.
        voter.hear(NodeId::from_u64(1), network(1));
        assert_eq!((voter.network, voter.proposals.len()), (None, 2));
        voter.hear(NodeId::from_u64(8), network(1));
        assert_eq!(voter.network, Some(network(1)));
        assert_eq!(voter.proposals, [proposal(1, [1, 7, 8])]);
    }

    #[test]
    fn few_proposals_are_kept_and_one_of_each_proposer() {
        let mut voter = identity(7);
        let mut over = None;
        for n in 1..=9 {
            assert_eq!(voter.accept(proposal(n, [1, 7, 8]), over), Ok(()));
            over = Some(network(n));
        }
        assert_eq!(voter.proposals.len(), 1);
        for n in 10..10 + PROPOSALS_MAX as u8 - 1 {
            assert_eq!(voter.accept(proposal(n, [n.into(), 7, 8]), over), Ok(()));
            over = Some(network(n));
        }
        assert_eq!(voter.accept(proposal(99, [99, 7, 8]), over), BOUND);
    }
}
