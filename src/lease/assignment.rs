//! Deterministic rebalancing of a share's slots among its members.
//!
//! Every member computes the same assignment from the same leases, so members never coordinate
//! directly. Membership is itself a lease. With `n` slots and `k` members, the `n % k` oldest
//! members get one slot more than the others. A member above its quota releases slots, and a member
//! below it acquires free ones.
//!
//! The slots are indexed by their holders, so the cost of a change does not depend on their number.
//!
//! Invariant: all releases compute the same assignment (see `released.txt`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::engine::state_machine::lease::{INTERNAL_PREFIX, LeaseRow, SessionId};
use crate::id::Version;

/// The slots that one member must release and acquire.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Moves {
    pub(super) release: Vec<u32>,
    pub(super) acquire: Vec<u32>,
}

/// Returns the common prefix of the names of a share's membership leases.
fn member_prefix(slots: &Range<u32>) -> String {
    format!("{INTERNAL_PREFIX}{}..{}/", slots.start, slots.end)
}

/// Returns the name of a membership lease. `member_id` must be unique within the share.
pub(super) fn member_name(slots: &Range<u32>, member_id: &str) -> String {
    format!("{}{member_id}", member_prefix(slots))
}

/// A copy of the leases that decide a share's assignment.
pub(super) struct Assignment {
    slots: Range<u32>,
    /// The held membership leases by name, with the versions at which their members joined.
    members: BTreeMap<String, (Version, SessionId)>,
    holders: BTreeMap<u32, SessionId>,
    /// The inverse of `holders`. No set is empty.
    held_by: BTreeMap<SessionId, BTreeSet<u32>>,
    free: BTreeSet<u32>,
}

impl Assignment {
    /// Creates the copy of a namespace in which no lease is held.
    pub(super) fn new(slots: Range<u32>) -> Self {
        Self {
            free: slots.clone().collect(),
            slots,
            members: BTreeMap::new(),
            holders: BTreeMap::new(),
            held_by: BTreeMap::new(),
        }
    }

    /// Records the current rows of these leases, and ignores those that are no part of the share.
    pub(super) fn update(&mut self, leases: &[(String, LeaseRow)]) {
        let prefix = member_prefix(&self.slots);
        for (name, lease) in leases {
            let holder = lease.held.as_ref().map(|held| held.session);
            if let Some(slot) = self.slot_named(name) {
                self.set_holder(slot, holder);
            } else if name.starts_with(&prefix) {
                match holder {
                    Some(session) => self.members.insert(name.clone(), (lease.changed, session)),
                    None => self.members.remove(name),
                };
            }
        }
    }

    /// Returns the slot whose lease has this name. `07` and `+7` are not the names of slot 7.
    fn slot_named(&self, name: &str) -> Option<u32> {
        let slot: u32 = name.parse().ok()?;
        (self.slots.contains(&slot) && slot.to_string() == name).then_some(slot)
    }

    fn set_holder(&mut self, slot: u32, holder: Option<SessionId>) {
        if let Some(previous) = self.holders.remove(&slot)
            && let Some(held) = self.held_by.get_mut(&previous)
        {
            held.remove(&slot);
            if held.is_empty() {
                self.held_by.remove(&previous);
            }
        }

        if let Some(session) = holder {
            self.free.remove(&slot);
            self.holders.insert(slot, session);
            self.held_by.entry(session).or_default().insert(slot);
        } else {
            self.free.insert(slot);
        }
    }

