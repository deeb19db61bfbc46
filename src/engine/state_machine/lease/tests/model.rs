//! Tests of individual lease steps, and random histories against a naive reference model.

use std::collections::BTreeMap;

use super::super::table::{LeaseTotals, NAMES_MAX, totals};
use super::super::*;
use crate::engine::state_machine::generate::Lcg;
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
struct LeaseFixture {
    state: State,
    version: u64,
}

impl LeaseFixture {
    fn acquire(&self, session: SessionId, name: &str, n: u64) -> LeaseCommand {
        let request = Acquire {
            name: name.into(),
            claim: claim(n),
            holder: "host".into(),
            ttl_ms: TTL_MS_MIN,
            read_version: Version::new(self.version),
        };
        let step = LeaseStep::Acquire(request);
        LeaseCommand { session, step }
    }

    fn apply(&mut self, command: &LeaseCommand) -> bool {
        self.version += 1;
        let version = Version::new(self.version);
        apply(&mut self.state, namespace(), version, command).unwrap()
    }

    fn release(&mut self, session: SessionId, name: &str, n: u64) -> bool {
        let (name, claim) = (name.into(), claim(n));
        let step = LeaseStep::Release { name, claim };
        self.apply(&LeaseCommand { session, step })
    }

    fn end(&mut self, session: SessionId) -> bool {
        let step = LeaseStep::End;
        self.apply(&LeaseCommand { session, step })
    }

    /// Returns the claim that holds the lease, and its fencing token.
    fn held(&self, name: &str) -> Option<(ClaimId, u64)> {
        let lease = get(&self.state, namespace(), name).unwrap();
        Some((lease.held?.claim, lease.changed.as_u64()))
    }

    /// Asserts the invariants that hold for all rows after any command.
    fn check(&self) {
        let keys_in = |table: u8| self.state.keys().filter(move |key| key[0] == table);
        let (mut held, mut names) = (Vec::new(), 0);
        for key in keys_in(LEASE) {
            let name = String::from_utf8(rows::key_suffix(key).to_vec()).unwrap();
            let lease: LeaseRow = rows::unpack(&self.state[key]).unwrap();
            assert!(lease.changed.as_u64() <= self.version);
            held.extend(lease.held.map(|held| (held.session, name)));
            names += 1;
        }
        let counted = LeaseTotals {
            names,
            held: held.len() as u64,
            purged: totals(&self.state, namespace()).unwrap().purged,
        };
        assert_eq!(totals(&self.state, namespace()).unwrap(), counted);
        assert_eq!(held_count(&self.state, namespace()), Ok(counted.held));
        assert_eq!(keys_in(SESSION_LEASE).count(), held.len());
        let sessions = sessions(&self.state, Vec::new()).unwrap().0.into_iter();
        let mut sessions: Vec<_> = sessions.map(|(_, session, _)| session).collect();
        let mut holding: Vec<_> = held.into_iter().map(|(session, _)| session).collect();
        holding.sort();
        holding.dedup();
        sessions.sort();
        assert_eq!(
            sessions, holding,
            "a session exists exactly while it holds leases"
        );
        assert_eq!(keys_in(SESSION).count(), holding.len());
    }
}

#[test]
fn lease_has_one_holder_until_released_and_tokens_increase() {
    let (mut fixture, a, b) = (LeaseFixture::default(), session(1, 1), session(2, 1));
    assert!(fixture.apply(&fixture.acquire(a, "x", 1)));
    assert!(
        !fixture.apply(&fixture.acquire(b, "x", 2)),
        "the lease is held"
    );
    assert!(
        !fixture.apply(&fixture.acquire(a, "x", 3)),
        "even for another claim of the same session"
    );
    fixture.release(b, "x", 2); // Not the holder's claim.
    assert_eq!(fixture.held("x"), Some((claim(1), 1)));
    assert!(fixture.release(a, "x", 1));
    assert!(fixture.apply(&fixture.acquire(b, "x", 4)));
    assert_eq!(fixture.held("x"), Some((claim(4), 6)));
    fixture.check();
}

