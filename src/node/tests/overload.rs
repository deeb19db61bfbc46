//! What callers, the status and the leader's log show at the bounds of admission.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::tuned::TunedCluster;
use crate::engine::protocol::{RequestBody, Response};
use crate::engine::state_machine::{Command, Op};
use crate::error::OnceError;
use crate::id::GroupId;
use crate::lease::Leases;
use crate::task::{TaskError, Tasks};
use crate::{Network, Once};

const QUEUED_MAX: usize = 20;
const CALLS: usize = 200;

/// The initial window.
const IN_FLIGHT: usize = 128;

/// Makes one call of the given kind. Returns `false` if it was refused as documented.
async fn call(node: &Network, kind: &str, number: usize) -> bool {
    let name = format!("{kind} {number}");
    let cell = Once::<u8>::writer(node, &*name);
    let error = match kind {
        "claim" => match cell.claim(1).await {
            Err(OnceError::Overloaded) => return false,
            result => result.err().map(|error| error.to_string()),
        },
        "exclusive" => match cell.get_or_init_exclusive(async || 1).await {
            Err(OnceError::QueueFull) => return false,
            result => result.err().map(|error| error.to_string()),
        },
        "acquire" => match Leases::new(node, "tests").acquire(name).await {
            Err(OnceError::QueueFull) => return false,
            result => result.err().map(|error| error.to_string()),
        },
        _ => {
            let task = Tasks::new(node, "tests").task(name);
            match task.run(async |_| Ok::<_, !>(())).await {
                Err(TaskError::Busy) => return false,
                result => result.err().map(|error| error.to_string()),
            }
        }
    };
    assert_eq!(error, None);
    true
}

#[tokio::test(start_paused = true)]
async fn calls_past_the_bound_fail_quickly_and_the_status_reports_why() {
    let voters = TunedCluster::voters("abc").await;
    voters.set_delay(Duration::from_millis(20));
    let node = voters.node('a');
    node.client().set_queued_max(QUEUED_MAX);
    for kind in ["claim", "exclusive", "acquire", "run"] {
        assert_eq!(node.status().overload, None);
        let (refused_before, started_at) = (node.status().metrics.refused_overload, Instant::now());
        let calls = (0..CALLS).map(async |number| {
            let has_succeeded = call(node, kind, number).await;
            assert!(has_succeeded || started_at.elapsed() < Duration::from_millis(30));
            has_succeeded
        });
        let refused = join_all(calls).await.iter().filter(|ok| !**ok).count();
        assert_eq!(refused, CALLS - IN_FLIGHT - QUEUED_MAX, "{kind}");
        let status = node.status();
        assert!(status.overload.is_some_and(|it| it.contains("refused")));
        assert!(status.metrics.refused_overload >= refused_before + refused as u64);
        sleep(Duration::from_secs(11)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn end_of_a_stall_refuses_no_call() {
    const SECOND: Duration = Duration::from_secs(1);
    let voters = TunedCluster::voters("abc").await;
    voters.set_delay(Duration::from_millis(2));
    let (_, followers) = voters.roles().await;
    let node = voters.node(followers[0]);
    let set_sync_ms = |ms| {
        for name in "abc".chars() {
            voters.disk(name).set_sync_ms(ms, ms);
        }
    };

    let stall = async {
        sleep(SECOND / 2).await;
        set_sync_ms(3_000);
        sleep(SECOND).await;
        set_sync_ms(0);
    };
    let calls = (0..1_200).map(async |number| {
        sleep(number * SECOND / 300).await;
        let started_at = Instant::now();
        assert!(call(node, "claim", number as usize).await);
        started_at.elapsed()
    });
    let ((), waits) = tokio::join!(stall, join_all(calls));

    let delayed = waits.iter().filter(|wait| **wait > SECOND).count();
    assert!(delayed > 2 * IN_FLIGHT, "{delayed}");
    let status = node.status();
    assert_eq!(
        (status.overload, status.metrics.refused_overload),
        (None, 0)
    );
}

/// Nodes of earlier releases have no admission control, and retry what has timed out.
#[tokio::test(start_paused = true)]
async fn leader_appends_no_further_proposals_while_its_log_is_not_applied() {
    const PROPOSALS: u64 = 30_000;
    let voters = TunedCluster::voters("abc").await;
    let (leader, followers) = voters.roles().await;
    let before = voters.committed(leader).await;
    for follower in &followers {
        voters.disk(*follower).set_sync_ms(3_000, 3_000);
    }
    let node = voters.node(leader);
    let op = Op::Touch {
        slot: vec![1],
        id: node.proposal_id(&[]),
    };
    let group = GroupId::of_map("map", "type");
    let body = RequestBody::Commit(Command { group, op }.encode());
    let responses = join_all((0..PROPOSALS).map(|_| voters.request(leader, body.clone()))).await;
    assert!(responses.iter().all(|it| *it == Response::Indeterminate));
    for follower in &followers {
        voters.disk(*follower).set_sync_ms(0, 0);
    }
    sleep(Duration::from_secs(10)).await;
    let appended = voters.committed(leader).await - before;
    assert!((16_384..29_000).contains(&appended), "{appended}");
}
