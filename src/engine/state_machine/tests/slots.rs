//! Cells and maps against a naive reference model, and random sequences of all kinds of commands.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::rows::{PAGE_BYTES, PAGE_ROWS};
use super::super::*;
use crate::id::{NodeId, StoreId};

type State = BTreeMap<Vec<u8>, Vec<u8>>;

fn proposal(value: Vec<u8>) -> Proposal {
    let node = NodeId::from_u64(1);
    Proposal {
        id: ProposalId::new([7; 16], node, [0; 16], &value),
        value: value.into(),
        proposed_at_ms: 0,
    }
}

fn set(group: GroupId, slot: &[u8], value: &[u8]) -> Command {
    let op = Op::Set {
        slot: slot.to_vec(),
        proposal: proposal(value.to_vec()),
        name: None,
    };
    Command { group, op }
}

fn touch(group: GroupId, slot: &[u8]) -> Command {
    let (slot, id) = (slot.to_vec(), proposal(vec![]).id);
    let op = Op::Touch { slot, id };
    Command { group, op }
}

fn cell(store: &str) -> GroupId {
    GroupId::of_once(StoreId::from(store), "u64")
}

fn apply_at(state: &mut State, index: u64, command: &Command) -> Reply {
    apply(state, Version::new(index), command).unwrap()
}

fn value_of(reply: &Reply) -> (&[u8], u64) {
    let record = reply.record.as_ref().unwrap();
    (&record.proposal.value, record.version.as_u64())
}

#[test]
fn first_write_stays_and_later_writes_advance_the_version() {
    let (mut state, cell) = (State::new(), cell("a"));
    assert_eq!(version(&state, cell), Ok(Version::ZERO));
    let first = apply_at(&mut state, 2, &set(cell, b"", b"one"));
    assert_eq!(value_of(&first), (&b"one"[..], 2));
    assert_eq!(version(&state, cell), Ok(Version::new(2)));
    assert_eq!(state.len(), 1, "a fresh cell costs one row");
    for (index, command) in [(5, set(cell, b"", b"two")), (9, touch(cell, b""))] {
        let later = apply_at(&mut state, index, &command);
        assert_eq!(value_of(&later), (&b"one"[..], 2));
        assert_eq!(later.version, Version::new(index));
        assert_eq!(version(&state, cell), Ok(Version::new(index)));
    }
}

#[test]
fn touch_of_an_undecided_slot_decides_nothing() {
    let (mut state, cell) = (State::new(), cell("a"));
    assert_eq!(apply_at(&mut state, 1, &touch(cell, b"")).record, None);
    assert_eq!(version(&state, cell), Ok(Version::new(1)));
    let set = apply_at(&mut state, 2, &set(cell, b"", b"one"));
    assert_eq!(value_of(&set), (&b"one"[..], 2));
    assert_eq!(version(&state, cell), Ok(Version::new(2)));
}

#[test]
fn command_for_wrong_group_kind_gets_empty_reply_and_has_no_effect() {
    let mut rng = StdRng::seed_from_u64(1);
    let groups = [
        cell("a"),
        generate::map(),
        GroupId::of_tasks("t"),
        GroupId::of_jobs("j"),
    ];
    let ops = [
        set(groups[0], b"", b"v").op,
        set(groups[1], b"slot", b"v").op,
        Op::Task(generate::task::valid_command(&mut rng, 1)),
        Op::JobStep(generate::job::valid_command(&mut rng, 1)),
        set(groups[1], &[1; SLOT_BYTES_MAX + 1], b"v").op,
    ];
    let mut state = State::new();
    for (group, matching) in groups.into_iter().zip(0..) {
        for (number, op) in ops.iter().cloned().enumerate() {
            let command = Command { group, op };
            assert_eq!(command.check().is_ok(), number == matching, "{command:?}");
            if number != matching {
                let version = Version::new(3);
                assert_eq!(
                    apply(&mut state, version, &command),
                    Ok(Reply::empty(version))
                );
            }
        }
    }
    assert_eq!(state, State::new());
}

#[test]
fn forged_values_and_names_are_rejected() {
    let name = CellName::new("a", "u64").unwrap();
    let other = CellName::new("a", "u32").unwrap();
    let named = |name: &CellName| {
        let mut command = set(cell("a"), b"", b"v");
        if let Op::Set { name: slot, .. } = &mut command.op {
            *slot = Some(name.clone().into());
        }
        command
    };
    assert_eq!(named(&name).check(), Ok(()));
    assert!(named(&other).check().is_err());
    let mut forged = named(&name);
    if let Op::Set { proposal, .. } = &mut forged.op {
        proposal.value = b"w".as_slice().into();
    }
    assert!(forged.check().is_err());
    let check_size = |bytes| set(cell("a"), b"", &vec![7; bytes]).check();
    assert_eq!(check_size(VALUE_BYTES_CAP), Ok(()));
    assert!(check_size(VALUE_BYTES_CAP + 1).is_err());
    // Apply it without validation, as if from a faulty node.
    let mut state = State::new();
    apply_at(&mut state, 1, &named(&other));
    assert_eq!(state.len(), 1, "a wrong name is not recorded");
}

