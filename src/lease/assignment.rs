//! Who is to hold which slots of a share. All members see the same leases, and come to the same
//! division without a word to each other.
//!
//! A member holds a lease that says so. With `n` slots and `k` members, the first `n % k` members
//! hold one slot more than the others. A member with too many gives some up, and a member with too
//! few takes free ones.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::engine::state_machine::lease::{INTERNAL, LeaseRow, SessionId};

/// What one member is to do.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Moves {
    pub(super) give: Vec<u32>,
    pub(super) take: Vec<u32>,
}

/// Each member of a share holds a lease. The name of that lease begins with this prefix.
fn member_prefix(slots: &Range<u32>) -> String {
    format!("{INTERNAL}{}..{}/", slots.start, slots.end)
}

/// The lease by which somebody takes part in a share. `unique`: no other member has it.
pub(super) fn member_name(slots: &Range<u32>, unique: &str) -> String {
    format!("{}{unique}", member_prefix(slots))
}

/// What `me` is to do, with these leases held.
pub(super) fn divide(slots: &Range<u32>, leases: &[(String, LeaseRow)], me: SessionId) -> Moves {
    let members = members(slots, leases);
    let Some(mine) = members.iter().position(|member| *member == me) else {
        return Moves::default();
    };
    // After a restart, the new process takes over the slots of the old process.
    let owner = |session: &SessionId| {
        let same = members.iter().position(|member| member == session);
        same.or_else(|| members.iter().position(|m| m.is_of_other_boot(session)))
    };
    let holders = leases.iter().filter_map(|(name, lease)| {
        let session = lease.held.as_ref()?.session;
        Some((name.as_str(), session))
    });
    let holders: BTreeMap<&str, SessionId> = holders.collect();
    let (mut free, mut held, mut left_behind) = (Vec::new(), Vec::new(), Vec::new());
    let mut counts = vec![0; members.len()];
    for slot in slots.clone() {
        let Some(session) = holders.get(slot.to_string().as_str()) else {
            free.push(slot);
            continue;
        };
        let owner = owner(session);
        if let Some(owner) = owner {
            counts[owner] += 1;
        }
        if *session == me {
            held.push(slot);
        } else if owner == Some(mine) {
            left_behind.push(slot);
        }
    }
    let part = |member: usize| {
        let (slots, members) = (slots.len(), members.len());
        slots / members + usize::from(member < slots % members)
    };
    let lacks = |member: usize| part(member).saturating_sub(counts[member]);
    // Those before this member take the first free ones.
    let before = (0..mine).map(lacks).sum();
    let mut take: Vec<u32> = free.into_iter().skip(before).take(lacks(mine)).collect();
    let keep = part(mine).min(held.len());
    let give = held.split_off(keep);
    left_behind.truncate(part(mine) - keep);
    take.append(&mut left_behind);
    Moves { give, take }
}

