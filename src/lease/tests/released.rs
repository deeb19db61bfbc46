//! Golden test of share rebalancing. All releases must compute the same assignment, or their
//! members would move slots back and forth forever. See `codec/released.rs`.
//!
//! Each line lists the members in joining order, then the holder of each slot. `a2` is node `a`
//! after its second start. The part after the colon is the slots that each member releases and
//! acquires.

use std::ops::Range;

use super::super::assignment::{Assignment, member_name};
use crate::codec::released::{Line, check};
use crate::engine::state_machine::lease::{HeldLease, LeaseRow, SessionId};
use crate::engine::state_machine::task::ClaimId;
use crate::id::{NodeId, Version};

fn session(name: &str) -> SessionId {
    let [node, boot] = *name.as_bytes() else {
        panic!("{name}: expected a letter and a digit")
    };
    SessionId {
        node: NodeId::from_u64(node.into()),
        boot: [boot; 16],
        random: [0; 16],
    }
}

/// Formats every member's moves, as they appear after the colon.
fn format_moves(members: &[&str], slots: &[(u32, &str)]) -> String {
    let (first, last) = (slots[0].0, slots[slots.len() - 1].0);
    let range: Range<u32> = first..last + 1;
    let joined = members
        .iter()
        .map(|member| (member_name(&range, member), *member));
    let held = slots.iter().filter(|(_, holder)| *holder != "-");
    let held = held.map(|(slot, holder)| (slot.to_string(), *holder));
    let lease = |((name, holder), version): ((String, &str), u64)| {
        let held = HeldLease {
            session: session(holder),
            claim: ClaimId([0; 16]),
            holder: holder.into(),
        };
        let changed = Version::new(version);
        let held = Some(held);
        (name, LeaseRow { changed, held })
    };
    let mut leases: Vec<_> = joined.chain(held).zip(1..).map(lease).collect();
    leases.sort_by(|(left, _), (right, _)| left.cmp(right));
    let mut assignment = Assignment::new(range);
    assignment.update(&leases);
    let moves = members.iter().map(|member| {
        let moves = assignment.moves(session(member));
        let releases = moves.release.iter().map(|slot| format!(" -{slot}"));
        let acquires = moves.acquire.iter().map(|slot| format!(" +{slot}"));
        format!("{member}{}", releases.chain(acquires).collect::<String>())
    });
    moves.collect::<Vec<_>>().join(", ")
}

#[test]
fn rebalancing_matches_earlier_releases() {
    let text = include_str!("../released.txt");
    let lines = text.lines().map(|line| -> Line {
        let (case, _) = line.split_once(": ").unwrap();
        let (members, slots) = case.split_once(" | ").unwrap();
        let slots = slots.split(' ').map(|slot| {
            let (slot, holder) = slot.split_once('=').unwrap();
            (slot.parse().unwrap(), holder)
        });
        let members: Vec<&str> = members.split(' ').collect();
        let moves = format_moves(&members, &slots.collect::<Vec<_>>());
        (case.into(), moves)
    });
    let lines: Vec<Line> = lines.collect();
    assert!(lines.len() >= 50);
    check("src/lease/released.txt", text, &lines);
}
