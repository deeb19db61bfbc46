use super::*;
use crate::engine::transport::PeerKey;

const SECOND: Duration = Duration::from_secs(1);

/// The disk that the voter `c` has lost.
const OLD: u64 = 3;
/// The empty disk that runs as `c`.
const NEW: u64 = 13;

fn id(id: u64) -> NodeId {
    NodeId::from_u64(id)
}

fn member(number: u64, name: &str) -> Member {
    Member {
        id: id(number),
        name: name.into(),
        addr: format!("{name}:7400"),
        key: PeerKey([0; 32]),
    }
}

fn candidate(number: u64) -> Candidate {
    Candidate {
        member: member(number, "c"),
        consents: Some(true),
        answers_at_address: true,
    }
}

/// What the leader `a` sees of the voters `a`, `b` and `c`.
#[derive(Clone)]
struct View {
    term: u64,
    members: Members,
    connected: BTreeSet<NodeId>,
    candidates: Vec<Candidate>,
}

impl View {
    /// `c` has lost its disk, and its candidate meets every condition.
    fn lost_disk() -> Self {
        let voters = [member(1, "a"), member(2, "b"), member(OLD, "c")];
        Self {
            term: 1,
            members: Members {
                at: None,
                voters: vec![voters.iter().map(|voter| voter.id).collect()],
                nodes: voters.map(|voter| (voter.id, voter)).into(),
            },
            connected: [id(1), id(2)].into(),
            candidates: vec![candidate(NEW)],
        }
    }

    /// The candidate has been added as a learner.
    fn learner() -> Self {
        Self::lost_disk().with(|view| _ = view.members.nodes.insert(id(NEW), member(NEW, "c")))
    }

    /// The candidate has replaced the old disk.
    fn replaced() -> Self {
        Self::learner().with(|view| {
            view.members.nodes.remove(&id(OLD));
            view.members.voters = vec![[id(1), id(2), id(NEW)].into()];
            view.connected.insert(id(NEW));
            view.candidates.clear();
        })
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }
}

struct Leader {
    rule: RejoinRule,
    now: Instant,
}

impl Leader {
    fn new() -> Self {
        Self {
            rule: RejoinRule::default(),
            now: Instant::now(),
        }
    }

    /// Takes a step a second after the last, and returns the action for `c`.
    fn step(&mut self, view: &View) -> Option<Action> {
        self.now += SECOND;
        let mut candidates = view.candidates.clone();
        for candidate in &mut candidates {
            candidate.answers_at_address &= self.rule.needs_dial(candidate.member.id);
        }

        let observation = Observation {
            term: view.term,
            members: &view.members,
            connected: view.connected.clone(),
            candidates,
        };

        let mut actions = self.rule.step(&observation, self.now);
        let action = actions.remove("c");
        assert_eq!(actions, BTreeMap::new());
        action
    }

    /// Takes steps until one replaces `c`, and returns how many came before it.
    fn waits(&mut self, view: &View) -> usize {
        let mut actions = std::iter::repeat_with(|| self.step(view)).take(200);
        let position = actions.position(|action| matches!(action, Some(Action::Replace { .. })));
        position.expect("the voter is replaced")
    }

    /// Returns a leader that has seen `view` for all but the last second of the minute.
    fn almost_done(view: &View) -> Self {
        let mut leader = Self::new();
        for _ in 0..60 {
            assert_eq!(leader.step(view), Some(Action::Wait(Obstacle::TooEarly)));
        }
        leader
    }
}

#[test]
fn candidate_replaces_its_voter_after_a_minute_and_is_reported_once() {
    let mut leader = Leader::almost_done(&View::lost_disk());
    let (old, new) = (id(OLD), id(NEW));
    let replace = Action::Replace {
        old,
        new: member(NEW, "c"),
    };

    assert_eq!(leader.step(&View::lost_disk()), Some(replace.clone()));
    assert_eq!(leader.step(&View::learner()), Some(replace));
    assert_eq!(
        leader.step(&View::replaced()),
        Some(Action::Report { old, new })
    );
    assert_eq!(leader.step(&View::replaced()), None);
}

#[test]
fn replacement_by_an_operator_within_the_minute_is_not_reported() {
    let mut leader = Leader::almost_done(&View::lost_disk());
    assert_eq!(leader.step(&View::replaced()), None);
}