#[test]
fn cells_are_listed_by_store_id_and_other_types_are_found() {
    let mut state = State::new();
    let long = "x".repeat(300);
    let stores = ["orders/2", "orders/10", "order", "users", &long, "a\0b"];
    for (index, store) in stores.into_iter().enumerate() {
        for type_name in ["u64", "String"] {
            let name = CellName::new(store, type_name).unwrap();
            assert_eq!(
                name.group(),
                GroupId::of_once(StoreId::from(store), type_name)
            );
            let op = Op::Set {
                slot: vec![],
                proposal: proposal(vec![]),
                name: Some(name.clone().into()),
            };
            let group = name.group();
            apply_at(&mut state, 1 + index as u64, &Command { group, op });
        }
    }
    let other = |store, type_name| {
        let name = CellName::new(store, type_name).unwrap();
        names::other_types(&state, &name).unwrap()
    };
    assert_eq!(other("order", "u64"), ["String"]);
    assert_eq!(other("order", "u8"), ["String", "u64"]);
    assert_eq!(other("orders", "u8"), [""; 0]);
}

fn all_pages(state: &State, range: Range) -> Vec<Decided> {
    let (mut decided, mut next) = (Vec::new(), Some(range));
    while let Some(range) = next {
        let (page, remaining) = slots::page(state, generate::map(), &range).unwrap();
        assert!(page.len() <= PAGE_ROWS);
        decided.extend(page);
        next = remaining;
    }
    decided
}

fn all_changes(state: &State, mut after: Version, range: &Range) -> Vec<Decided> {
    let (mut decided, map) = (Vec::new(), generate::map());
    while after < version(state, map).unwrap() {
        let (page, upto) = slots::changes(state, map, after, range).unwrap();
        assert!(page.len() <= PAGE_ROWS && upto > after);
        decided.extend(page);
        after = upto;
    }
    decided
}

#[test]
fn map_matches_reference_model() {
    let mut rng = StdRng::seed_from_u64(5);
    let (mut state, map) = (State::new(), generate::map());
    let mut model: BTreeMap<SlotKey, (Vec<u8>, u64)> = BTreeMap::new();
    for index in 1..4_000 {
        let slot = vec![rng.random_range(1..9), rng.random(), rng.random_range(0..3)];
        let value = vec![index as u8; rng.random_range(0..90)];
        let reply = apply_at(&mut state, index, &set(map, &slot, &value));
        let first = model.entry(slot).or_insert((value, index));
        assert_eq!(value_of(&reply), (&first.0[..], first.1));
        if index % 400 != 0 {
            continue;
        }
        assert_eq!(version(&state, map), Ok(Version::new(index)));
        assert_eq!(slots::count(&state, map), Ok(model.len() as u64));
        let (from, to) = (vec![rng.random_range(0..9)], vec![rng.random_range(0..9)]);
        for range in [Range::default(), Range { from, to: Some(to) }] {
            let mut expected: Vec<_> = model.iter().collect();
            expected.retain(|(slot, _)| range.contains(slot));
            let slots_of = |decided: Vec<Decided>| -> Vec<(SlotKey, (Vec<u8>, u64))> {
                let slots = decided.into_iter();
                let value_and_version = |record: &Record| {
                    let value = record.proposal.value.to_vec();
                    (value, record.version.as_u64())
                };
                slots
                    .map(|(slot, record)| (slot, value_and_version(&record)))
                    .collect()
            };
            let actual = slots_of(all_pages(&state, range.clone()));
            assert!(actual.iter().map(|(s, r)| (s, r)).eq(expected.clone()));
            let after = rng.random_range(0..=index);
            expected.retain(|(_, (_, version))| *version > after);
            expected.sort_by_key(|(_, (_, version))| *version);
            let actual = slots_of(all_changes(&state, Version::new(after), &range));
            assert!(actual.iter().map(|(s, r)| (s, r)).eq(expected));
        }
    }
}

#[test]
fn new_feed_of_a_small_range_needs_one_page_in_a_large_map() {
    let (mut state, map) = (State::new(), generate::map());
    let slot = |n: usize| (n as u16).to_be_bytes().to_vec();
    let slots = 3 * PAGE_ROWS;
    for (n, index) in (0..slots).rev().zip(1..) {
        apply_at(&mut state, index, &set(map, &slot(n), b"v"));
    }
    let below = |n| Range::from_bounds(Bound::Unbounded, Bound::Excluded(slot(n)));
    let keys = |decided: Vec<Decided>| decided.into_iter().map(|(key, _)| key);

    let (page, upto) = slots::changes(&state, map, Version::ZERO, &below(10)).unwrap();
    assert_eq!(upto, Version::new(slots as u64));
    assert!(keys(page).eq((0..10).rev().map(slot)));

    // The first page of this range in key order has its latest decisions.
    let decided = all_changes(&state, Version::ZERO, &below(PAGE_ROWS + 1));
    assert!(keys(decided).eq((0..=PAGE_ROWS).rev().map(slot)));
}

