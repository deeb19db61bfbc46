//! Any history of leases, compared with a model that is as plain as can be.

use std::collections::BTreeMap;

use super::super::table::{LeaseTotals, NAMES_MAX, totals};
use super::super::*;
use crate::engine::state_machine::generate::Chance;
use crate::engine::state_machine::rows::{self, LEASE, SESSION, SESSION_LEASE};

type State = BTreeMap<Vec<u8>, Vec<u8>>;

fn namespace() -> GroupId {
    GroupId::of_leases("tests")
}

fn session(node: u64, boot: u8) -> SessionId {
    SessionId {
        node: NodeId::from_u64(node),
        boot: [boot; 16],
        random: [0; 16],
    }
}

fn claim(n: u64) -> ClaimId {
    ClaimId(u128::from(n).to_be_bytes())
}

#[derive(Default)]
struct Story {
    state: State,
    version: u64,
}

impl Story {
    fn acquire(&self, session: SessionId, name: &str, n: u64) -> LeaseCommand {
        let ask = Acquire {
            name: name.into(),
            claim: claim(n),
            holder: "host".into(),
            ttl_ms: TTL_MS_MIN,
            seen: Version::new(self.version),
        };
        let step = LeaseStep::Acquire(ask);
        LeaseCommand { session, step }
    }

    fn put(&mut self, command: &LeaseCommand) -> bool {
        self.version += 1;
        let version = Version::new(self.version);
        apply(&mut self.state, namespace(), version, command).unwrap()
    }

    fn release(&mut self, session: SessionId, name: &str, n: u64) -> bool {
        let (name, claim) = (name.into(), claim(n));
        let step = LeaseStep::Release { name, claim };
        self.put(&LeaseCommand { session, step })
    }

    fn end(&mut self, session: SessionId) -> bool {
        let step = LeaseStep::End;
        self.put(&LeaseCommand { session, step })
    }

    /// The claim that holds a lease, and its token.
    fn held(&self, name: &str) -> Option<(ClaimId, u64)> {
        let lease = get(&self.state, namespace(), name).unwrap();
        Some((lease.held?.claim, lease.changed.as_u64()))
    }

    /// What must hold of all rows after any command.
    fn check(&self) {
        let of = |table: u8| self.state.keys().filter(move |key| key[0] == table);
        let (mut held, mut names) = (Vec::new(), 0);
        for key in of(LEASE) {
            let name = String::from_utf8(rows::rest_of(key).to_vec()).unwrap();
            let lease: LeaseRow = rows::unpack(&self.state[key]).unwrap();
            assert!(lease.changed.as_u64() <= self.version);
            held.extend(lease.held.map(|held| (held.session, name)));
            names += 1;
        }
        let found = LeaseTotals {
            names,
            held: held.len() as u64,
            forgotten: totals(&self.state, namespace()).unwrap().forgotten,
        };
        assert_eq!(totals(&self.state, namespace()).unwrap(), found);
        assert_eq!(of(SESSION_LEASE).count(), held.len());
        let sessions = sessions(&self.state).unwrap().into_iter();
        let mut sessions: Vec<_> = sessions.map(|(_, session, _)| session).collect();
        let mut holding: Vec<_> = held.into_iter().map(|(session, _)| session).collect();
        holding.sort();
        holding.dedup();
        sessions.sort();
        assert_eq!(sessions, holding, "a session is there while it has leases");
        assert_eq!(of(SESSION).count(), holding.len());
    }
}

#[test]
fn lease_has_one_holder_until_it_is_released_and_tokens_grow() {
    let (mut story, a, b) = (Story::default(), session(1, 1), session(2, 1));
    assert!(story.put(&story.acquire(a, "x", 1)));
    assert!(!story.put(&story.acquire(b, "x", 2)), "it is held");
    assert!(
        !story.put(&story.acquire(a, "x", 3)),
        "also by another claim"
    );
    story.release(b, "x", 2); // It is not theirs.
    assert_eq!(story.held("x"), Some((claim(1), 1)));
    assert!(story.release(a, "x", 1));
    assert!(story.put(&story.acquire(b, "x", 4)));
    assert_eq!(story.held("x"), Some((claim(4), 6)));
    story.check();
}

#[test]
fn only_the_claim_of_the_holding_session_is_told_that_it_has_the_lease() {
    let (mut story, a, b) = (Story::default(), session(1, 1), session(2, 1));
    story.put(&story.acquire(a, "x", 1));
    let lease = get(&story.state, namespace(), "x").unwrap();
    let standing = |session, n| match story.acquire(session, "x", n).step {
        LeaseStep::Acquire(ask) => lease.standing(&session, &ask),
        other => panic!("{other:?}"),
    };
    assert_eq!(standing(a, 1), LeaseStanding::Acquired(Version::new(1)));
    assert_eq!(standing(a, 2), LeaseStanding::Held);
    assert_eq!(standing(b, 1), LeaseStanding::Held);
}

#[test]
fn name_of_a_lease_has_no_control_character_but_the_internal_mark() {
    let (story, session) = (Story::default(), session(1, 1));
    for (name, is_good) in [
        ("x".into(), true),
        (format!("{INTERNAL}x"), true),
        (format!("x{INTERNAL}"), false),
        (String::new(), false),
    ] {
        assert_eq!(story.acquire(session, &name, 1).check().is_ok(), is_good);
        let claim = claim(1);
        let step = LeaseStep::Release { name, claim };
        assert_eq!(LeaseCommand { session, step }.check().is_ok(), is_good);
    }
}

