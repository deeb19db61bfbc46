//! Tests the leader's task rules: backoff, liveness and expiry.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Mutex;

use tokio::time::sleep;

use super::*;
use crate::engine::protocol::RequestBody;
use crate::engine::state_machine::KeyRange;
use crate::engine::state_machine::task::{Outcome, TaskSpec};
use crate::node::tests::tuned::TunedCluster;
use crate::sync::lock;

const TTL_MS: u64 = 1_000;

/// A backend whose time, heartbeat age and apply lag the test controls. Its backoff never ends.
#[derive(Default)]
struct FakeBackend(Mutex<FakeState>);

#[derive(Default)]
struct FakeState {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    applied: u64,
    /// A command that a previous leader committed and this one has not applied.
    unapplied: Option<Command>,
    confirmations: u32,
    now_ms: u64,
    uncertainty_ms: u64,
    heartbeat_age: Duration,
}

impl FakeState {
    fn catch_up(&mut self) {
        if let Some(command) = self.unapplied.take() {
            self.apply(&command);
        }
    }

    fn apply(&mut self, command: &Command) -> Reply {
        self.catch_up();
        self.applied += 1;
        state_machine::apply(&mut self.rows, Version::new(self.applied), command).unwrap()
    }
}

impl Rows for &FakeBackend {
    type Error = StorageError;

    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, StorageError> {
        Ok(lock(&self.0).rows.get(key).cloned().map(Cow::Owned))
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        Ok(lock(&self.0).rows.scan(range, visit)?)
    }
}

impl TaskBackend for FakeBackend {
    fn local_id(&self) -> NodeId {
        NodeId::from_u64(1)
    }

    fn rows(&self) -> Result<impl Rows<Error = StorageError>, LeaderError> {
        Ok(self)
    }

    fn read_barrier(&self) -> impl Future<Output = Result<Version, LeaderError>> + Send {
        let mut state = lock(&self.0);
        state.catch_up();
        state.confirmations += 1;
        ready(Ok(Version::new(state.applied)))
    }

    fn write(&self, command: Command) -> impl Future<Output = Result<Reply, LeaderError>> + Send {
        ready(Ok(lock(&self.0).apply(&command)))
    }

    fn now_ms(&self) -> Result<u64, LeaderError> {
        Ok(lock(&self.0).now_ms)
    }

    fn latest_ms(&self) -> Result<u64, LeaderError> {
        let state = lock(&self.0);
        Ok(state.now_ms + state.uncertainty_ms)
    }

    fn heartbeat_age(&self, _: GroupId, _: &str, _: &TaskRow) -> (Duration, Option<Process>) {
        (lock(&self.0).heartbeat_age, None)
    }

    fn backoff(&self, _: GroupId, _: &str, _: &TaskRow) -> Result<Option<Duration>, LeaderError> {
        Ok(Some(Duration::from_secs(1)))
    }

    fn record_heartbeat(&self, _: GroupId, _: &str, _: &TaskRow, _: Option<Process>) {
        lock(&self.0).heartbeat_age = Duration::ZERO;
    }
}

impl FakeBackend {
    /// Returns a backend whose task has been running under claim 1 since version 1.
    async fn running() -> Self {
        let this = Self::default();
        this.commit(claim(1, 0)).await;
        this
    }

    async fn commit(&self, step: task::TaskCommand) -> Response {
        TaskLeader(self).commit(group(), step).await.unwrap()
    }

    /// Queries the task and returns the phase that is stored afterward.
    async fn phase_after_get(&self) -> Option<TaskPhase> {
        let task: TaskName = "t".into();
        let query = TasksQuery::Get { task: task.clone() };
        TaskLeader(self).handle_query(group(), query).await.unwrap();
        let stored = task::get(&self, group(), &task).unwrap();
        stored.map(|task| task.phase())
    }
}

fn group() -> GroupId {
    GroupId::of_tasks("shop")
}

fn step(id: u8, seen: u64, step: TaskStep) -> task::TaskCommand {
    task::TaskCommand {
        task: "t".into(),
        id: ClaimId([id; 16]),
        by: "host".into(),
        read_version: Version::new(seen),
        at_ms: 0,
        step,
    }
}

fn claim(id: u8, seen: u64) -> task::TaskCommand {
    let (policy, ttl_ms) = (Policy::at_least_once(), Some(TTL_MS));
    step(id, seen, TaskStep::Claim(TaskSpec { policy, ttl_ms }))
}

fn to_command(step: task::TaskCommand) -> Command {
    let op = Op::Task(step);
    Command { group: group(), op }
}

fn failure() -> task::TaskCommand {
    step(1, 0, TaskStep::Finish(Outcome::failed("no")))
}

#[tokio::test]
async fn leader_catches_up_to_version_of_claim_and_enforces_backoff() {
    let leader = FakeBackend::running().await;
    lock(&leader.0).unapplied = Some(to_command(failure()));
    let retry_after = Response::Tasks(TasksResponse::RetryAfter { wait_ms: 1_000 });
    assert_eq!(leader.commit(claim(2, 2)).await, retry_after);
}

#[tokio::test]
async fn claim_that_has_seen_nothing_newer_costs_no_round_trip_before_its_write() {
    let leader = FakeBackend::running().await;
    leader.commit(claim(2, 0)).await;
    leader.commit(claim(3, 1)).await;
    assert_eq!(lock(&leader.0).confirmations, 0);
}

