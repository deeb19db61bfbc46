//! Wire messages for lease queries.

use std::sync::LazyLock;

use crate::codec::{Decode, Encode};
use crate::engine::state_machine::WatchKey;
use crate::engine::state_machine::lease::{LeaseName, LeaseRow, LeaseState, SessionId};
use crate::engine::state_machine::task::ClaimId;
use crate::id::{GroupId, Version};

/// The namespace of the leases behind reservations. All releases must agree on it, and on
/// [`reservation_name`].
pub(crate) const RESERVATION_NAMESPACE: &str = "raft-once.init";

pub(crate) static RESERVATIONS: LazyLock<GroupId> =
    LazyLock::new(|| GroupId::of_leases(RESERVATION_NAMESPACE));

/// Returns the name of the lease that reserves a slot.
pub(crate) fn reservation_name(key: &WatchKey) -> LeaseName {
    let mut hasher = blake3::Hasher::new();
    hasher.update(key.group.as_bytes()).update(&key.slot);
    hasher.finalize().to_hex()[..32].into()
}

/// A query to the leader about the leases of a namespace. Lease commands are sent as commits
/// instead.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LeasesQuery {
    /// A session heartbeat.
    Renew(SessionId),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LeasesResponse {
    /// The result of an attempt to acquire a lease.
    Acquire {
        /// The namespace version that the response reflects.
        version: Version,
        state: LeaseState,
    },
    /// Whether the session still holds its leases. `Renewed(false)` is also the response to an
    /// acquisition by an expired session.
    Renewed(bool),
    /// A page of the leases that are currently held.
    Page {
        version: Version,
        leases: Vec<(LeaseName, LeaseRow)>,
        /// The start of the next page, if there may be one.
        next: Option<LeaseName>,
    },
    /// The leases that may have changed after a version, including those that are now free.
    Changes {
        version: Version,
        leases: Vec<(LeaseName, LeaseRow)>,
    },
}

/// A hint for the leader, encoded in the first bytes of the ID of a lease's claim.
///
/// The state machine only compares IDs, so a hint needs no feature level. If a random ID happens to
/// look like a hint, its claim is at worst delayed, or refused near the limit of reservations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimHint {
    None,
    /// If the lease is held, the sender retries when it is released.
    Waits,
    /// The lease is the reservation of a slot.
    Reserves(Reserver),
}

/// A class of reservations that share one allowance when the number of reservations in the cluster
/// is near its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Reserver {
    /// The number of initializers and actions inside which the reservations are nested.
    pub(crate) depth: u8,
    /// The first bytes of their map's group ID, or zeros for all cells.
    map: [u8; 4],
}

impl ClaimHint {
    pub(crate) fn of_reservation(group: GroupId, depth: u8) -> Self {
        let map = match group.as_bytes().first_chunk::<4>() {
            Some(prefix) if !group.is_cell() => *prefix,
            _ => [0; 4],
        };
        Self::Reserves(Reserver { depth, map })
    }

    /// Decodes the hint in a claim's ID.
    pub(crate) fn of(claim: ClaimId) -> Self {
        match claim.0 {
            [b'w', b'a', b'i', b't', ..] => Self::Waits,
            [b'r', b's', b'v', depth, a, b, c, d, ..] => {
                let map = [a, b, c, d];
                Self::Reserves(Reserver { depth, map })
            }
            _ => Self::None,
        }
    }

    /// Returns an ID with this hint. At least 64 random bits remain, which suffices because an ID
    /// must differ only from the other IDs of its lease.
    pub(crate) fn claim_id(self, mut random: [u8; 16]) -> ClaimId {
        match self {
            Self::None => {}
            Self::Waits => random[..4].copy_from_slice(b"wait"),
            Self::Reserves(Reserver { depth, map }) => {
                random[..4].copy_from_slice(&[b'r', b's', b'v', depth]);
                random[4..8].copy_from_slice(&map);
            }
        }
        ClaimId(random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservation_name_is_pinned() {
        let key = WatchKey::new(GroupId::from_bytes([7; 32]), b"key".into());
        assert_eq!(
            (RESERVATION_NAMESPACE, &*reservation_name(&key)),
            ("raft-once.init", "da8afd4f63a5cb45a226d32592768c1a")
        );
    }

    #[test]
    fn claim_ids_carry_their_hint_and_stay_distinct() {
        let reserves = ClaimHint::of_reservation(GroupId::of_map("map", "type"), 3);
        for hint in [ClaimHint::None, ClaimHint::Waits, reserves] {
            assert_eq!(ClaimHint::of(hint.claim_id([1; 16])), hint);
            assert_ne!(hint.claim_id([1; 16]), hint.claim_id([2; 16]));
        }
    }

    #[test]
    fn cells_share_an_allowance_and_each_map_has_its_own() {
        let cell = |name| ClaimHint::of_reservation(GroupId::of_once(name, "type"), 0);
        let map = |name| ClaimHint::of_reservation(GroupId::of_map(name, "type"), 0);
        assert_eq!(cell("a"), cell("b"));
        assert_ne!(map("a"), map("b"));
    }
}
