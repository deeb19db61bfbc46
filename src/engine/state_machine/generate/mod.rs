//! Generators of random commands and replies. Numbers are biased toward varint boundaries.

pub(crate) mod job;
mod lcg;
pub(crate) mod lease;
pub(crate) mod task;

use rand::rngs::StdRng;
use rand::{Rng, RngExt};

use super::expiring::{ExpiringClaim, ExpiringCommand, ExpiringStep, TimeBounds};
use super::level::{LEVEL, Raise};
use super::{CellName, Command, Op, Proposal, Record, Reply, SlotKey};
use crate::codec::AtMost;
use crate::id::{GroupId, NodeId, ProposalId, StoreId, Version};

pub(crate) use lcg::Lcg;

pub(crate) fn number(rng: &mut StdRng) -> u64 {
    const EDGES: [u64; 10] = [
        0,
        1,
        250,
        251,
        255,
        256,
        0xffff,
        0x1_0000,
        u32::MAX as u64 + 1,
        u64::MAX,
    ];
    match rng.random_range(0..4) {
        0 => EDGES[rng.random_range(0..EDGES.len())],
        1 => rng.random(),
        _ => rng.random_range(0..100),
    }
}

pub(crate) fn bytes(rng: &mut StdRng, bytes_max: usize) -> Vec<u8> {
    let mut bytes = vec![0; rng.random_range(0..=bytes_max)];
    rng.fill_bytes(&mut bytes);
    bytes
}

/// Returns `None` one time in four.
pub(crate) fn maybe<T>(rng: &mut StdRng, generate: impl FnOnce(&mut StdRng) -> T) -> Option<T> {
    (rng.random_range(0..4) > 0).then(|| generate(rng))
}

pub(crate) fn list<T>(rng: &mut StdRng, generate: impl Fn(&mut StdRng) -> T) -> Vec<T> {
    (0..rng.random_range(0..4)).map(|_| generate(rng)).collect()
}

pub(crate) fn version(rng: &mut StdRng) -> Version {
    Version::new(number(rng))
}

pub(crate) fn proposal(rng: &mut StdRng) -> Proposal {
    let value = bytes(rng, 300);
    let node = NodeId::from_u64(number(rng));
    Proposal {
        id: ProposalId::new(rng.random(), node, rng.random(), &value),
        value: value.into(),
        proposed_at_ms: number(rng),
    }
}

pub(crate) fn record(rng: &mut StdRng) -> Record {
    Record {
        proposal: proposal(rng),
        version: version(rng),
    }
}

/// Picks from a few names, so that commands conflict.
pub(crate) fn cell_name(rng: &mut StdRng) -> CellName {
    let store = format!("cell-{}", rng.random_range(0..4));
    let type_name = ["u64", "String"][rng.random_range(0..2)];
    CellName::new(&store, type_name).expect("both are short")
}

/// Returns the map that all generated commands use.
pub(crate) fn map() -> GroupId {
    GroupId::of_map(StoreId::from("map"), "u64")
}

/// Generates a command that passes validation, in one of a few groups.
pub(crate) fn valid_command(rng: &mut StdRng, index: u64) -> Command {
    let name = cell_name(rng);
    let (group, slot, name) = if rng.random() {
        (name.group(), SlotKey::new(), maybe(rng, |_| name.into()))
    } else {
        (map(), vec![rng.random_range(0..20)], None)
    };
    let (group, op) = match rng.random_range(0..8) {
        7 => (GroupId::NETWORK, Op::Level(Raise(LEVEL))),
        0 => (
            GroupId::of_tasks("default"),
            Op::Task(task::valid_command(rng, index)),
        ),
        1 => (
            GroupId::of_jobs("default"),
            Op::JobStep(job::valid_command(rng, index)),
        ),
        2 => (
            GroupId::of_leases("default"),
            Op::Lease(lease::valid_command(rng, index)),
        ),
        3 => {
            let id = proposal(rng).id;
            (group, Op::Touch { slot, id })
        }
        _ => {
            let proposal = proposal(rng);
            let set = Op::Set {
                slot,
                proposal,
                name,
            };
            (group, set)
        }
    };
    Command { group, op }
}

fn expiring_command(rng: &mut StdRng) -> ExpiringCommand {
    let step = if rng.random() {
        ExpiringStep::Expire(AtMost::new(list(rng, |rng| bytes(rng, 1))))
    } else {
        ExpiringStep::Claim(ExpiringClaim {
            slot: bytes(rng, 1),
            proposal: proposal(rng),
            ttl_ms: number(rng),
            read_version: version(rng),
        })
    };
    let now = TimeBounds {
        earliest_ms: number(rng),
        latest_ms: number(rng),
    };
    ExpiringCommand { now, step }
}

/// Generates any decodable command, valid or not.
pub(crate) fn any_command(rng: &mut StdRng) -> Command {
    let slot = bytes(rng, 3);
    let op = match rng.random_range(0..8) {
        7 => Op::SetChecked {
            proposal: proposal(rng),
            name: cell_name(rng).into(),
            siblings: list(rng, |rng| cell_name(rng).group()),
        },
        6 => Op::Expiring(expiring_command(rng)),
        5 => Op::Level(Raise(rng.random_range(0..=LEVEL))),
        0 => Op::Task(task::command(rng)),
        1 => Op::JobStep(job::command(rng)),
        2 => Op::Lease(lease::command(rng)),
        3 => Op::Touch {
            slot,
            id: proposal(rng).id,
        },
        _ => Op::Set {
            slot,
            proposal: proposal(rng),
            name: maybe(rng, |rng| cell_name(rng).into()),
        },
    };
    let group = match rng.random_range(0..7) {
        6 => GroupId::of_expiring_map(StoreId::from("map"), "u64"),
        0 => cell_name(rng).group(),
        1 => map(),
        2 => GroupId::of_tasks("default"),
        3 => GroupId::of_jobs("default"),
        4 => GroupId::of_leases("default"),
        _ => GroupId::from_bytes([255; 32]),
    };
    Command { group, op }
}

pub(crate) fn reply(rng: &mut StdRng) -> Reply {
    Reply {
        version: version(rng),
        record: maybe(rng, |rng| record(rng).into()),
        task: maybe(rng, |rng| task::reply(rng).into()),
        job: maybe(rng, |rng| job::reply(rng).into()),
    }
}