#[tokio::test]
async fn claim_granted_by_previous_leader_gets_no_backoff() {
    let leader = FakeBackend::running().await;
    leader.commit(failure()).await;
    lock(&leader.0).unapplied = Some(to_command(claim(2, 2)));
    let response = leader.commit(claim(2, 2)).await;
    assert!(
        matches!(response, Response::Committed { .. }),
        "{response:?}"
    );
}

#[tokio::test]
async fn repeated_claim_counts_as_heartbeat_but_rival_claim_does_not() {
    let leader = FakeBackend::running().await;
    let heartbeat_age = LIVENESS_TIMEOUT / 2;
    lock(&leader.0).heartbeat_age = heartbeat_age;
    leader.commit(claim(2, 1)).await;
    assert_eq!(lock(&leader.0).heartbeat_age, heartbeat_age);
    leader.commit(claim(1, 0)).await;
    assert_eq!(lock(&leader.0).heartbeat_age, Duration::ZERO);
}

#[tokio::test]
async fn attempt_expires_only_after_liveness_timeout() {
    let leader = FakeBackend::running().await;
    assert_eq!(leader.phase_after_get().await, Some(TaskPhase::Running));
    lock(&leader.0).heartbeat_age = LIVENESS_TIMEOUT;
    assert_eq!(leader.phase_after_get().await, Some(TaskPhase::Waiting));
}

#[tokio::test]
async fn ttl_starts_at_upper_bound_of_cluster_time() {
    const UNCERTAINTY_MS: u64 = 3_600_000;
    let leader = FakeBackend::running().await;
    lock(&leader.0).uncertainty_ms = UNCERTAINTY_MS;
    let success = step(1, 0, TaskStep::Finish(Outcome::SUCCESS));
    leader.commit(success).await;
    lock(&leader.0).now_ms = UNCERTAINTY_MS + TTL_MS - 1;
    assert_eq!(leader.phase_after_get().await, Some(TaskPhase::Succeeded));
    lock(&leader.0).now_ms += 1;
    assert_eq!(leader.phase_after_get().await, None);
}

#[tokio::test(start_paused = true)]
async fn executor_that_reports_keeps_its_task() {
    let voters = TunedCluster::voters("a").await;
    voters.commit('a', to_command(claim(1, 0))).await;
    let (group, claim) = (group(), ClaimId([1; 16]));
    let send_query = async |query| {
        voters
            .request('a', RequestBody::Tasks { group, query })
            .await
    };
    for _ in 0..4 {
        sleep(LIVENESS_TIMEOUT / 2).await;
        send_query(TasksQuery::Get { task: "t".into() }).await;
        let task = "t".into();
        let response = send_query(TasksQuery::Renew { task, claim }).await;
        assert_eq!(response, Response::Tasks(TasksResponse::Renewed(true)));
    }
}

#[tokio::test]
async fn lookup_of_a_live_task_writes_nothing() {
    let leader = FakeBackend::running().await;
    assert_eq!(leader.phase_after_get().await, Some(TaskPhase::Running));
    assert_eq!(lock(&leader.0).applied, 1);
}

/// Sends a claim to voter `a`, and returns whether it holds the task afterward.
async fn wins(voters: &TunedCluster, id: u8) -> bool {
    // Expiring the previous attempt takes one more entry.
    let seen = voters.committed('a').await + 1;
    let response = voters.commit('a', to_command(claim(id, seen))).await;
    let Response::Committed { reply, .. } = response else {
        panic!("{response:?}");
    };
    reply.task.unwrap().task.unwrap().running_claim() == Some(ClaimId([id; 16]))
}

#[tokio::test(start_paused = true)]
async fn failed_attempt_is_retried_only_after_its_backoff() {
    let voters = TunedCluster::voters("a").await;
    assert!(wins(&voters, 1).await);
    voters.commit('a', to_command(failure())).await;
    sleep(Duration::from_millis(400)).await;
    let retry = to_command(claim(2, voters.committed('a').await));
    let retry_after = Response::Tasks(TasksResponse::RetryAfter { wait_ms: 600 });
    assert_eq!(voters.commit('a', retry).await, retry_after);
    sleep(Duration::from_millis(600)).await;
    assert!(wins(&voters, 2).await);
}

#[tokio::test(start_paused = true)]
async fn unresponsive_executor_is_replaced_without_backoff() {
    let voters = TunedCluster::voters("a").await;
    assert!(wins(&voters, 1).await);
    assert!(!wins(&voters, 2).await);
    sleep(LIVENESS_TIMEOUT).await;
    assert!(wins(&voters, 3).await);
}

/// Another leader may have changed the task.
#[tokio::test(start_paused = true)]
async fn partitioned_leader_serves_no_lookup() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, _) = voters.roles().await;
    voters.isolate(leader);
    let (group, query) = (group(), TasksQuery::Get { task: "t".into() });
    let lookup = RequestBody::Tasks { group, query };
    let response = voters.request(leader, lookup).await;
    let is_inconclusive = matches!(
        response,
        Response::Indeterminate | Response::Redirect { .. }
    );
    assert!(is_inconclusive, "{response:?}");
}