    /// Computes the moves of member `local`.
    pub(super) fn moves(&self, local: SessionId) -> Moves {
        let members = self.live_members();
        let Some(local_index) = members.iter().position(|member| *member == local) else {
            return Moves::default();
        };

        // Finds the index of the member that a session's slots count for. A restarted node inherits
        // the slots of its previous process.
        let owner_of = |session: &SessionId| {
            let exact = members.iter().position(|member| member == session);
            exact.or_else(|| {
                members
                    .iter()
                    .position(|member| member.is_other_boot_of(session))
            })
        };

        // Count each member's slots, and list the ones that this member could take over.
        let mut inherited = BTreeSet::new();
        let mut counts = vec![0; members.len()];
        for (session, slots) in &self.held_by {
            let Some(owner) = owner_of(session) else {
                continue;
            };
            counts[owner] += slots.len();
            if owner == local_index && *session != local {
                inherited.extend(slots.iter().copied());
            }
        }

        let base_quota = self.slots.len() / members.len();
        let remainder = self.slots.len() % members.len();
        let quota = |member: usize| {
            if member < remainder {
                base_quota + 1
            } else {
                base_quota
            }
        };
        let deficit = |member: usize| quota(member).saturating_sub(counts[member]);

        // Older members take the first free slots, so skip those to avoid contention.
        let reserved = (0..local_index).map(deficit).sum();
        let free = self.free.iter().copied().skip(reserved);
        let mut acquire: Vec<u32> = free.take(deficit(local_index)).collect();

        // Keep the lowest held slots up to the quota, and take over inherited slots for the rest of
        // it. Inherited slots are in `counts`, so the deficit above has already allowed for them.
        let none = BTreeSet::new();
        let held = self.held_by.get(&local).unwrap_or(&none);
        let keep_count = quota(local_index).min(held.len());
        let excess = held.iter().rev().take(held.len() - keep_count);
        let mut release: Vec<u32> = excess.copied().collect();
        release.reverse();
        acquire.extend(inherited.into_iter().take(quota(local_index) - keep_count));

        Moves { release, acquire }
    }

    /// Returns the live members, oldest first.
    fn live_members(&self) -> Vec<SessionId> {
        let mut members: Vec<_> = self.members.values().copied().collect();
        members.sort_unstable();

        // A member is dead if a later process of the same node has joined.
        let is_dead = |(joined_at, session): &(Version, SessionId)| {
            let mut later = self.members.values().filter(|(later, _)| later > joined_at);
            later.any(|(_, other)| other.is_other_boot_of(session))
        };
        members.retain(|member| !is_dead(member));

        members.into_iter().map(|(_, session)| session).collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::engine::state_machine::lease::HeldLease;
    use crate::engine::state_machine::task::ClaimId;
    use crate::id::NodeId;

    const SLOTS: Range<u32> = 0..64;

    fn session(node: u64, boot: u8) -> SessionId {
        SessionId {
            node: NodeId::from_u64(node),
            boot: [boot; 16],
            random: [0; 16],
        }
    }

    /// A minimal model of a namespace's leases.
    #[derive(Default)]
    struct Namespace {
        leases: BTreeMap<String, LeaseRow>,
        version: u64,
    }

    impl Namespace {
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
            let member_id = format!("{:?}", session);
            self.put(member_name(&SLOTS, &member_id), session);
        }

        fn end(&mut self, session: SessionId) {
            let is_other = |lease: &LeaseRow| lease.held.as_ref().unwrap().session != session;
            self.leases.retain(|_, lease| is_other(lease));
        }

        fn moves(&self, member: SessionId) -> Moves {
            let leases: Vec<_> = self.leases.clone().into_iter().collect();
            let mut assignment = Assignment::new(SLOTS);
            assignment.update(&leases);
            assignment.moves(member)
        }

        /// Applies every member's moves until none are left. Returns how many slots were acquired.
        fn settle(&mut self, members: &[SessionId]) -> usize {
            let mut acquired = 0;
            for _ in 0..4 {
                let moves: Vec<Moves> = members.iter().map(|member| self.moves(*member)).collect();
                for (member, moves) in members.iter().zip(moves) {
                    for slot in moves.release {
                        let lease = self.leases.remove(&slot.to_string()).unwrap();
                        assert_eq!(
                            lease.held.unwrap().session,
                            *member,
                            "a member releases only its own slots"
                        );
                    }
                    acquired += moves.acquire.len();
                    for slot in moves.acquire {
                        let previous = self.leases.get(&slot.to_string());
                        let previous = previous.map(|lease| lease.held.as_ref().unwrap().session);
                        assert!(previous.is_none_or(|previous| previous.is_other_boot_of(member)));
                        self.put(slot.to_string(), *member);
                    }
                }
            }
            assert!(
                members
                    .iter()
                    .all(|member| self.moves(*member) == Moves::default())
            );
            acquired
        }

        fn held(&self, session: SessionId) -> usize {
            let slots = SLOTS.filter_map(|slot| self.leases.get(&slot.to_string()));
            let is_own = |lease: &&LeaseRow| lease.held.as_ref().unwrap().session == session;
            slots.filter(is_own).count()
        }
    }