#[test]
fn only_holding_session_and_claim_see_acquired() {
    let (mut fixture, a, b) = (LeaseFixture::default(), session(1, 1), session(2, 1));
    fixture.apply(&fixture.acquire(a, "x", 1));
    let lease = get(&fixture.state, namespace(), "x").unwrap();
    let state_for = |session, n| match fixture.acquire(session, "x", n).step {
        LeaseStep::Acquire(request) => lease.state_for(&session, &request),
        other => panic!("{other:?}"),
    };
    assert_eq!(state_for(a, 1), LeaseState::Acquired(Version::new(1)));
    assert_eq!(state_for(a, 2), LeaseState::Held);
    assert_eq!(state_for(b, 1), LeaseState::Held);
}

#[test]
fn lease_name_allows_no_control_character_except_internal_prefix() {
    let (fixture, session) = (LeaseFixture::default(), session(1, 1));
    for (name, expected) in [
        ("x".into(), true),
        (format!("{INTERNAL_PREFIX}x"), true),
        (format!("x{INTERNAL_PREFIX}"), false),
        (String::new(), false),
    ] {
        assert_eq!(fixture.acquire(session, &name, 1).check().is_ok(), expected);
        let claim = claim(1);
        let step = LeaseStep::Release { name, claim };
        assert_eq!(LeaseCommand { session, step }.check().is_ok(), expected);
    }
}

#[test]
fn late_duplicate_acquire_has_no_effect() {
    let (mut fixture, a, b) = (LeaseFixture::default(), session(1, 1), session(2, 1));
    let first = fixture.acquire(a, "x", 1);
    fixture.apply(&first);
    assert!(!fixture.apply(&first), "already acquired");
    fixture.release(a, "x", 1);
    assert!(!fixture.apply(&first));
    // The release overtakes the acquisition.
    let early = fixture.acquire(a, "y", 2);
    fixture.release(a, "y", 2);
    assert!(!fixture.apply(&early));
    // The session has ended.
    let old = fixture.acquire(b, "z", 3);
    fixture.apply(&old);
    assert!(fixture.end(b));
    assert!(!fixture.apply(&old) && !fixture.end(b));
    assert_eq!(["x", "y", "z"].map(|name| fixture.held(name)), [None; 3]);
    fixture.check();
}

#[test]
fn restarted_node_takes_over_its_lease_and_dead_process_is_fenced() {
    let (mut fixture, old, new) = (LeaseFixture::default(), session(1, 1), session(1, 2));
    fixture.apply(&fixture.acquire(old, "x", 1));
    let late = fixture.acquire(old, "x", 2);
    let stale = LeaseCommand {
        session: new,
        ..late.clone()
    };
    fixture.apply(&fixture.acquire(old, "y", 3));
    assert!(fixture.apply(&fixture.acquire(new, "x", 4)));
    assert_eq!(fixture.held("x"), Some((claim(4), 3)));
    assert!(!fixture.apply(&late) && !fixture.apply(&stale));
    assert_eq!(
        fixture.held("y"),
        Some((claim(3), 2)),
        "only the requested lease is taken over"
    );
    fixture.check();
}

#[test]
fn tombstones_are_purged_and_held_leases_stay() {
    let (mut fixture, a) = (LeaseFixture::default(), session(1, 1));
    let first = fixture.acquire(a, "late", 1);
    for n in 0..NAMES_MAX {
        fixture.apply(&fixture.acquire(a, &format!("{n}"), n));
        if n % 2 == 0 {
            fixture.release(a, &format!("{n}"), n);
        }
    }
    fixture.check();
    assert!(
        !fixture.apply(&fixture.acquire(a, "one more", 1)),
        "the namespace is full"
    );
    fixture.release(a, "1", 1);
    assert!(fixture.apply(&fixture.acquire(a, "one more", 1)));
    let totals = totals(&fixture.state, namespace()).unwrap();
    assert_eq!((totals.names, totals.held), (HELD_MAX, HELD_MAX));
    fixture.release(a, "3", 3);
    assert!(!fixture.apply(&first), "the command predates the purge");
    assert!(fixture.end(a));
    fixture.check();
}