#[test]
fn late_copy_of_an_acquisition_acquires_nothing() {
    let (mut story, a, b) = (Story::default(), session(1, 1), session(2, 1));
    let first = story.acquire(a, "x", 1);
    story.put(&first);
    assert!(!story.put(&first), "it is so already");
    story.release(a, "x", 1);
    assert!(!story.put(&first));
    // Released before it was ever acquired.
    let early = story.acquire(a, "y", 2);
    story.release(a, "y", 2);
    assert!(!story.put(&early));
    // Its session has ended.
    let old = story.acquire(b, "z", 3);
    story.put(&old);
    assert!(story.end(b));
    assert!(!story.put(&old) && !story.end(b));
    assert_eq!(["x", "y", "z"].map(|name| story.held(name)), [None; 3]);
    story.check();
}

#[test]
fn restarted_node_takes_over_its_own_lease_and_the_dead_process_does_not_take_it_back() {
    let (mut story, old, new) = (Story::default(), session(1, 1), session(1, 2));
    story.put(&story.acquire(old, "x", 1));
    let late = story.acquire(old, "x", 2);
    let unaware = LeaseCommand {
        session: new,
        ..late.clone()
    };
    story.put(&story.acquire(old, "y", 3));
    assert!(story.put(&story.acquire(new, "x", 4)));
    assert_eq!(story.held("x"), Some((claim(4), 3)));
    assert!(!story.put(&late) && !story.put(&unaware));
    assert_eq!(
        story.held("y"),
        Some((claim(3), 2)),
        "only what it asks for"
    );
    story.check();
}

#[test]
fn free_leases_make_room_and_held_ones_stay() {
    let (mut story, a) = (Story::default(), session(1, 1));
    let first = story.acquire(a, "late", 1);
    for n in 0..NAMES_MAX {
        story.put(&story.acquire(a, &format!("{n}"), n));
        if n % 2 == 0 {
            story.release(a, &format!("{n}"), n);
        }
    }
    story.check();
    assert!(!story.put(&story.acquire(a, "one more", 1)), "it is full");
    story.release(a, "1", 1);
    assert!(story.put(&story.acquire(a, "one more", 1)));
    let totals = totals(&story.state, namespace()).unwrap();
    assert_eq!((totals.names, totals.held), (HELD_MAX, HELD_MAX));
    story.release(a, "3", 3);
    assert!(!story.put(&first), "it has not seen what was forgotten");
    assert!(story.end(a));
    story.check();
}

/// Session, claim and token. In the model it stands beside the version at which the lease was
/// acquired or freed.
type Holder = Option<(SessionId, u64, u64)>;

#[test]
fn any_history_agrees_with_the_naive_model() {
    for seed in 0_u64..300 {
        let mut rng = Chance::new(seed);
        let mut story = Story::default();
        let mut model: BTreeMap<String, (Holder, u64)> = BTreeMap::new();
        let (mut sent, mut last_token, mut forgotten) = (Vec::new(), BTreeMap::new(), 0);
        for n in 0..80 {
            let name = format!("lease {}", rng.below(3));
            let session = session(1 + rng.below(3), rng.below(2) as u8);
            let command = match rng.below(10) {
                0..5 => story.acquire(session, &name, n),
                5..7 => {
                    let held = model.get(&name).and_then(|(held, _)| *held);
                    let claim = claim(held.map_or(n, |(_, n, _)| n));
                    let step = LeaseStep::Release { name, claim };
                    LeaseCommand { session, step }
                }
                7 => LeaseCommand {
                    session,
                    step: LeaseStep::End,
                },
                // A copy that comes late.
                _ if !sent.is_empty() => {
                    let late: &LeaseCommand = &sent[rng.below(sent.len() as u64) as usize];
                    late.clone()
                }
                _ => continue,
            };
            sent.push(command.clone());
            story.put(&command);
            let now = story.version;
            match &command.step {
                LeaseStep::Acquire(ask) => {
                    let (held, changed) =
                        model.get(&ask.name).copied().unwrap_or((None, forgotten));
                    let is_dead = |of: SessionId| {
                        of.node == command.session.node && of.boot != command.session.boot
                    };
                    let is_free = held.is_none_or(|(of, ..)| is_dead(of));
                    if is_free && changed <= ask.seen.as_u64() {
                        let n = u128::from_be_bytes(ask.claim.0) as u64;
                        let held = Some((command.session, n, now));
                        model.insert(ask.name.clone(), (held, now));
                    }
                }
                LeaseStep::Release { name, claim: of } => match model.get_mut(name) {
                    None => forgotten = now,
                    Some((Some((_, n, _)), _)) if claim(*n) != *of => {}
                    Some(lease) => *lease = (None, now),
                },
                LeaseStep::End => {
                    for lease in model.values_mut() {
                        if lease.0.is_some_and(|(of, ..)| of == command.session) {
                            *lease = (None, now);
                        }
                    }
                }
            }
            for (name, (held, _)) in &model {
                let held = held.map(|(_, n, token)| (claim(n), token));
                assert_eq!(story.held(name), held, "seed {seed}: {command:?}");
                if let Some((claim, token)) = held {
                    let last = last_token.insert(name.clone(), (token, claim));
                    let grows = last.is_none_or(|last| last.0 < token || last == (token, claim));
                    assert!(grows, "seed {seed}: {name}");
                }
            }
            story.check();
        }
    }
}
