//! Tests with misbehaving peers. Voters must reject their messages and keep serving other nodes.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::machines::{SimCluster, addr_of, raft};
use super::*;
use crate::codec::{AtMost, VALUE_BYTES_CAP};
use crate::engine::protocol::{
    AsOf, FRAME_KEYS_MAX, Request, RequestBody, Response, StateQuery, WatchRequest,
};
use crate::engine::raft::StreamKind;
use crate::engine::state_machine::{Command, Op, SLOT_BYTES_MAX, WatchKey, generate, task};
use crate::engine::storage::ENTRY_BYTES_MAX;
use crate::fuzzing;
use crate::id::{GroupId, Version};
use crate::once::{Once, OnceReader};

/// A single voter, and an observer that attacks it.
struct Attack {
    cluster: SimCluster,
    voter: Network,
    attacker: Network,
}

impl Attack {
    async fn new() -> Self {
        let cluster = SimCluster::voters(1, "a").await;
        let voter = cluster.nodes[&'a'].clone();
        let attacker = join(&cluster, &voter).await;
        Self {
            cluster,
            voter,
            attacker,
        }
    }

    async fn send(&self, frame: Vec<u8>) -> Vec<u8> {
        let call = self.attacker.node.links.call(self.voter.node_id(), frame);
        let response = timeout(Duration::from_secs(100), call).await;
        response
            .expect("a response")
            .expect("the connection stays open")
    }

    async fn request(&self, request: RequestBody) -> Response {
        let envelope = Request {
            body: request,
            hops_left: u8::MAX,
            timeout_ms: u64::MAX,
            ticket: None,
        };
        Response::decode(&self.send(envelope.encode()).await).unwrap()
    }

    async fn refusal_reason(&self, body: RequestBody) -> String {
        match self.request(body).await {
            Response::Refused { reason } => reason,
            response => panic!("{response:?}"),
        }
    }

    /// Asserts that another observer can write, and that the voter sees the value.
    async fn assert_serves_others(&self, cell: &str) {
        let honest = join(&self.cluster, &self.voter).await;
        let reader = Once::<u64>::reader(&self.voter, cell);
        let cell = Once::<u64>::writer(&honest, cell);
        let result = timeout(Duration::from_secs(1), cell.write(7)).await;
        assert!(matches!(result, Ok(Ok(_))), "{result:?}");
        assert_eq!(
            timeout(Duration::from_secs(1), reader.wait()).await,
            Ok(Ok(&7))
        );
        honest.shutdown().await;
    }
}

async fn join(cluster: &SimCluster, voter: &Network) -> Network {
    let result = Network::join_simulated(voter.ticket(), &cluster.net).await;
    let observer = result.unwrap();
    assert!(observer.ready().await);
    observer
}

#[tokio::test(start_paused = true)]
async fn raft_messages_of_an_observer_change_nothing() {
    let attack = Attack::new().await;
    attack.cluster.write('a', "cell", 1).await;
    let raft_state = || {
        let status = raft(&attack.voter).unwrap().status().borrow().clone();
        (status, attack.voter.status().metrics.commands_applied)
    };
    let before = raft_state();
    for frame in crate::engine::raft::fuzzing::samples::all() {
        assert!(attack.send(frame.clone()).await.is_empty(), "{frame:?}");
        let links = &attack.attacker.node.links;
        let mut stream = links.open(attack.voter.node_id()).await.unwrap();
        stream.send(StreamKind::Appends.encode()).await.unwrap();
        // The voter may already have closed the stream.
        let _ = stream.send(frame).await;
        assert!(
            !matches!(stream.recv().await, Ok(Some(_))),
            "the voter responded"
        );
    }
    assert_eq!(raft_state(), before);
    attack.assert_serves_others("other").await;
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_are_refused() {
    let attack = Attack::new().await;
    let cell = generate::cell_name(&mut rand::make_rng()).group();
    let touch = |group, slot| {
        let id = attack.attacker.proposal_id(&[]);
        let op = Op::Touch { slot, id };
        RequestBody::Commit(Command { group, op }.encode())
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
        read_version: Version::ZERO,
        at_ms: 0,
        step: task::TaskStep::Expire,
    });
    let commit = |group, op| RequestBody::Commit(Command { group, op }.encode());
    for (body, reason) in [
        (RequestBody::Commit([].into()), "the command is malformed"),
        (
            RequestBody::Commit(vec![1; ENTRY_BYTES_MAX + 1].into()),
            "the command is too large",
        ),
        (
            commit(cell, set),
            "the value exceeds the maximum size of a cell",
        ),
        (
            touch(cell, vec![1]),
            "the command does not match the kind of its group",
        ),
        (
            commit(GroupId::of_tasks("t"), expire),
            "only the leader may expire tasks",
        ),
    ] {
        assert_eq!(attack.refusal_reason(body).await, reason);
    }
    let response = attack.request(touch(cell, vec![])).await;
    assert!(
        matches!(response, Response::Committed { .. }),
        "{response:?}"
    );
    attack.assert_serves_others("other").await;
}

