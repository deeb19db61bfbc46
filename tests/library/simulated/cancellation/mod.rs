//! Every call that claims or acquires is interrupted at each of its await points, on the Raft
//! leader, on a follower and on an observer.

mod cells;
mod leases;
mod running_tasks;
mod shutdown;
mod unstarted_tasks;

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use crate::support::simulated::*;
use raft_once::Network;
use raft_once::task::{Task, Tasks};

/// Well below the 15 seconds after which the leader gives up on a task's or lease's holder.
const PROMPTLY: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
enum Caller {
    Leader,
    Follower,
    Observer,
}

const CALLERS: [Caller; 3] = [Caller::Leader, Caller::Follower, Caller::Observer];

struct Fixture {
    cluster: Cluster,
    /// The node whose call is interrupted.
    node: Network,
    /// A follower that checks the result.
    witness: Network,
    leader: Network,
}

impl Fixture {
    async fn start(seed: u64, caller: Caller) -> Self {
        let cluster = Cluster::start(seed, 3).await;
        let leader = cluster.leader().await;
        let mut voters = cluster.voters.clone();
        voters.sort_by_key(|voter| voter.node_id() != leader);
        let node = match caller {
            Caller::Leader => voters[0].clone(),
            Caller::Follower => voters[1].clone(),
            Caller::Observer => cluster.observer(0).await,
        };
        voters[0].finalize_upgrade().await.unwrap();
        cluster.net.set_delay(ms(1), ms(4));
        Self {
            cluster,
            node,
            witness: voters[2].clone(),
            leader: voters[0].clone(),
        }
    }
}

/// Drives `future` to an interruption point, or returns its output if it has fewer points.
///
/// Each poll gives two points: right after it, when a request is in flight, and at the next
/// wake-up, when the response has arrived but the future has not seen it.
async fn advance<F: Future>(mut future: Pin<&mut F>, point: usize) -> Option<F::Output> {
    let mut remaining = point;
    let advancing = poll_fn(|cx| {
        if remaining == 0 {
            return Poll::Ready(None);
        }
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        if remaining == 1 {
            return Poll::Ready(None);
        }
        remaining -= 2;
        Poll::Pending
    });
    within("the call makes progress", STEP_TIMEOUT, advancing).await
}

/// Drops `future` at an interruption point, or returns its output if it has fewer points.
async fn drop_at<F: Future>(point: usize, future: F) -> Option<F::Output> {
    advance(Box::pin(future).as_mut(), point).await
}

/// Calls `case` with each interruption point until it returns `true`: the call has completed.
async fn for_each_point(mut case: impl AsyncFnMut(usize) -> bool) {
    for point in 0..200 {
        if case(point).await {
            assert!(point > 2, "the call has no await point");
            return;
        }
    }
    panic!("the call never completes");
}

fn task(node: &Network, name: &str) -> Task {
    Tasks::new(node, "tests").task(name)
}

/// Ensures the task through `node`, and returns the number of the attempt that ran there, if any.
async fn ensure_promptly(node: &Network, name: &str) -> Option<u32> {
    let mut number = None;
    let task = task(node, name).at_least_once();
    let ensured = task.ensure(|attempt| {
        number = Some(attempt.number());
        async { Ok::<_, String>(()) }
    });
    let ensured = within(name, PROMPTLY, ensured).await;
    ensured.unwrap_or_else(|error| panic!("{name}: {error}"));
    number
}
