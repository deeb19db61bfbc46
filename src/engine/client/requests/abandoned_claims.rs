//! The proposals of claims that have ended without a result, and that no caller can retry.
//!
//! Such a proposal may have won. If the caller claimed the same value again with a new proposal, it
//! would lose to itself, and the slot would have a winner that no caller knows of. The node
//! therefore keeps the proposal's nonce, and lets one later claim of the same slot with the same
//! bytes take it over.
//!
//! Invariant: a nonce is either in this table or belongs to exactly one running claim, so at most
//! one caller is told that it has won.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::engine::state_machine::{Proposal, WatchKey};
use crate::sync::lock;

/// As many claims as can wait for admission, because an outage ends them all without a result.
/// Beyond that, the oldest is forgotten. A full table takes about 20 MB.
const CLAIMS_MAX: usize = 100_000;

/// The random part of a proposal's ID, which alone decides whose record a slot has.
type Nonce = [u8; 16];

/// A hash of a slot and of the bytes that a claim proposes for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ClaimKey([u8; 16]);

impl ClaimKey {
    fn new(slot: &WatchKey, proposal: &Proposal) -> Self {
        let mut hash = [0; 16];
        let mut hasher = blake3::Hasher::new();
        hasher.update(proposal.id.value_hash());
        hasher.update(slot.group.as_bytes()).update(&slot.slot);
        hasher.finalize_xof().fill(&mut hash);
        Self(hash)
    }
}

#[derive(Default)]
pub(crate) struct AbandonedClaims(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// Each claim with its sequence number.
    claims: BTreeMap<(ClaimKey, Nonce), u64>,
    by_age: BTreeMap<u64, (ClaimKey, Nonce)>,
    next_sequence: u64,
}

impl AbandonedClaims {
    /// Keeps the nonce of a claim that has ended without a result.
    pub(crate) fn insert(&self, slot: &WatchKey, proposal: &Proposal) {
        let claim = (ClaimKey::new(slot, proposal), proposal.id.random);

        let mut table = lock(&self.0);
        let sequence = table.next_sequence;
        table.next_sequence += 1;
        table.claims.insert(claim, sequence);
        table.by_age.insert(sequence, claim);

        if table.by_age.len() > CLAIMS_MAX
            && let Some((_, oldest)) = table.by_age.pop_first()
        {
            table.claims.remove(&oldest);
        }
    }

    /// Takes the nonce of any abandoned claim that has proposed the same bytes for `slot`.
    pub(crate) fn take_any(&self, slot: &WatchKey, proposal: &Proposal) -> Option<Nonce> {
        let mut table = lock(&self.0);
        if table.claims.is_empty() {
            return None;
        }

        let key = ClaimKey::new(slot, proposal);
        let (&claim, _) = table.claims.range((key, [0; 16])..).next()?;
        (claim.0 == key && table.remove(claim)).then_some(claim.1)
    }

    /// Takes the abandoned claim with the nonce `winner`, if that has proposed the same bytes for
    /// `slot`. Returns whether it has.
    pub(crate) fn take(&self, slot: &WatchKey, proposal: &Proposal, winner: Nonce) -> bool {
        let mut table = lock(&self.0);
        !table.claims.is_empty() && table.remove((ClaimKey::new(slot, proposal), winner))
    }
}

impl Table {
    fn remove(&mut self, claim: (ClaimKey, Nonce)) -> bool {
        let sequence = self.claims.remove(&claim);
        sequence.is_some_and(|sequence| self.by_age.remove(&sequence).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{GroupId, NodeId, ProposalId};

    fn slot(number: usize) -> WatchKey {
        WatchKey::new(GroupId::from_bytes([1; 32]), number.to_be_bytes().into())
    }

    #[test]
    fn oldest_claim_is_forgotten_at_the_bound() {
        let proposal = Proposal {
            id: ProposalId::new([7; 16], NodeId::from_u64(1), [0; 16], &[]),
            value: [].into(),
            proposed_at_ms: 0,
        };
        let claims = AbandonedClaims::default();
        for number in 0..=CLAIMS_MAX {
            claims.insert(&slot(number), &proposal);
        }

        assert_eq!(lock(&claims.0).claims.len(), CLAIMS_MAX);
        assert_eq!(claims.take_any(&slot(0), &proposal), None);
        assert_eq!(claims.take_any(&slot(1), &proposal), Some([7; 16]));
        assert_eq!(claims.take_any(&slot(1), &proposal), None);
    }
}
