//! Claims: proposals that report whether they won.
//!
//! A proposal's ID is its idempotency key. Invariant: every claim of one slot with one `Pending`
//! has the same nonce, which is the random part of that ID.

use std::fmt;
use std::sync::Arc;

use crate::engine::state_machine::{Proposal, Record, WatchKey};
use crate::id::{ProposalId, Version};

/// The result of a [`claim`](crate::Once::claim).
///
/// A lost claim is not an error, so the compiler warns if the result is ignored:
///
/// ```compile_fail
/// #![deny(unused_must_use)]
/// async fn elect(slot: &raft_once::Once<u32>) {
///     slot.claim(1).await.unwrap();
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the claim may have lost: check `is_won`, or use `write` if either result will do"]
pub enum Claim<T> {
    /// This claim decided the cell at this version. At most one claim of a cell wins, and a retry
    /// of that claim returns the same version.
    Won(Version),
    /// Another proposal decided the cell.
    #[non_exhaustive]
    Lost {
        /// The value of the cell.
        winner: T,
        /// The version at which the cell was decided.
        version: Version,
        /// The value that this claim proposed, returned to the caller.
        offered: T,
    },
}

impl<T> Claim<T> {
    /// Returns `true` if this claim decided the cell.
    pub fn is_won(&self) -> bool {
        matches!(self, Self::Won(_))
    }

    /// Returns the version at which the cell was decided, whether or not this claim won.
    pub fn version(&self) -> Version {
        match self {
            Self::Won(version) | Self::Lost { version, .. } => *version,
        }
    }
}

/// A value for [`claim_pending`](crate::Once::claim_pending), and the proposal ID that makes
/// retries idempotent.
///
/// Each claim of the same cell with one `Pending` retries **the same proposal**: if that has won,
/// the result is [`Claim::Won`] with the original version, however often it is repeated. In
/// contrast, claiming with the result of [`into_value`](Self::into_value) makes a new proposal,
/// which loses to the old one.
///
/// A `Pending` can be used on several cells and slots of maps, in any order. It makes a separate
/// proposal for each, so it can win more than one, and it recognizes each win when it returns.
///
/// A `Pending` cannot be cloned or serialized, so it does not outlive its process.
///
/// ```no_run
/// use raft_once::{Claim, Once, OnceError, Pending};
///
/// /// Retries until the claim has a result.
/// async fn claim(cell: &Once<String>, name: String) -> Result<Claim<String>, OnceError> {
///     let mut pending = Pending::from(name);
///     loop {
///         match cell.claim_pending(&mut pending).await {
///             Err(error) if error.is_retryable() => continue,
///             result => break result,
///         }
///     }
/// }
/// ```
pub struct Pending<T> {
    value: T,
    bound: Option<Arc<BoundProposal>>,
}

/// A proposal bound to one slot. It keeps the encoded value so that all retries send identical
/// bytes, even if `Serialize` is not deterministic.
pub(crate) struct BoundProposal {
    pub(crate) key: WatchKey,
    pub(crate) proposal: Proposal,
}

impl BoundProposal {
    pub(crate) fn id(&self) -> ProposalId {
        self.proposal.id
    }

    /// Returns whether `record` is this proposal's. Only the nonce counts, because the rest of the
    /// ID changes if the value is encoded again, or if an HTTP client retries at another voter.
    pub(super) fn has_won(&self, record: &Record) -> bool {
        record.proposal.id.random == self.id().random
    }

    /// Returns the nonce of the same `Pending` on another slot.
    ///
    /// A nonce is one random number of the `Pending`, XORed with the hash of the slot. A `Pending`
    /// thus finds each earlier nonce again without remembering the slots that it has visited. The
    /// nonces differ only so that each proposal has its own ID: voters do not compare IDs across
    /// slots.
    fn nonce_on(&self, key: &WatchKey) -> [u8; 16] {
        let nonce = u128::from_le_bytes(self.id().random);
        (nonce ^ hash_of(&self.key) ^ hash_of(key)).to_le_bytes()
    }
}

fn hash_of(key: &WatchKey) -> u128 {
    let mut hash = [0; 16];
    let mut hasher = blake3::Hasher::new();
    hasher.update(key.group.as_bytes()).update(&key.slot);
    hasher.finalize_xof().fill(&mut hash);
    u128::from_le_bytes(hash)
}

