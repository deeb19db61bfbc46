//! What a leader does with tasks, beside writing their steps.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Mutex;

use tokio::time::sleep;

use super::*;
use crate::engine::protocol::Ask;
use crate::engine::state_machine::KeyRange;
use crate::engine::state_machine::task::{Outcome, TaskSpec};
use crate::node::tests::tuned::Tuned;
use crate::sync::lock;

const TTL_MS: u64 = 1_000;

/// A leader whose time, silence and lag a test sets. Its pauses never end.
#[derive(Default)]
struct Staged(Mutex<Stage>);

#[derive(Default)]
struct Stage {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    applied: u64,
    /// Committed by an earlier leader.
    unapplied: Option<Command>,
    confirmations: u32,
    now_ms: u64,
    doubt_ms: u64,
    silent: Duration,
}

impl Stage {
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

impl Rows for &Staged {
    type Error = StorageFailed;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageFailed> {
        Ok(lock(&self.0).rows.get(key).cloned())
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageFailed> {
        Ok(lock(&self.0).rows.scan(range, visit)?)
    }
}

impl TaskBackend for Staged {
    fn me(&self) -> NodeId {
        NodeId::from_u64(1)
    }

    fn rows(&self) -> Result<impl Rows<Error = StorageFailed>, Failed> {
        Ok(self)
    }

    fn confirm(&self) -> impl Future<Output = Result<Version, Failed>> + Send {
        let mut stage = lock(&self.0);
        stage.catch_up();
        stage.confirmations += 1;
        ready(Ok(Version::new(stage.applied)))
    }

    fn write(&self, command: Command) -> impl Future<Output = Result<Reply, Failed>> + Send {
        ready(Ok(lock(&self.0).apply(&command)))
    }

    fn now_ms(&self) -> Result<u64, Failed> {
        Ok(lock(&self.0).now_ms)
    }

    fn latest_ms(&self) -> Result<u64, Failed> {
        let stage = lock(&self.0);
        Ok(stage.now_ms + stage.doubt_ms)
    }

    fn silence(&self, _: GroupId, _: &str, _: &TaskRow) -> (Duration, Option<Process>) {
        (lock(&self.0).silent, None)
    }

    fn backoff(&self, _: GroupId, _: &str, _: &TaskRow) -> Result<Option<Duration>, Failed> {
        Ok(Some(Duration::from_secs(1)))
    }

    fn renew(&self, _: GroupId, _: &str, _: &TaskRow, _: Option<Process>) {
        lock(&self.0).silent = Duration::ZERO;
    }
}

impl Staged {
    /// Its task runs under claim 1, since version 1.
    async fn running() -> Self {
        let this = Self::default();
        this.commit(claim(1, 0)).await;
        this
    }

    async fn commit(&self, step: task::TaskCommand) -> Response {
        TaskLeader(self).commit(group(), step).await.unwrap()
    }

    /// The phase that is stored after somebody has looked.
    async fn look(&self) -> Option<TaskPhase> {
        let task: TaskName = "t".into();
        let look = TasksQuery::Look { task: task.clone() };
        TaskLeader(self).answer(group(), look).await.unwrap();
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
        seen: Version::new(seen),
        at_ms: 0,
        step,
    }
}

fn claim(id: u8, seen: u64) -> task::TaskCommand {
    let (policy, ttl_ms) = (Policy::at_least_once(), Some(TTL_MS));
    step(id, seen, TaskStep::Claim(TaskSpec { policy, ttl_ms }))
}

fn logged(step: task::TaskCommand) -> Command {
    let op = Op::Task(step);
    Command { group: group(), op }
}

fn failure() -> task::TaskCommand {
    step(1, 0, TaskStep::Finish(Outcome::failed("no")))
}

#[tokio::test]
async fn leader_catches_up_with_what_a_claim_has_seen_and_keeps_the_pause() {
    let leader = Staged::running().await;
    lock(&leader.0).unapplied = Some(logged(failure()));
    let not_yet = Response::Tasks(TasksAnswer::NotYet { wait_ms: 1_000 });
    assert_eq!(leader.commit(claim(2, 2)).await, not_yet);
}

#[tokio::test]
async fn claim_that_has_seen_nothing_newer_costs_no_round_trip_before_its_write() {
    let leader = Staged::running().await;
    leader.commit(claim(2, 0)).await;
    leader.commit(claim(3, 1)).await;
    assert_eq!(lock(&leader.0).confirmations, 0);
}

#[tokio::test]
async fn claim_that_an_earlier_leader_has_granted_is_not_told_to_wait() {
    let leader = Staged::running().await;
    leader.commit(failure()).await;
    lock(&leader.0).unapplied = Some(logged(claim(2, 2)));
    let answer = leader.commit(claim(2, 2)).await;
    assert!(matches!(answer, Response::Committed { .. }), "{answer:?}");
}

#[tokio::test]
async fn repeated_claim_is_a_sign_of_life_and_that_of_a_rival_is_none() {
    let leader = Staged::running().await;
    let silent = SILENT / 2;
    lock(&leader.0).silent = silent;
    leader.commit(claim(2, 1)).await;
    assert_eq!(lock(&leader.0).silent, silent);
    leader.commit(claim(1, 0)).await;
    assert_eq!(lock(&leader.0).silent, Duration::ZERO);
}

#[tokio::test]
async fn attempt_expires_only_when_its_executor_is_silent() {
    let leader = Staged::running().await;
    assert_eq!(leader.look().await, Some(TaskPhase::Running));
    lock(&leader.0).silent = SILENT;
    assert_eq!(leader.look().await, Some(TaskPhase::Waiting));
}

#[tokio::test]
async fn time_to_live_begins_by_the_later_of_two_clocks() {
    const DOUBT_MS: u64 = 3_600_000;
    let leader = Staged::running().await;
    lock(&leader.0).doubt_ms = DOUBT_MS;
    let success = step(1, 0, TaskStep::Finish(Outcome::SUCCESS));
    leader.commit(success).await;
    lock(&leader.0).now_ms = DOUBT_MS + TTL_MS - 1;
    assert_eq!(leader.look().await, Some(TaskPhase::Succeeded));
    lock(&leader.0).now_ms += 1;
    assert_eq!(leader.look().await, None);
}

#[tokio::test(start_paused = true)]
async fn executor_that_reports_keeps_its_task() {
    let voters = Tuned::voters("a").await;
    voters.commit('a', logged(claim(1, 0))).await;
    let (group, claim) = (group(), ClaimId([1; 16]));
    let ask = async |query| voters.ask('a', Ask::Tasks { group, query }).await;
    for _ in 0..4 {
        sleep(SILENT / 2).await;
        ask(TasksQuery::Look { task: "t".into() }).await;
        let task = "t".into();
        let answer = ask(TasksQuery::Renew { task, claim }).await;
        assert_eq!(answer, Response::Tasks(TasksAnswer::Renewed(true)));
    }
}
