//! Releasing many leases takes linear time.

use crate::engine::state_machine::lease::{
    Acquire, LeaseCommand, LeaseStep, SessionId, apply, has_session,
};
use crate::engine::state_machine::task::ClaimId;
use crate::engine::state_machine::tests::counting::CountingRows;
use crate::id::{GroupId, NodeId, Version};

const CLAIM: ClaimId = ClaimId([1; 16]);

fn session(node: u64) -> SessionId {
    SessionId {
        node: NodeId::from_u64(node),
        boot: [1; 16],
        random: [1; 16],
    }
}

fn group() -> GroupId {
    GroupId::of_leases("tests")
}

fn acquire(rows: &mut CountingRows, session: SessionId, shard: usize) {
    let step = LeaseStep::Acquire(Acquire {
        name: shard.to_string(),
        claim: CLAIM,
        holder: "holder".into(),
        ttl_ms: 1_000,
        read_version: Version::ZERO,
    });
    let command = LeaseCommand { session, step };
    assert!(apply(rows, group(), Version::new(1), &command).unwrap());
}

fn release(rows: &mut CountingRows, session: SessionId, shard: usize) {
    let (name, claim) = (shard.to_string(), CLAIM);
    let step = LeaseStep::Release { name, claim };
    let command = LeaseCommand { session, step };
    apply(rows, group(), Version::new(2), &command).unwrap();
}

const SHARDS: usize = 2_000;

/// Releases the shards of a session that holds every `members`th one, and returns how many deleted
/// rows that passes.
fn tombstones_passed(members: usize, order: impl Iterator<Item = usize>) -> usize {
    let mut rows = CountingRows::default();
    for shard in 0..members * SHARDS {
        acquire(&mut rows, session((shard % members) as u64), shard);
    }

    for position in order {
        assert!(has_session(&rows, group(), session(0)).unwrap());
        release(&mut rows, session(0), position * members);
    }
    assert!(!has_session(&rows, group(), session(0)).unwrap());
    rows.tombstones.get()
}

#[test]
fn leaving_a_share_passes_few_deleted_rows_for_each_shard() {
    for members in [1, 3] {
        let passed = tombstones_passed(members, 0..SHARDS);
        assert!(passed < 10 * SHARDS, "{members} members: {passed}");
    }
}

#[test]
fn releases_in_descending_order_pass_few_deleted_rows_too() {
    for members in [1, 3] {
        let passed = tombstones_passed(members, (0..SHARDS).rev());
        assert!(passed < 10 * SHARDS, "{members} members: {passed}");
    }
}

#[test]
fn session_stays_while_it_holds_an_earlier_name() {
    let mut rows = CountingRows::default();
    for shard in 100..300 {
        acquire(&mut rows, session(0), shard);
    }

    release(&mut rows, session(0), 299);
    assert!(has_session(&rows, group(), session(0)).unwrap());
}