#[test]
fn each_obstacle_is_named_and_restarts_the_minute() {
    let other_address = Obstacle::OtherAddress {
        actual: "d:7400".into(),
        expected: "c:7400".into(),
    };

    for start in [View::lost_disk(), View::learner()] {
        let changed = |change: fn(&mut View)| start.clone().with(change);
        let old_disk_returns = changed(|view| _ = view.connected.insert(id(OLD)));
        let follower_leaves = changed(|view| _ = view.connected.remove(&id(2)));
        let second_candidate = changed(|view| view.candidates.push(candidate(NEW + 1)));
        let moved = changed(|view| view.candidates[0].member.addr = "d:7400".into());

        for (view, obstacle) in [
            (old_disk_returns, Obstacle::OldDiskConnected),
            (follower_leaves, Obstacle::NoQuorum),
            (second_candidate, Obstacle::SeveralCandidates),
            (moved, other_address.clone()),
        ] {
            let mut leader = Leader::almost_done(&start);
            assert_eq!(leader.step(&view), Some(Action::Wait(obstacle.clone())));
            assert_eq!(leader.waits(&start), 60, "{obstacle}");
        }
    }
}

#[test]
fn candidate_waits_until_it_answers_at_the_address_without_restarting_the_minute() {
    let elsewhere = View::lost_disk().with(|view| view.candidates[0].answers_at_address = false);
    let addr = "c:7400".into();
    let wait = Some(Action::Wait(Obstacle::NotAtAddress { addr }));

    let mut leader = Leader::new();
    leader.step(&elsewhere);
    assert!((0..200).all(|_| leader.step(&elsewhere) == wait));

    assert_eq!(leader.waits(&View::lost_disk()), 0);
    assert!(!leader.rule.needs_dial(id(NEW)));
}

#[test]
fn candidate_must_answer_again_after_the_old_disk_has_returned() {
    let mut leader = Leader::almost_done(&View::lost_disk());
    leader.step(&View::lost_disk().with(|view| _ = view.connected.insert(id(OLD))));
    assert!(!leader.rule.needs_dial(id(NEW)));

    leader.step(&View::lost_disk());
    assert!(leader.rule.needs_dial(id(NEW)));
}

#[test]
fn old_disk_that_returns_while_the_learner_is_down_restarts_the_minute() {
    let mut leader = Leader::almost_done(&View::learner());
    let returned = View::learner().with(|view| {
        view.candidates.clear();
        view.connected.insert(id(OLD));
    });

    assert_eq!(leader.step(&returned), None);
    assert_eq!(leader.waits(&View::learner()), 60);
}

#[test]
fn refusal_restarts_the_minute_but_a_lost_response_does_not() {
    for (consents, waits) in [(Some(false), 60), (None, 0)] {
        let mut leader = Leader::almost_done(&View::lost_disk());
        let view = View::lost_disk().with(|view| view.candidates[0].consents = consents);

        assert_eq!(leader.step(&view), None);
        assert_eq!(leader.waits(&View::lost_disk()), waits, "{consents:?}");
    }
}

#[test]
fn candidate_without_consent_gets_no_explanation() {
    let view = View::lost_disk().with(|view| {
        view.candidates[0].consents = Some(false);
        view.connected.insert(id(OLD));
    });
    assert_eq!(Leader::new().step(&view), None);
}

#[test]
fn candidate_keeps_its_minute_while_it_restarts() {
    for view in [View::lost_disk(), View::learner()] {
        let mut leader = Leader::almost_done(&view);
        let disconnected = view.clone().with(|view| view.candidates.clear());

        assert_eq!(leader.step(&disconnected), None);
        assert_eq!(leader.waits(&view), 0);
    }
}

#[test]
fn minute_does_not_pass_while_the_candidate_is_down() {
    let mut leader = Leader::new();
    for _ in 0..5 {
        leader.step(&View::lost_disk());
    }

    let down = View::lost_disk().with(|view| view.candidates.clear());
    assert!((0..100).all(|_| leader.step(&down).is_none()));
    assert_eq!(leader.waits(&View::lost_disk()), 55);
}

#[test]
fn another_candidate_gets_its_own_minute() {
    let mut leader = Leader::almost_done(&View::learner());
    let next = View::learner().with(|view| view.candidates = vec![candidate(NEW + 1)]);
    assert_eq!(leader.waits(&next), 60);
}

#[test]
fn new_term_restarts_the_minute() {
    let mut leader = Leader::almost_done(&View::learner());
    assert_eq!(
        leader.waits(&View::learner().with(|view| view.term = 2)),
        60
    );
}

#[test]
fn long_pause_of_the_leader_restarts_the_minute() {
    for (gap, waits) in [(STEP_GAP_MAX, 0), (STEP_GAP_MAX + SECOND, 60)] {
        let mut leader = Leader::almost_done(&View::lost_disk());
        leader.now += gap - SECOND;
        assert_eq!(leader.waits(&View::lost_disk()), waits, "{gap:?}");
    }
}

#[test]
fn candidate_whose_name_no_voter_has_is_left_to_the_operator() {
    let view = View::lost_disk().with(|view| view.candidates[0].member.name = "d".into());
    let mut leader = Leader::new();
    assert!((0..200).all(|_| leader.step(&view).is_none()));
}
