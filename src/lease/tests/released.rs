//! Two releases divide a share alike, or their members would take slots from each other without end.
//! See `codec/released.rs`.
//!
//! A line says who takes part, in the order of joining, and who holds which slot. `a2` is the node `a`
//! after its second start. Behind the colon stands what each member is to give and to take.

use std::ops::Range;

use super::super::assignment::{divide, member_name};
use crate::codec::released::{Line, check};
use crate::engine::state_machine::lease::{HeldLease, LeaseRow, SessionId};
use crate::engine::state_machine::task::ClaimId;
use crate::id::{NodeId, Version};

fn session(name: &str) -> SessionId {
    let [node, boot] = *name.as_bytes() else {
        panic!("{name}: a letter and a digit")
    };
    SessionId {
        node: NodeId::from_u64(node.into()),
        boot: [boot; 16],
        random: [0; 16],
    }
}

/// Computes what is behind the colon.
fn division(members: &[&str], slots: &[(u32, &str)]) -> String {
    let (first, last) = (slots[0].0, slots[slots.len() - 1].0);
    let range: Range<u32> = first..last + 1;
    let joined = members
        .iter()
        .map(|member| (member_name(&range, member), *member));
    let held = slots.iter().filter(|(_, holder)| *holder != "-");
    let held = held.map(|(slot, holder)| (slot.to_string(), *holder));
    let lease = |((name, holder), at): ((String, &str), u64)| {
        let held = HeldLease {
            session: session(holder),
            claim: ClaimId([0; 16]),
            holder: holder.into(),
        };
        let changed = Version::new(at);
        let held = Some(held);
        (name, LeaseRow { changed, held })
    };
    let mut leases: Vec<_> = joined.chain(held).zip(1..).map(lease).collect();
    leases.sort_by(|(one, _), (other, _)| one.cmp(other));
    let moves = members.iter().map(|member| {
        let moves = divide(&range, &leases, session(member));
        let give = moves.give.iter().map(|slot| format!(" -{slot}"));
        let take = moves.take.iter().map(|slot| format!(" +{slot}"));
        format!("{member}{}", give.chain(take).collect::<String>())
    });
    moves.collect::<Vec<_>>().join(", ")
}

#[test]
fn members_of_all_releases_divide_a_share_alike() {
    let text = include_str!("../released.txt");
    let lines = text.lines().map(|line| -> Line {
        let (case, _) = line.split_once(": ").unwrap();
        let (members, slots) = case.split_once(" | ").unwrap();
        let slots = slots.split(' ').map(|slot| {
            let (slot, holder) = slot.split_once('=').unwrap();
            (slot.parse().unwrap(), holder)
        });
        let members: Vec<&str> = members.split(' ').collect();
        let moves = division(&members, &slots.collect::<Vec<_>>());
        (case.into(), moves)
    });
    let lines: Vec<Line> = lines.collect();
    assert!(lines.len() >= 50);
    check("src/lease/released.txt", text, &lines);
}
