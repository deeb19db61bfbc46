//! The rules of expiring maps: deadlines, late copies of claims, and the rows that they leave.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::expiring::{
    DuePage, ExpiringClaim, ExpiringCommand, ExpiringStep, Rest, TOMBSTONE_MS, TimeBounds,
};
use super::super::*;
use crate::codec::AtMost;
use crate::id::NodeId;

const TTL_MS: u64 = 60_000;

pub(crate) fn map() -> GroupId {
    GroupId::of_expiring_map("keys", "u8")
}

fn at(now_ms: u64) -> TimeBounds {
    TimeBounds {
        earliest_ms: now_ms,
        latest_ms: now_ms,
    }
}

pub(crate) fn claim(slot: u8, id: u8, ttl_ms: u64, read_version: u64) -> ExpiringStep {
    ExpiringStep::Claim(ExpiringClaim {
        slot: vec![slot],
        proposal: Proposal {
            id: ProposalId::new([id; 16], NodeId::from_u64(1), [0; 16], &[id]),
            value: Arc::from([id]),
            proposed_at_ms: 0,
        },
        ttl_ms,
        read_version: Version::new(read_version),
    })
}

pub(crate) fn expire(slots: &[u8]) -> ExpiringStep {
    ExpiringStep::Expire(AtMost::new(slots.iter().map(|slot| vec![*slot]).collect()))
}

pub(crate) fn command(now_ms: u64, step: ExpiringStep) -> Command {
    let now = at(now_ms);
    let op = Op::Expiring(ExpiringCommand { now, step });
    Command { group: map(), op }
}

#[derive(Default)]
struct State {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    version: u64,
}

impl State {
    /// Applies a step, and returns the value in its reply.
    fn apply(&mut self, now: TimeBounds, step: ExpiringStep) -> Option<u8> {
        self.version += 1;
        let op = Op::Expiring(ExpiringCommand { now, step });
        let command = Command { group: map(), op };
        let reply = apply(&mut self.rows, Version::new(self.version), &command).unwrap();
        reply.record.map(|record| record.proposal.value[0])
    }

    /// Claims as a sender that has seen the latest version.
    fn claim(&mut self, now_ms: u64, slot: u8, id: u8) -> Option<u8> {
        self.apply(at(now_ms), claim(slot, id, TTL_MS, self.version))
    }

    fn due(&self, now_ms: u64) -> DuePage {
        expiring::due(&self.rows, at(now_ms), &[], 256).unwrap()
    }

    fn sweep(&mut self, now_ms: u64) {
        let slots: Vec<u8> = self.due(now_ms).slots.iter().map(|it| it.slot[0]).collect();
        self.apply(at(now_ms), expire(&slots));
    }

    fn get(&self, slot: u8) -> Option<u8> {
        let state = expiring::entry(&self.rows, &WatchKey::new(map(), vec![slot])).unwrap();
        state.entry.map(|(record, _)| record.proposal.value[0])
    }
}

#[test]
fn entry_is_write_once_until_its_deadline() {
    let mut state = State::default();
    assert_eq!(state.claim(1_000, 1, 10), Some(10));
    assert_eq!(state.claim(1_000 + TTL_MS - 1, 1, 11), Some(10));
    assert_eq!(state.claim(1_000 + TTL_MS, 1, 12), Some(12));
    assert_eq!(slots::count(&state.rows, map()), Ok(1));
}

#[test]
fn ttl_starts_at_the_upper_bound_and_ends_by_the_lower_bound() {
    let mut state = State::default();
    let around = |now_ms: u64| TimeBounds {
        earliest_ms: now_ms - 500,
        latest_ms: now_ms + 500,
    };
    state.apply(around(1_000), claim(1, 10, TTL_MS, 0));
    let early = around(1_000 + TTL_MS + 999);
    state.apply(early, expire(&[1]));
    assert_eq!(state.apply(early, claim(1, 11, TTL_MS, 2)), Some(10));
    let due = around(1_000 + TTL_MS + 1_000);
    assert_eq!(state.apply(due, claim(1, 12, TTL_MS, 3)), Some(12));
}

#[test]
fn late_removal_spares_a_newer_entry() {
    let mut state = State::default();
    state.claim(0, 1, 10);
    state.claim(TTL_MS, 1, 11);
    state.apply(at(TTL_MS), expire(&[1, 1, 2]));
    assert_eq!(state.get(1), Some(11));
}

#[test]
fn late_copy_of_an_acknowledged_claim_never_wins() {
    let winner = claim(1, 10, TTL_MS, 0);
    let loser = claim(1, 11, TTL_MS, 1);
    let mut state = State::default();
    assert_eq!(state.apply(at(0), winner.clone()), Some(10));
    assert_eq!(state.apply(at(TTL_MS - 1), loser.clone()), Some(10));
    // The copies meet the due entry, then its tombstone, and then no row.
    for (now_ms, rest) in [
        (TTL_MS, Rest::NotDue),
        (TTL_MS + TOMBSTONE_MS, Rest::Nothing),
        (u64::MAX, Rest::Nothing),
    ] {
        for copy in [&winner, &loser] {
            assert_eq!(state.apply(at(now_ms), copy.clone()), None, "at {now_ms}");
        }
        state.sweep(now_ms);
        assert_eq!((state.get(1), state.due(now_ms).rest), (None, rest));
    }
}

