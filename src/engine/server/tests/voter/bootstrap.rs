//! Tests how a cluster is raised to the floor.

use futures::future::join_all;

use super::*;
use crate::engine::client::Client;
use crate::engine::node_state::{RequestError, StateCell};
use crate::engine::state_machine::job::{JobCommand, JobId, JobStep};
use crate::engine::state_machine::level::Raise;
use crate::engine::state_machine::names::CellName;
use crate::engine::state_machine::task::{ClaimId, TaskCommand, TaskStep};
use crate::engine::state_machine::tests::expiring;

fn task_command() -> Command {
    let op = Op::Task(TaskCommand {
        task: "t".into(),
        id: ClaimId([1; 16]),
        by: "host".into(),
        read_version: Version::ZERO,
        at_ms: 0,
        step: TaskStep::Create(Default::default()),
    });
    let group = GroupId::of_tasks("tasks");
    Command { group, op }
}

fn job_command() -> Command {
    let op = Op::JobStep(JobCommand {
        job: JobId::from_version(Version::new(1)),
        id: ClaimId([1; 16]),
        by: "host".into(),
        read_version: Version::ZERO,
        at_ms: 0,
        step: JobStep::Pause,
    });
    let group = GroupId::of_jobs("jobs");
    Command { group, op }
}

fn checked_write() -> Command {
    let name = CellName::new("cell", "Own").unwrap();
    let mut command = set(WatchKey::for_group(name.group()), 1);
    command.op = Op::SetChecked {
        proposal: command.op.proposal().unwrap().clone(),
        name: name.into(),
        siblings: Vec::new(),
    };
    command
}

/// Starts a cluster below the floor whose third voter is down. Returns the leader and the follower.
async fn below_floor_without_a_voter() -> [Voter; 2] {
    let [leader, follower, down] = Voter::network(&new_net()).await;
    let clock = &leader.server.voter.get().unwrap().leader.clock;
    wait_until("it knows the time", || clock.now_ms().is_some()).await;

    down.server.links.close("it stops").await;
    wait_until("c is gone", || !leader.server.links.is_linked(id_of('c'))).await;
    assert_eq!(leader.server.links.required_level(), INITIAL);
    [leader, follower]
}

async fn commit(voter: &Voter, command: &Command) {
    let response = voter.request(RequestBody::Commit(command.encode())).await;
    assert!(
        matches!(response, Response::Committed { .. }),
        "{response:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn leader_logs_one_raise_to_the_floor_before_a_command_that_needs_it() {
    let expiring_claim = expiring::command(0, expiring::claim(1, 10, 60_000, 0));
    for command in [
        task_command(),
        job_command(),
        expiring_claim,
        checked_write(),
    ] {
        let [leader, _follower] = below_floor_without_a_voter().await;
        let next_index = leader.log.last().unwrap().index + 1;

        join_all([(); 3].map(|()| commit(&leader, &command))).await;

        let entries = leader.log.read(next_index, u64::MAX, usize::MAX).unwrap();
        let logged = entries
            .iter()
            .map(|entry| Command::decode(&entry.payload).unwrap());
        let is_raise = logged.map(|logged| logged.op == Op::Level(Raise(FLOOR)));
        assert_eq!(
            is_raise.collect::<Vec<_>>(),
            [true, false, false, false],
            "{command}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_is_raised_to_the_floor_while_a_voter_is_down() {
    let voters = below_floor_without_a_voter().await;
    for voter in &voters {
        voter.server.start_raise_to_floor();
    }

    let is_raised = |voter: &Voter| voter.server.links.required_level() == FLOOR;
    wait_until("both are raised", || voters.iter().all(is_raised)).await;
}

/// A leader of 0.2.0 refuses like this until it has raised its new cluster, or is finalized.
#[tokio::test(start_paused = true)]
async fn client_retries_for_a_while_if_the_level_is_too_low() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    let links = voter.server.links.clone();
    let state = StateCell::new(links.clone());
    let (client, _) = Client::new(links, state, Some(voter.server.clone()), Arc::default());
    let request = || client.request(RequestBody::ReadIndex, Instant::now() + 2 * TEST_TIMEOUT);
    let reason = "this needs a higher feature level: run `once upgrade --finalize`";
    leader.respond_with(Response::refused(reason));

    let Err(RequestError::Refused(advice)) = request().await else {
        panic!("the request was not refused");
    };
    assert!(advice.contains("runs 0.2.0") && advice.contains("never finalized"));

    let served = Response::ReadIndex(Version::ZERO);
    let raise = async {
        sleep(Duration::from_secs(1)).await;
        leader.respond_with(served.clone());
    };
    assert_eq!(tokio::join!(request(), raise).0, Ok(served));
}