/// The holder's session, claim and fencing token. The model pairs it with the version at which the
/// lease was last acquired or freed.
type Holder = Option<(SessionId, u64, u64)>;

#[test]
fn random_histories_match_reference_model() {
    for seed in 0_u64..300 {
        let mut rng = Lcg::new(seed);
        let mut fixture = LeaseFixture::default();
        let mut model: BTreeMap<String, (Holder, u64)> = BTreeMap::new();
        let (mut sent, mut last_token, mut purged) = (Vec::new(), BTreeMap::new(), 0);
        for n in 0..80 {
            let name = format!("lease {}", rng.below(3));
            let session = session(1 + rng.below(3), rng.below(2) as u8);
            let command = match rng.below(10) {
                0..5 => fixture.acquire(session, &name, n),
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
                // A late duplicate.
                _ if !sent.is_empty() => {
                    let late: &LeaseCommand = &sent[rng.below(sent.len() as u64) as usize];
                    late.clone()
                }
                _ => continue,
            };
            sent.push(command.clone());
            fixture.apply(&command);
            let now = fixture.version;
            match &command.step {
                LeaseStep::Acquire(request) => {
                    let (held, changed) =
                        model.get(&request.name).copied().unwrap_or((None, purged));
                    let is_dead = |holder: SessionId| {
                        holder.node == command.session.node && holder.boot != command.session.boot
                    };
                    let is_free = held.is_none_or(|(holder, ..)| is_dead(holder));
                    if is_free && changed <= request.read_version.as_u64() {
                        let n = u128::from_be_bytes(request.claim.0) as u64;
                        let held = Some((command.session, n, now));
                        model.insert(request.name.clone(), (held, now));
                    }
                }
                LeaseStep::Release {
                    name,
                    claim: released,
                } => match model.get_mut(name) {
                    None => purged = now,
                    Some((Some((_, n, _)), _)) if claim(*n) != *released => {}
                    Some(lease) => *lease = (None, now),
                },
                LeaseStep::End => {
                    for lease in model.values_mut() {
                        if lease
                            .0
                            .is_some_and(|(holder, ..)| holder == command.session)
                        {
                            *lease = (None, now);
                        }
                    }
                }
            }
            for (name, (held, _)) in &model {
                let held = held.map(|(_, n, token)| (claim(n), token));
                assert_eq!(fixture.held(name), held, "seed {seed}: {command:?}");
                if let Some((claim, token)) = held {
                    let last = last_token.insert(name.clone(), (token, claim));
                    let is_monotonic =
                        last.is_none_or(|last| last.0 < token || last == (token, claim));
                    assert!(is_monotonic, "seed {seed}: {name}");
                }
            }
            fixture.check();
        }
    }
}

#[test]
fn ttl_and_holder_name_are_bounded() {
    let is_valid = |ttl_ms, holder_bytes| {
        let mut command = LeaseFixture::default().acquire(session(1, 1), "x", 1);
        if let LeaseStep::Acquire(request) = &mut command.step {
            request.ttl_ms = ttl_ms;
            request.holder = "h".repeat(holder_bytes);
        }
        command.check().is_ok()
    };
    assert!(is_valid(TTL_MS_MIN, 1));
    assert!(is_valid(TTL_MS_MAX, 128));
    assert!(!is_valid(TTL_MS_MIN - 1, 1));
    assert!(!is_valid(TTL_MS_MAX + 1, 1));
    assert!(!is_valid(TTL_MS_MIN, 129));
}

#[test]
fn end_of_a_session_affects_exactly_its_leases() {
    let (mut fixture, a, b) = (LeaseFixture::default(), session(1, 1), session(2, 1));
    for (session, name) in [(a, "x"), (b, "y"), (a, "z")] {
        fixture.apply(&fixture.acquire(session, name, 1));
    }
    fixture.check();
    let (session, step) = (a, LeaseStep::End);
    let affected = affected_by(&fixture.state, namespace(), &LeaseCommand { session, step });
    assert_eq!(affected.unwrap(), ["x", "z"]);
}