#[test]
fn expiry_of_a_busy_key_does_not_make_claims_of_other_keys_stale() {
    let mut state = State::default();
    state.claim(0, 1, 10);
    state.claim(TTL_MS - 1, 1, 11);
    state.sweep(TTL_MS);
    assert_eq!(state.apply(at(TTL_MS), claim(2, 12, TTL_MS, 0)), Some(12));
}

#[test]
fn due_slots_are_listed_in_pages_by_deadline() {
    let mut state = State::default();
    for (slot, now_ms) in [(1, 30), (2, 10), (3, 20), (4, 31)] {
        state.claim(now_ms, slot, slot);
    }
    let page = |cursor: &[u8]| expiring::due(&state.rows, at(TTL_MS + 30), cursor, 2).unwrap();
    let key = |slot| WatchKey::new(map(), vec![slot]);
    let first = page(&[]);
    assert_eq!(first.slots, [key(2), key(3)]);
    let Rest::Due(cursor) = first.rest else {
        panic!("{first:?}");
    };
    let second = page(&cursor);
    assert_eq!((second.slots, second.rest), (vec![key(1)], Rest::NotDue));
}

#[test]
fn random_steps_match_a_model_and_leave_no_rows_behind() {
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut state = State::default();
        // The value and deadline of each entry that has not been removed.
        let mut model = BTreeMap::<u8, (u8, u64)>::new();
        let mut now_ms = 100_000;
        for id in 0..=u8::MAX {
            // A new leader's clock may be behind.
            now_ms = now_ms + rng.random_range(0..4_000) - 500;
            if rng.random_ratio(1, 5) {
                state.sweep(now_ms);
                model.retain(|_, (_, deadline_ms)| *deadline_ms > now_ms);
            } else {
                let slot = rng.random_range(0..6);
                let ttl_ms = rng.random_range(0..3 * TOMBSTONE_MS);
                if model.get(&slot).is_none_or(|entry| entry.1 <= now_ms) {
                    model.insert(slot, (id, now_ms + ttl_ms));
                }
                let reply = state.apply(at(now_ms), claim(slot, id, ttl_ms, state.version));
                assert_eq!(reply, Some(model[&slot].0), "seed {seed}");
            }
            let expected: BTreeMap<_, _> = model.iter().map(|(k, v)| (*k, v.0)).collect();
            let all = Range::default();
            let (changes, _) = slots::changes(&state.rows, map(), Version::ZERO, &all).unwrap();
            let listed = changes.iter().map(|(k, v)| (k[0], v.proposal.value[0]));
            assert_eq!(listed.collect::<BTreeMap<_, _>>(), expected, "seed {seed}");
            assert_eq!(slots::count(&state.rows, map()), Ok(model.len() as u64));
            let is_valid =
                |(key, value): (&Vec<u8>, &Vec<u8>)| inspect::inspect(key, value).is_ok();
            assert!(state.rows.iter().all(is_valid), "seed {seed}");
        }
        state.sweep(u64::MAX);
        let tables: Vec<u8> = state.rows.keys().map(|key| key[0]).collect();
        assert_eq!(tables, [rows::HEAD, rows::PURGED], "seed {seed}");
    }
}

#[test]
fn permanent_and_expiring_writes_do_not_cross() {
    let ExpiringStep::Claim(ExpiringClaim { proposal, .. }) = claim(1, 10, 0, 0) else {
        unreachable!("it is a claim");
    };
    let set = |slot| Command {
        group: map(),
        op: Op::Set {
            slot,
            proposal: proposal.clone(),
            name: None,
        },
    };
    let in_permanent_map = |step| Command {
        group: GroupId::of_map("keys", "u8"),
        ..command(0, step)
    };
    assert_eq!(command(0, claim(1, 10, 0, 0)).check(), Ok(()));
    assert!(set(vec![]).check().is_err());
    for crossing in [
        set(vec![1]),
        in_permanent_map(claim(1, 10, 0, 0)),
        in_permanent_map(expire(&[1])),
    ] {
        assert!(crossing.check().is_err(), "{crossing}");
        let mut rows = BTreeMap::new();
        apply(&mut rows, Version::new(1), &crossing).unwrap();
        assert!(rows.is_empty(), "{crossing}");
    }
}

#[test]
fn claim_needs_a_bounded_key_and_the_value_of_its_proposal_id() {
    let is_valid = |key_bytes, value: u8| {
        let ExpiringStep::Claim(mut claim) = claim(1, 10, TTL_MS, 0) else {
            unreachable!("it is a claim");
        };
        claim.slot = vec![1; key_bytes];
        claim.proposal.value = Arc::from([value]);
        command(0, ExpiringStep::Claim(claim)).check().is_ok()
    };
    assert!(is_valid(SLOT_BYTES_MAX, 10));
    assert!(!is_valid(SLOT_BYTES_MAX + 1, 10));
    assert!(!is_valid(0, 10));
    assert!(!is_valid(1, 11));
}