    #[test]
    fn slots_stay_balanced_as_members_join_and_leave() {
        let (mut namespace, [a, b, c]) =
            (Namespace::default(), [1, 2, 3].map(|node| session(node, 1)));
        namespace.join(a);
        assert_eq!(namespace.settle(&[a]), 64);
        namespace.join(b);
        assert_eq!(namespace.settle(&[a, b]), 32, "movement is minimal");
        namespace.join(c);
        assert_eq!(namespace.settle(&[a, b, c]), 21);
        assert_eq!([a, b, c].map(|member| namespace.held(member)), [22, 21, 21]);
        namespace.end(a);
        assert_eq!(namespace.settle(&[b, c]), 22);
        assert_eq!([b, c].map(|member| namespace.held(member)), [32, 32]);
        assert_eq!(
            namespace.moves(a),
            Moves::default(),
            "a former member has no moves"
        );
    }

    #[test]
    fn restarted_member_takes_its_own_slots_and_nothing_else_moves() {
        let (mut namespace, [a, b]) = (Namespace::default(), [1, 2].map(|node| session(node, 1)));
        namespace.join(a);
        namespace.join(b);
        namespace.settle(&[a, b]);
        let a_restarted = session(1, 2);
        namespace.join(a_restarted);
        assert_eq!(namespace.settle(&[b, a_restarted]), 32);
        assert_eq!(
            [b, a_restarted].map(|member| namespace.held(member)),
            [32, 32]
        );
    }

    #[test]
    fn updates_give_the_same_moves_as_a_listing() {
        let rng = &mut StdRng::seed_from_u64(1);
        let sessions = [(1, 1), (1, 2), (2, 1), (3, 1)].map(|(node, boot)| session(node, boot));
        let (mut namespace, mut assignment) = (Namespace::default(), Assignment::new(SLOTS));

        for step in 0..2_000 {
            let holder = sessions[rng.random_range(0..sessions.len())];
            let name = match rng.random_range(0..8) {
                0 => member_name(&SLOTS, &format!("{holder:?}")),
                _ => rng.random_range(0..SLOTS.end + 2).to_string(),
            };
            if rng.random_bool(0.7) {
                namespace.put(name.clone(), holder);
            } else {
                namespace.leases.remove(&name);
            }

            let row = namespace.leases.get(&name).cloned().unwrap_or_default();
            assignment.update(&[(name, row)]);
            assert_eq!(assignment.moves(holder), namespace.moves(holder), "{step}");
        }
    }

    #[test]
    fn other_spellings_of_a_number_are_no_slots() {
        let (mut namespace, a, other) = (Namespace::default(), session(1, 1), session(9, 1));
        namespace.put("07".into(), other);
        namespace.put("+8".into(), other);
        namespace.join(a);
        assert_eq!(namespace.settle(&[a]), 64);
    }

    #[test]
    fn slot_held_by_non_member_is_left_alone() {
        let (mut namespace, a, other) = (Namespace::default(), session(1, 1), session(9, 1));
        namespace.put("7".into(), other);
        namespace.join(a);
        assert_eq!(namespace.settle(&[a]), 63);
        assert_eq!(namespace.held(other), 1);
    }

    #[test]
    fn more_members_than_slots_leave_some_with_none() {
        let mut namespace = Namespace::default();
        let members: Vec<_> = (1..=70).map(|node| session(node, 1)).collect();
        members.iter().for_each(|member| namespace.join(*member));
        namespace.settle(&members);
        let held: Vec<usize> = members
            .iter()
            .map(|member| namespace.held(*member))
            .collect();
        assert_eq!(held, [[1; 64].as_slice(), &[0; 6]].concat());
    }
}
