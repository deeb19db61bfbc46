//! Nodes that keep to no rule. Voters refuse what they say, and serve all others meanwhile.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::machines::{Machines, addr_of, raft};
use super::*;
use crate::codec::{self, AtMost, VALUE_BYTES_CAP};
use crate::engine::protocol::{AsOf, Ask, Follow, PLACES_A_FRAME, Request, Response, StateQuery};
use crate::engine::raft::StreamKind;
use crate::engine::state_machine::{Command, Op, Place, SLOT_BYTES_MAX, generate, task};
use crate::engine::storage::ENTRY_BYTES_MAX;
use crate::fuzzing;
use crate::id::{GroupId, Version};
use crate::once::{Once, OnceReader};

/// A voter alone, and an observer that attacks it.
struct Attack {
    machines: Machines,
    voter: Network,
    attacker: Network,
}

impl Attack {
    async fn new() -> Self {
        let machines = Machines::voters(1, "a").await;
        let voter = machines.nodes[&'a'].clone();
        let attacker = join(&machines, &voter).await;
        Self {
            machines,
            voter,
            attacker,
        }
    }

    async fn send(&self, frame: Vec<u8>) -> Vec<u8> {
        let call = self.attacker.node.links.call(self.voter.node_id(), frame);
        let answer = timeout(Duration::from_secs(100), call).await;
        answer.expect("an answer").expect("the link lives on")
    }

    async fn ask(&self, ask: Ask) -> Response {
        let request = Request {
            ask,
            hops_left: u8::MAX,
            within_ms: u64::MAX,
            ticket: None,
        };
        Response::decode(&self.send(request.encode()).await).unwrap()
    }

    async fn is_refused(&self, ask: Ask) -> String {
        match self.ask(ask).await {
            Response::Refused { reason } => reason,
            answer => panic!("{answer:?}"),
        }
    }

    /// Another observer writes and is told.
    async fn serves_others(&self, cell: &str) {
        let honest = join(&self.machines, &self.voter).await;
        let told = Once::<u64>::reader(&self.voter, cell);
        let cell = Once::<u64>::writer(&honest, cell);
        let written = timeout(Duration::from_secs(1), cell.write(7)).await;
        assert!(matches!(written, Ok(Ok(_))), "{written:?}");
        assert_eq!(
            timeout(Duration::from_secs(1), told.wait()).await,
            Ok(Ok(&7))
        );
        honest.shutdown().await;
    }
}

async fn join(machines: &Machines, voter: &Network) -> Network {
    let joined = Network::join_simulated(voter.ticket(), &machines.net).await;
    let observer = joined.unwrap();
    assert!(observer.ready().await);
    observer
}

#[tokio::test(start_paused = true)]
async fn raft_messages_of_an_observer_change_nothing() {
    let attack = Attack::new().await;
    attack.machines.write('a', "cell", 1).await;
    let standing = || {
        let status = raft(&attack.voter).unwrap().status().borrow().clone();
        (status, attack.voter.status().metrics.commands_applied)
    };
    let before = standing();
    for frame in crate::engine::raft::fuzzing::samples::all() {
        assert!(attack.send(frame.clone()).await.is_empty(), "{frame:?}");
        let links = &attack.attacker.node.links;
        let mut stream = links.open(attack.voter.node_id()).await.unwrap();
        stream.send(StreamKind::Appends.encode()).await.unwrap();
        // The voter may have ended the stream already.
        let _ = stream.send(frame).await;
        assert!(
            !matches!(stream.recv().await, Ok(Some(_))),
            "it is answered"
        );
    }
    assert_eq!(standing(), before);
    attack.serves_others("other").await;
}