impl<T> Pending<T> {
    /// Returns a reference to the value.
    pub fn value(&self) -> &T {
        &self.value
    }

    /// Returns the value and discards the proposal ID. Claiming with the value makes a new
    /// proposal.
    pub fn into_value(self) -> T {
        self.value
    }

    /// Returns the existing proposal if it is bound to `key`. Otherwise creates one with
    /// `new_proposal`, because each cell has its own encoding and size limit, and binds it.
    pub(crate) fn bind_to<E>(
        &mut self,
        key: &WatchKey,
        new_proposal: impl FnOnce(&T) -> Result<Proposal, E>,
    ) -> Result<Arc<BoundProposal>, E> {
        let existing = self.bound.as_ref();
        if let Some(bound) = existing.filter(|bound| bound.key == *key) {
            return Ok(bound.clone());
        }

        let mut proposal = new_proposal(&self.value)?;
        if let Some(previous) = existing {
            proposal.id.random = previous.nonce_on(key);
        }

        let key = key.clone();
        let bound = self.bound.insert(Arc::new(BoundProposal { key, proposal }));
        Ok(bound.clone())
    }
}

/// Wraps a value that has not been proposed yet.
impl<T> From<T> for Pending<T> {
    fn from(value: T) -> Self {
        Self { value, bound: None }
    }
}

/// Shows the cell that it is bound to, but never the value.
impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = self.bound.as_ref().map(|bound| bound.key.group);
        let id = self.bound.as_ref().map(|bound| bound.id());
        f.debug_struct("Pending")
            .field("group", &group)
            .field("proposal", &id)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::id::{GroupId, NodeId};

    fn proposal_with_id(n: u8) -> impl FnOnce(&u8) -> Result<Proposal, !> {
        move |value| {
            let id = ProposalId::new([n; 16], NodeId::from_u64(1), [0; 16], &[*value]);
            Ok(Proposal {
                id,
                value: Arc::from([*value].as_slice()),
                proposed_at_ms: u64::from(n),
            })
        }
    }

    fn watch_key(n: u8, slot: &[u8]) -> WatchKey {
        WatchKey::new(GroupId::from_bytes([n; 32]), slot.to_vec())
    }

    #[test]
    fn retry_on_same_cell_reuses_proposal() {
        let mut pending = Pending::from(7);
        let first = pending
            .bind_to(&watch_key(1, &[]), proposal_with_id(1))
            .unwrap();
        let retry = pending
            .bind_to(&watch_key(1, &[]), proposal_with_id(2))
            .unwrap();
        assert_eq!(first.proposal, retry.proposal);
    }

    #[test]
    fn each_cell_has_its_own_proposal_also_after_a_visit_to_another() {
        let mut pending = Pending::from(7);
        let first = pending
            .bind_to(&watch_key(1, &[]), proposal_with_id(1))
            .unwrap();
        let other = pending
            .bind_to(&watch_key(2, &[]), proposal_with_id(2))
            .unwrap();
        assert_ne!(first.id(), other.id());
        assert_eq!(other.key, watch_key(2, &[]));

        let rebound = pending
            .bind_to(&watch_key(1, &[]), proposal_with_id(3))
            .unwrap();
        assert_eq!(first.id(), rebound.id());
    }

    #[test]
    fn retry_on_other_slot_makes_new_proposal() {
        let mut pending = Pending::from(7);
        let first = pending
            .bind_to(&watch_key(1, &[1]), proposal_with_id(1))
            .unwrap();
        let other = pending
            .bind_to(&watch_key(1, &[2]), proposal_with_id(2))
            .unwrap();
        assert_ne!(first.id(), other.id());
        assert_eq!(other.key.slot, [2]);
    }

    #[test]
    fn encode_error_leaves_pending_unbound() {
        let mut pending = Pending::from(7);
        let result = pending.bind_to(&watch_key(1, &[]), |_| Err("too large"));
        assert_eq!(result.err(), Some("too large"));
        assert!(pending.bound.is_none());
        assert_eq!(pending.into_value(), 7);
    }

    #[test]
    fn debug_omits_value() {
        let mut pending = Pending::from(77);
        assert!(!format!("{pending:?}").contains("77"));
        pending
            .bind_to(&watch_key(1, &[]), proposal_with_id(1))
            .unwrap();
        assert!(format!("{pending:?}").contains("01010101"));
    }
}
