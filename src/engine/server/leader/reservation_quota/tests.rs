//! Tests how reservations are divided near their limit.

use std::collections::BTreeMap;
use std::iter;

use tokio::time::advance;

use super::*;
use crate::engine::protocol::ClaimHint;
use crate::engine::state_machine::lease::{Acquire, LeaseCommand, LeaseStep, SessionId};
use crate::id::{NodeId, Version};

struct Namespace {
    group: GroupId,
    quota: ReservationQuota,
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    writes: Vec<Writing>,
    names: u64,
}

fn reserver(map: usize, depth: u8) -> Reserver {
    match ClaimHint::of_reservation(GroupId::of_map(map.to_string(), "type"), depth) {
        ClaimHint::Reserves(reserver) => reserver,
        other => panic!("{other:?}"),
    }
}

impl Namespace {
    /// Returns a namespace in which map 0 has taken all that it can.
    fn crowded() -> Self {
        let mut this = Self {
            group: GroupId::of_leases("reservations"),
            quota: ReservationQuota::default(),
            rows: BTreeMap::new(),
            writes: Vec::new(),
            names: 0,
        };
        this.fill(reserver(0, 0));
        this
    }

    /// Requests a lease with a new name.
    fn charge(&mut self, reserver: Reserver) -> Option<Writing> {
        self.names += 1;
        let name = self.names.to_string();
        let result = self.quota.charge(&self.rows, self.group, &name, reserver);
        result.unwrap()
    }

    /// Starts writes until one is refused, and returns their number.
    fn fill(&mut self, reserver: Reserver) -> usize {
        let granted = iter::from_fn(|| self.charge(reserver));
        let granted: Vec<_> = granted.take(HELD_MAX as usize).collect();
        let count = granted.len();
        self.writes.extend(granted);
        count
    }

    fn apply(&mut self, step: LeaseStep) {
        let session = SessionId {
            node: NodeId::from_u64(1),
            boot: [0; 16],
            random: [0; 16],
        };
        let command = LeaseCommand { session, step };
        assert!(lease::apply(&mut self.rows, self.group, Version::new(1), &command).unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn one_map_leaves_room_for_others_and_each_depth_for_the_next() {
    let mut namespace = Namespace::crowded();
    assert_eq!(namespace.writes.len(), 18_250);
    let mut shares = |depth| [1, 2, 3, 4].map(|map| namespace.fill(reserver(map, depth)));
    assert_eq!(shares(0), [250, 250, 250, 0]);
    assert_eq!(shares(1), [250, 250, 0, 0]);
    assert_eq!(shares(2), [250, 0, 0, 0]);
    assert_eq!(shares(3), [125, 0, 0, 0]);
    assert_eq!(shares(u8::MAX), [125, 0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn lease_counts_against_its_allowance_until_the_search_after_its_release() {
    let (mut namespace, map) = (Namespace::crowded(), reserver(1, 0));
    let write = namespace.charge(map).unwrap();
    namespace.apply(LeaseStep::Acquire(Acquire {
        name: namespace.names.to_string(),
        claim: Default::default(),
        holder: "host".into(),
        ttl_ms: 1_000,
        read_version: Version::new(1),
    }));
    drop(write);
    assert_eq!(namespace.fill(map), ALLOWANCE - 1);
    namespace.apply(LeaseStep::End);
    assert_eq!(namespace.fill(map), 0);
    advance(SEARCH_INTERVAL).await;
    assert_eq!(namespace.fill(map), 1);
}

#[tokio::test(start_paused = true)]
async fn allowances_are_reset_only_when_unrestricted_room_is_free_again() {
    let (mut namespace, map) = (Namespace::crowded(), reserver(0, 0));
    namespace.writes.drain(..ALLOWANCE);
    assert_eq!(namespace.fill(map), 0);
    namespace.writes.remove(0);
    assert_eq!(namespace.fill(map), 1 + ALLOWANCE);
}

#[tokio::test(start_paused = true)]
async fn number_of_tracked_allowances_is_bounded() {
    let mut namespace = Namespace::crowded();
    for map in 1..RESERVERS_MAX {
        assert!(namespace.charge(reserver(map, 0)).is_some());
    }
    assert_eq!(namespace.fill(reserver(0, 0)), 0);
    for map in RESERVERS_MAX..RESERVERS_MAX + 10 {
        assert!(namespace.charge(reserver(map, 0)).is_some());
    }
    assert!(lock(&namespace.quota.allowances).len() <= RESERVERS_MAX);
}