#[tokio::test(start_paused = true)]
async fn requests_that_no_honest_node_makes_are_refused() {
    let attack = Attack::new().await;
    let cell = generate::cell_name(&mut rand::make_rng()).group();
    let touch = |group, slot| {
        let id = attack.attacker.proposal_id(&[]);
        let op = Op::Touch { slot, id };
        Ask::Commit(Command { group, op }.encode())
    };
    let value = vec![7; VALUE_BYTES_CAP + 1];
    let set = Op::Set {
        slot: vec![],
        proposal: crate::engine::state_machine::Proposal {
            id: attack.attacker.proposal_id(&value),
            value: value.into(),
            proposed_at_ms: 0,
        },
        name: None,
    };
    let expire = Op::Task(task::TaskCommand {
        task: "t".into(),
        id: task::ClaimId([1; 16]),
        by: "host".into(),
        seen: Version::ZERO,
        at_ms: 0,
        step: task::TaskStep::Expire,
    });
    let commit = |group, op| Ask::Commit(Command { group, op }.encode());
    for (ask, reason) in [
        (Ask::Commit([].into()), "the command is malformed"),
        (
            Ask::Commit(vec![1; ENTRY_BYTES_MAX + 1].into()),
            "the command is too large",
        ),
        (
            commit(cell, set),
            "the value is larger than any cell may hold",
        ),
        (
            touch(cell, vec![1]),
            "the group does not hold what the command is about",
        ),
        (
            commit(GroupId::of_tasks("t"), expire),
            "only a leader judges tasks",
        ),
    ] {
        assert_eq!(attack.is_refused(ask).await, reason);
    }
    let touched = attack.ask(touch(cell, vec![])).await;
    assert!(matches!(touched, Response::Committed { .. }), "{touched:?}");
    attack.serves_others("other").await;
}

#[tokio::test(start_paused = true)]
async fn damaged_requests_are_answered() {
    let attack = Attack::new().await;
    for frame in fuzzing::damaged_requests(2_000) {
        let is_raft = frame.first() != Some(&2);
        let answer = attack.send(frame).await;
        assert_eq!(answer.is_empty(), is_raft);
        assert!(is_raft || Response::decode(&answer).is_ok());
    }
    assert!(attack.voter.status().metrics.refused_malformed > 100);
    assert_eq!(attack.voter.status().failure, None);
    attack.serves_others("other").await;
}