#[test]
fn range_matches_its_bounds() {
    let bounds = |slot: &[u8]| {
        let (included, excluded) = (
            Bound::Included(slot.to_vec()),
            Bound::Excluded(slot.to_vec()),
        );
        [included, excluded, Bound::Unbounded]
    };
    let slots = ["a", "b", "b\0", "c", "d", "d\0", "e"].map(|slot| slot.as_bytes().to_vec());
    for from in bounds(b"b") {
        for to in bounds(b"d") {
            let range = Range::from_bounds(from.clone(), to.clone());
            let both = (from.clone(), to);
            for slot in &slots {
                assert_eq!(
                    range.contains(slot),
                    both.contains(slot),
                    "{both:?} {slot:?}"
                );
            }
        }
    }
}

#[test]
fn small_changes_with_long_keys_fit_in_one_page() {
    let (mut state, map) = (State::new(), generate::map());
    for n in 1..=50 {
        apply_at(&mut state, n, &set(map, &[n as u8; SLOT_BYTES_MAX], b"v"));
    }
    let (changes, upto) = slots::changes(&state, map, Version::ZERO, &Range::default()).unwrap();
    assert_eq!((changes.len(), upto), (50, Version::new(50)));
}

#[test]
fn large_values_make_small_pages() {
    let (mut state, map) = (State::new(), generate::map());
    for n in 1..=9 {
        apply_at(
            &mut state,
            n,
            &set(map, &[n as u8], &vec![0; PAGE_BYTES / 2]),
        );
    }
    let (page, remaining) = slots::page(&state, map, &Range::default()).unwrap();
    assert!(page.len() == 2 && remaining.is_some());
    let (changes, upto) = slots::changes(&state, map, Version::ZERO, &Range::default()).unwrap();
    assert_eq!((changes.len(), upto), (2, Version::new(2)));
    assert_eq!(all_pages(&state, Range::default()).len(), 9);
    assert_eq!(
        all_changes(&state, Version::ZERO, &Range::default()).len(),
        9
    );
}

#[test]
fn apply_is_total_and_replay_from_any_snapshot_is_deterministic() {
    for seed in 0..60 {
        let mut rng = StdRng::seed_from_u64(seed);
        let allow_invalid = seed % 2 == 0;
        let commands = (1..200).map(|index| {
            if allow_invalid && rng.random() {
                generate::any_command(&mut rng)
            } else {
                generate::valid_command(&mut rng, index)
            }
        });
        let commands: Vec<Command> = commands.collect();
        let (mut state, mut snapshots, mut replies) = (State::new(), vec![], vec![]);
        for (command, index) in commands.iter().zip(1..) {
            assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(command));
            assert!(allow_invalid || command.check().is_ok(), "{command:?}");
            snapshots.push(state.clone());
            let reply = apply_at(&mut state, index, command);
            assert_eq!(reply.version, Version::new(index));
            replies.push(reply);
        }
        let from = rng.random_range(0..commands.len());
        let mut replayed = snapshots[from].clone();
        for index in from..commands.len() {
            assert_eq!(replayed, snapshots[index], "seed {seed}");
            let reply = apply_at(&mut replayed, index as u64 + 1, &commands[index]);
            assert_eq!(reply, replies[index], "seed {seed}");
        }
        assert_eq!(replayed, state, "seed {seed}");
    }
}

#[test]
fn corrupt_row_is_an_error_not_a_panic() {
    let mut rng = StdRng::seed_from_u64(2);
    let mut state = State::new();
    let commands: Vec<_> = (1..99)
        .map(|index| generate::valid_command(&mut rng, index))
        .collect();
    for (command, index) in commands.iter().zip(1..) {
        apply_at(&mut state, index, command);
    }
    let mut errors = 0;
    for key in state.keys().cloned().collect::<Vec<_>>() {
        let mut corrupt = state.clone();
        corrupt.insert(key, generate::bytes(&mut rng, 9));
        // Any result is acceptable except a panic.
        for (command, index) in commands.iter().zip(100..) {
            errors += usize::from(apply(&mut corrupt, Version::new(index), command).is_err());
        }
    }
    assert!(errors > 20, "{errors}");
}

#[test]
fn only_the_watch_key_of_one_lease_or_task_has_a_name() {
    for group in [GroupId::of_leases("test"), GroupId::of_tasks("test")] {
        assert_eq!(WatchKey::for_name(group, "x").name(), Some("x"));
        assert_eq!(WatchKey::for_group(group).name(), None);
    }
    assert_eq!(WatchKey::for_name(generate::map(), "x").name(), None);
}

#[test]
fn skipping_a_group_skips_no_record_of_the_adjacent_one() {
    let key = |last_byte, slot: &[u8]| {
        let mut group = [7; 32];
        group[31] = last_byte;
        rows::key(rows::RECORD, GroupId::from_bytes(group), slot)
    };
    let next = slots::RecordKind::after_group_of(&key(1, &[0]));
    assert!(next > key(1, &[u8::MAX; SLOT_BYTES_MAX]));
    assert!(next <= key(2, &[]));
}
