//! A claim: a proposal that learns whether it won.

use std::fmt;
use std::sync::Arc;

use crate::engine::state_machine::{CellName, Op, Place, Proposal};
use crate::id::{ProposalId, Version};

/// The answer to a [`claim`](crate::Once::claim).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Claim<T> {
    /// This claim decided the cell, at this version. Only one claim of a cell gets this answer. A
    /// retry of that claim gets the same version again.
    Won(Version),
    /// Another proposal decided the cell.
    #[non_exhaustive]
    Lost {
        /// The value of the cell.
        winner: T,
        /// The version at which the cell was decided.
        version: Version,
        /// The value of your claim. You get it back.
        offered: T,
    },
}

impl<T> Claim<T> {
    /// This claim decided the cell.
    pub fn is_won(&self) -> bool {
        matches!(self, Self::Won(_))
    }

    /// The version at which the cell was decided, by this claim or another one.
    pub fn version(&self) -> Version {
        match self {
            Self::Won(version) | Self::Lost { version, .. } => *version,
        }
    }
}

/// A value for [`claim`](crate::Once::claim), with the id of its proposal.
///
/// `claim(value)` makes a `Pending` by itself. If the cluster does not answer in time, you get the
/// `Pending` back in [`ClaimError::Offline`](crate::ClaimError::Offline). Claim the same cell with
/// this `Pending` again: it is **the same proposal**. If the proposal has won, you get
/// [`Claim::Won`] with the original version. If you take the value out with
/// [`into_value`](Self::into_value) and claim with the value, you make a new proposal. The new
/// proposal loses to the old one.
///
/// A `Pending` belongs to one cell, or to one slot of a map. For any other cell it makes a new
/// proposal.
///
/// You cannot clone or serialize a `Pending`. It ends with its process.
///
/// ```no_run
/// use raft_once::{Claim, ClaimError, Once, Pending};
///
/// /// Asks until there is an answer.
/// async fn claim(cell: &Once<String>, name: String) -> Option<Claim<String>> {
///     let mut pending = Pending::from(name);
///     loop {
///         match cell.claim(pending).await {
///             Ok(answer) => return Some(answer),
///             Err(ClaimError::Offline(same)) => pending = same,
///             Err(_) => return None,
///         }
///     }
/// }
/// ```
pub struct Pending<T> {
    value: T,
    offer: Option<Arc<Offer>>,
}

/// A value as it was offered to a place. It keeps the bytes: all retries of a proposal carry the
/// same ones, whatever `Serialize` would make of the value the next time.
pub(crate) struct Offer {
    place: Place,
    proposal: Proposal,
}

impl Offer {
    pub(crate) fn id(&self) -> ProposalId {
        self.proposal.id
    }

    /// `name`: what the cell is called, for operators.
    pub(crate) fn op(&self, name: Option<Box<CellName>>) -> Op {
        Op::Set {
            slot: self.place.slot.clone(),
            proposal: self.proposal.clone(),
            name,
        }
    }
}

impl<T> Pending<T> {
    /// The value to claim with.
    pub fn value(&self) -> &T {
        &self.value
    }

    /// Takes the value out and forgets the proposal. Claiming with the value is a new proposal.
    pub fn into_value(self) -> T {
        self.value
    }

    /// The offer of this value to a place: the one made before, if it was made to that place, else
    /// one made by `new`.
    pub(crate) fn offer_to<E>(
        &mut self,
        place: &Place,
        new: impl FnOnce(&T) -> Result<Proposal, E>,
    ) -> Result<Arc<Offer>, E> {
        let known = self.offer.as_ref();
        if let Some(offer) = known.filter(|offer| offer.place == *place) {
            return Ok(offer.clone());
        }
        let proposal = new(&self.value)?;
        let offer = Arc::new(Offer {
            place: place.clone(),
            proposal,
        });
        self.offer = Some(offer.clone());
        Ok(offer)
    }
}

/// A value that was not offered yet.
impl<T> From<T> for Pending<T> {
    fn from(value: T) -> Self {
        Self { value, offer: None }
    }
}

/// Shows which cell it is bound to, never the value.
impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = self.offer.as_ref().map(|offer| offer.place.group);
        let id = self.offer.as_ref().map(|offer| offer.id());
        f.debug_struct("Pending")
            .field("group", &group)
            .field("proposal", &id)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::id::{GroupId, NodeId};

    fn numbered(n: u8) -> impl FnOnce(&u8) -> Result<Proposal, Infallible> {
        move |value| {
            let id = ProposalId::new([n; 16], NodeId::from_u64(1), [0; 16], &[*value]);
            Ok(Proposal {
                id,
                value: Arc::from([*value].as_slice()),
                proposed_at_ms: u64::from(n),
            })
        }
    }

    fn place(n: u8, slot: &[u8]) -> Place {
        Place::new(GroupId::from_bytes([n; 32]), slot.to_vec())
    }

    #[test]
    fn a_retry_on_the_same_cell_is_the_same_proposal() {
        let mut pending = Pending::from(7);
        let first = pending.offer_to(&place(1, &[]), numbered(1)).unwrap();
        let again = pending.offer_to(&place(1, &[]), numbered(2)).unwrap();
        assert_eq!(first.proposal, again.proposal);
        assert_eq!(again.op(None), first.op(None));
    }

    #[test]
    fn on_another_cell_it_is_a_new_proposal_bound_to_that_one() {
        let mut pending = Pending::from(7);
        let first = pending.offer_to(&place(1, &[]), numbered(1)).unwrap();
        let other = pending.offer_to(&place(2, &[]), numbered(2)).unwrap();
        assert_ne!(first.id(), other.id());
        assert_eq!(other.place, place(2, &[]));
        // Back at the first cell it does not claim what the first proposal may have won.
        let back = pending.offer_to(&place(1, &[]), numbered(3)).unwrap();
        assert_ne!(first.id(), back.id());
    }

    #[test]
    fn in_another_slot_it_is_a_new_proposal() {
        let mut pending = Pending::from(7);
        let first = pending.offer_to(&place(1, &[1]), numbered(1)).unwrap();
        let other = pending.offer_to(&place(1, &[2]), numbered(2)).unwrap();
        assert_ne!(first.id(), other.id());
        assert_eq!(other.place.slot, [2]);
    }

    #[test]
    fn a_value_that_cannot_be_encoded_leaves_it_unbound() {
        let mut pending = Pending::from(7);
        let refused = pending.offer_to(&place(1, &[]), |_| Err("too large"));
        assert_eq!(refused.err(), Some("too large"));
        assert!(pending.offer.is_none());
        assert_eq!(pending.into_value(), 7);
    }

    #[test]
    fn the_value_is_not_shown() {
        let mut pending = Pending::from(77);
        assert!(!format!("{pending:?}").contains("77"));
        pending.offer_to(&place(1, &[]), numbered(1)).unwrap();
        assert!(format!("{pending:?}").contains("01010101"));
    }
}