#[tokio::test(start_paused = true)]
async fn corrupt_requests_get_a_response() {
    let attack = Attack::new().await;
    for frame in fuzzing::corrupt_requests(2_000) {
        let is_raft = frame.first() != Some(&2);
        let response = attack.send(frame).await;
        assert_eq!(response.is_empty(), is_raft);
        assert!(is_raft || Response::decode(&response).is_ok());
    }
    assert!(attack.voter.status().metrics.refused_malformed > 100);
    assert_eq!(attack.voter.status().failure, None);
    attack.assert_serves_others("other").await;
}

#[tokio::test(start_paused = true)]
async fn unsatisfiable_requests_time_out_after_a_minute() {
    let attack = Attack::new().await;
    let never = || RequestBody::Read {
        as_of: AsOf::AtLeast(Version::new(u64::MAX)),
        query: StateQuery::Count(generate::map()),
    };
    let waiting = join_all((0..200).map(|_| attack.request(never())));
    let others = async {
        for n in 0..10 {
            attack.assert_serves_others(&n.to_string()).await;
        }
    };
    let (responses, ()) = tokio::join!(waiting, others);
    let is_redirect = |response: &Response| matches!(response, Response::Redirect { .. });
    assert!(responses.iter().all(is_redirect));
}

/// Each stream on its own stays within the limit.
#[tokio::test(start_paused = true)]
async fn extra_watch_streams_do_not_bypass_subscription_limit() {
    let attack = Attack::new().await;
    let metrics = || attack.voter.status().metrics;
    let open_watch = async |frame: Vec<u8>| {
        let links = &attack.attacker.node.links;
        let mut stream = links.open(attack.voter.node_id()).await.unwrap();
        stream.send(StreamKind::Watch.encode()).await.unwrap();
        stream.send(frame).await.unwrap();
        sleep(Duration::from_millis(10)).await;
        stream
    };
    let (mut streams, mut peak) = (Vec::new(), 0);
    for n in 0..40_u8 {
        let key = |m: usize| WatchKey::new(generate::map(), vec![n, m as u8]);
        let keys = (0..FRAME_KEYS_MAX).map(key).collect();
        let keys = WatchRequest::Add(AtMost::new(keys));
        streams.push(open_watch(keys.encode()).await);
        // The count is zero whenever the attacker's own client has reopened its stream.
        peak = peak.max(metrics().subscriptions);
    }
    assert_eq!(peak, FRAME_KEYS_MAX as u64);
    let long = WatchKey::new(generate::map(), vec![7; SLOT_BYTES_MAX + 1]);
    let long = WatchRequest::Add(AtMost::new(vec![long])).encode();
    for (refused, frame) in (1..).zip([b"nonsense".to_vec(), long]) {
        streams.push(open_watch(frame).await);
        let metrics = metrics();
        let counted = (metrics.subscriptions, metrics.refused_malformed);
        assert_eq!(counted, (0, refused));
    }
    attack.assert_serves_others("other").await;
}

/// The values do not fit into one frame.
#[tokio::test(start_paused = true)]
async fn many_large_values_reach_their_subscriber() {
    let attack = Attack::new().await;
    let cells = |node: &Network| -> Vec<OnceReader<String>> {
        let cells = (0..40).map(|n| OnceReader::reader(node, format!("cell {n}")));
        cells.collect()
    };
    let readers = cells(&attack.attacker);
    let large = "x".repeat(1_000_000);
    let writes = (0..40).map(|n| {
        let cell = Once::<String>::writer(&attack.voter, format!("cell {n}"));
        let value = large.clone();
        async move { cell.write(value).await.unwrap() }
    });
    join_all(writes).await;
    let late = join(&attack.cluster, &attack.voter).await;
    for cell in readers.iter().chain(&cells(&late)) {
        let value = timeout(Duration::from_secs(10), cell.wait()).await;
        assert_eq!(value.unwrap().unwrap().len(), large.len());
    }
}

/// The removed voter never learns of the change, and campaigns for leadership.
#[tokio::test(start_paused = true)]
async fn removed_voter_does_not_disturb_the_others() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.start('d', "abcde").await;
    let leader = cluster.leader().await;
    let removed_name = "abc".chars().find(|name| *name != leader).unwrap();
    let voters = "abcd".replace(removed_name, "");
    cluster.net.isolate(addr_of(removed_name));
    sleep(Duration::from_secs(3)).await;
    cluster.set_voters(&voters).await.unwrap();
    let raft_state = || {
        let status = raft(&cluster.nodes[&leader]).unwrap().status();
        let status = status.borrow();
        (status.leader, status.term)
    };
    let before = raft_state();
    cluster.net.heal_all();
    for n in 0..20 {
        sleep(Duration::from_secs(1)).await;
        cluster.write('d', &n.to_string(), n).await;
    }
    assert_eq!(raft_state(), before);
    let removed = &cluster.nodes[&removed_name];
    let members = raft(removed).unwrap().status().borrow().members.clone();
    assert!(
        members.is_voter(removed.node_id()),
        "it learned of its removal"
    );
}