/// In the order in which they came.
fn members(slots: &Range<u32>, leases: &[(String, LeaseRow)]) -> Vec<SessionId> {
    let prefix = member_prefix(slots);
    let there = leases.iter().filter_map(|(name, lease)| {
        let held = lease.held.as_ref().filter(|_| name.starts_with(&prefix))?;
        Some((lease.changed, held.session))
    });
    let mut there: Vec<_> = there.collect();
    there.sort_unstable();
    let all = there.clone();
    // The process before the last start of a node is dead.
    let is_dead = |(at, session): &(_, SessionId)| {
        let mut later = all.iter().filter(|(later, _)| later > at);
        later.any(|(_, other)| other.is_of_other_boot(session))
    };
    there.retain(|member| !is_dead(member));
    there.into_iter().map(|(_, session)| session).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::state_machine::lease::HeldLease;
    use crate::engine::state_machine::task::ClaimId;
    use crate::id::{NodeId, Version};

    const SLOTS: Range<u32> = 0..64;

    fn session(node: u64, boot: u8) -> SessionId {
        SessionId {
            node: NodeId::from_u64(node),
            boot: [boot; 16],
            random: [0; 16],
        }
    }

    /// The leases of a namespace, as plainly as they can be told.
    #[derive(Default)]
    struct World {
        leases: BTreeMap<String, LeaseRow>,
        version: u64,
    }

    impl World {
        fn put(&mut self, name: String, session: SessionId) {
            self.version += 1;
            let lease = LeaseRow {
                changed: Version::new(self.version),
                held: Some(HeldLease {
                    session,
                    claim: ClaimId([0; 16]),
                    holder: String::new(),
                }),
            };
            self.leases.insert(name, lease);
        }

        fn join(&mut self, session: SessionId) {
            let unique = format!("{:?}", session);
            self.put(member_name(&SLOTS, &unique), session);
        }

        fn end(&mut self, session: SessionId) {
            let is_other = |lease: &LeaseRow| lease.held.as_ref().unwrap().session != session;
            self.leases.retain(|_, lease| is_other(lease));
        }

        fn moves(&self, me: SessionId) -> Moves {
            let leases: Vec<_> = self.leases.clone().into_iter().collect();
            divide(&SLOTS, &leases, me)
        }

        /// Everybody does what it is to do, until there is nothing to do. Returns how many slots
        /// were taken.
        fn settle(&mut self, members: &[SessionId]) -> usize {
            let mut taken = 0;
            for _ in 0..4 {
                let moves: Vec<Moves> = members.iter().map(|me| self.moves(*me)).collect();
                for (me, moves) in members.iter().zip(moves) {
                    for slot in moves.give {
                        let lease = self.leases.remove(&slot.to_string()).unwrap();
                        assert_eq!(lease.held.unwrap().session, *me, "it gives its own");
                    }
                    taken += moves.take.len();
                    for slot in moves.take {
                        let before = self.leases.get(&slot.to_string());
                        let before = before.map(|lease| lease.held.as_ref().unwrap().session);
                        assert!(before.is_none_or(|before| before.is_of_other_boot(me)));
                        self.put(slot.to_string(), *me);
                    }
                }
            }
            assert!(members.iter().all(|me| self.moves(*me) == Moves::default()));
            taken
        }

        fn held(&self, session: SessionId) -> usize {
            let slots = SLOTS.filter_map(|slot| self.leases.get(&slot.to_string()));
            let is_own = |lease: &&LeaseRow| lease.held.as_ref().unwrap().session == session;
            slots.filter(is_own).count()
        }
    }

    #[test]
    fn slots_stay_evenly_divided_while_members_come_and_go() {
        let (mut world, [a, b, c]) = (World::default(), [1, 2, 3].map(|node| session(node, 1)));
        world.join(a);
        assert_eq!(world.settle(&[a]), 64);
        world.join(b);
        assert_eq!(world.settle(&[a, b]), 32, "no more than need to move");
        world.join(c);
        assert_eq!(world.settle(&[a, b, c]), 21);
        assert_eq!([a, b, c].map(|one| world.held(one)), [22, 21, 21]);
        world.end(a);
        assert_eq!(world.settle(&[b, c]), 22);
        assert_eq!([b, c].map(|one| world.held(one)), [32, 32]);
        assert_eq!(
            world.moves(a),
            Moves::default(),
            "it takes no part any more"
        );
    }

    #[test]
    fn restarted_member_takes_its_own_slots_and_nothing_else_moves() {
        let (mut world, [a, b]) = (World::default(), [1, 2].map(|node| session(node, 1)));
        world.join(a);
        world.join(b);
        world.settle(&[a, b]);
        let a_again = session(1, 2);
        world.join(a_again);
        assert_eq!(world.settle(&[b, a_again]), 32);
        assert_eq!([b, a_again].map(|one| world.held(one)), [32, 32]);
    }

    #[test]
    fn slot_that_somebody_else_holds_is_left_alone() {
        let (mut world, a, other) = (World::default(), session(1, 1), session(9, 1));
        world.put("7".into(), other);
        world.join(a);
        assert_eq!(world.settle(&[a]), 63);
        assert_eq!(world.held(other), 1);
    }

    #[test]
    fn more_members_than_slots_leave_some_with_none() {
        let mut world = World::default();
        let members: Vec<_> = (1..=70).map(|node| session(node, 1)).collect();
        members.iter().for_each(|member| world.join(*member));
        world.settle(&members);
        let held: Vec<usize> = members.iter().map(|member| world.held(*member)).collect();
        assert_eq!(held, [[1; 64].as_slice(), &[0; 6]].concat());
    }
}