#[tokio::test(start_paused = true)]
async fn damaged_messages_of_many_requests_are_refused() {
    let attack = Attack::new().await;
    let too_many = codec::encode(3, &vec![Vec::<u8>::new(); 65]);
    for message in [vec![3], b"\x03nonsense".to_vec(), too_many] {
        assert!(attack.send(message).await.is_empty());
    }
    assert_eq!(attack.voter.status().metrics.refused_malformed, 3);
    // One bad request does not harm the others of its message.
    let touch = Op::Touch {
        slot: vec![],
        id: attack.attacker.proposal_id(&[]),
    };
    let group = generate::cell_name(&mut rand::make_rng()).group();
    let good = Request {
        ask: Ask::Commit(Command { group, op: touch }.encode()),
        hops_left: 1,
        within_ms: 10_000,
        ticket: None,
    };
    // It would keep the answers to the others in the memory for as long as it waits.
    let waits = Request {
        ask: Ask::Read {
            as_of: AsOf::AtLeast(Version::new(u64::MAX)),
            query: StateQuery::Count(generate::map()),
        },
        ..good.clone()
    };
    let message = [b"nonsense".to_vec(), good.encode(), waits.encode()];
    let message = codec::encode(3, &message.to_vec());
    let answers: Vec<Vec<u8>> = codec::decode(3, &attack.send(message).await).unwrap();
    let answers: Vec<_> = answers
        .iter()
        .map(|frame| Response::decode(frame))
        .collect();
    assert!(
        matches!(answers[1], Ok(Response::Committed { .. })),
        "{answers:?}"
    );
    assert!(
        matches!(answers[2], Ok(Response::Refused { .. })),
        "{answers:?}"
    );
    attack.serves_others("other").await;
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_for_ever_end_after_a_minute() {
    let attack = Attack::new().await;
    let never = || Ask::Read {
        as_of: AsOf::AtLeast(Version::new(u64::MAX)),
        query: StateQuery::Count(generate::map()),
    };
    let waiting = join_all((0..200).map(|_| attack.ask(never())));
    let others = async {
        for n in 0..10 {
            attack.serves_others(&n.to_string()).await;
        }
    };
    let (answers, ()) = tokio::join!(waiting, others);
    let elsewhere = |answer: &Response| matches!(answer, Response::Elsewhere { .. });
    assert!(answers.iter().all(elsewhere));
}

/// Each stream alone keeps to the limit.
#[tokio::test(start_paused = true)]
async fn many_watch_streams_follow_no_more_than_one() {
    let attack = Attack::new().await;
    let figures = || attack.voter.status().metrics;
    let follow = async |frame: Vec<u8>| {
        let links = &attack.attacker.node.links;
        let mut stream = links.open(attack.voter.node_id()).await.unwrap();
        stream.send(StreamKind::Watch.encode()).await.unwrap();
        stream.send(frame).await.unwrap();
        sleep(Duration::from_millis(10)).await;
        stream
    };
    let (mut streams, mut most) = (Vec::new(), 0);
    for n in 0..40_u8 {
        let place = |m: usize| Place::new(generate::map(), vec![n, m as u8]);
        let places = (0..PLACES_A_FRAME).map(place).collect();
        let places = Follow::Add(AtMost::new(places));
        streams.push(follow(places.encode()).await);
        // None, when the attacker's own program has come with its stream again.
        most = most.max(figures().subscriptions);
    }
    assert_eq!(most, PLACES_A_FRAME as u64);
    let long = Place::new(generate::map(), vec![7; SLOT_BYTES_MAX + 1]);
    let long = Follow::Add(AtMost::new(vec![long])).encode();
    for (refused, frame) in (1..).zip([b"nonsense".to_vec(), long]) {
        streams.push(follow(frame).await);
        let figures = figures();
        let counted = (figures.subscriptions, figures.refused_malformed);
        assert_eq!(counted, (0, refused));
    }
    attack.serves_others("other").await;
}

/// More than fits into one frame.
#[tokio::test(start_paused = true)]
async fn many_large_values_reach_a_node_that_follows_all_of_them() {
    let attack = Attack::new().await;
    let cells = |node: &Network| -> Vec<OnceReader<String>> {
        let cells = (0..40).map(|n| OnceReader::reader(node, format!("cell {n}")));
        cells.collect()
    };
    let told = cells(&attack.attacker);
    let large = "x".repeat(1_000_000);
    let writes = (0..40).map(|n| {
        let cell = Once::<String>::writer(&attack.voter, format!("cell {n}"));
        let value = large.clone();
        async move { cell.write(value).await.unwrap() }
    });
    join_all(writes).await;
    let late = join(&attack.machines, &attack.voter).await;
    for cell in told.iter().chain(&cells(&late)) {
        let value = timeout(Duration::from_secs(10), cell.wait()).await;
        assert_eq!(value.unwrap().unwrap().len(), large.len());
    }
}

/// It never hears of the change, and wants to lead.
#[tokio::test(start_paused = true)]
async fn removed_voter_does_not_disturb_the_others() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.start('d', "abcde").await;
    let leader = machines.leader().await;
    let out = "abc".chars().find(|name| *name != leader).unwrap();
    let voters = "abcd".replace(out, "");
    machines.net.isolate(addr_of(out));
    sleep(Duration::from_secs(3)).await;
    machines.change(&voters).await.unwrap();
    let standing = || {
        let status = raft(&machines.nodes[&leader]).unwrap().status();
        let status = status.borrow();
        (status.leader, status.term)
    };
    let before = standing();
    machines.net.heal_all();
    for n in 0..20 {
        sleep(Duration::from_secs(1)).await;
        machines.write('d', &n.to_string(), n).await;
    }
    assert_eq!(standing(), before);
    let removed = &machines.nodes[&out];
    let members = raft(removed).unwrap().status().borrow().members.clone();
    assert!(members.is_voter(removed.node_id()), "it was told");
}
