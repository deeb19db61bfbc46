//! Tests how a cluster is raised to the floor, and to the feature level of its founders.

use futures::future::join_all;

use super::*;
use crate::engine::client::Client;
use crate::engine::node_state::{RequestError, StateCell};
use crate::engine::protocol::{JobsQuery, JobsResponse, LEVEL_TOO_LOW, Levels, MembersRequest};
use crate::engine::server::leader::members::finish_bootstrap;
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
async fn leader_logs_one_raise_to_the_floor_before_a_task_job_or_expiring_command() {
    let expiring_claim = expiring::command(0, expiring::claim(1, 10, 60_000, 0));
    for command in [task_command(), job_command(), expiring_claim] {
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

/// A voter that is rolled back to 0.1.8 could not apply it.
#[tokio::test(start_paused = true)]
async fn leader_logs_a_checked_write_only_at_its_level() {
    let [leader, _follower, _other] = Voter::network(&new_net()).await;
    leader.server.finish_bootstrap();
    let is_raised = || leader.server.links.required_level() == FLOOR;
    wait_until("it is at the floor", is_raised).await;

    let name = CellName::new("cell", "Own").unwrap();
    let mut checked = set(WatchKey::for_group(name.group()), 1);
    checked.op = Op::SetChecked {
        proposal: checked.op.proposal().unwrap().clone(),
        name: name.into(),
        siblings: Vec::new(),
    };

    let last = leader.log.last();
    let response = leader.request(RequestBody::Commit(checked.encode())).await;
    assert_eq!(response, Response::refused(LEVEL_TOO_LOW));
    assert_eq!(leader.log.last(), last);

    let finalize = RequestBody::Members(MembersRequest::RaiseLevel);
    leader.request(finalize).await;
    commit(&leader, &checked).await;
}

#[tokio::test(start_paused = true)]
async fn leader_raises_to_the_floor_before_it_lists_the_notification_queue() {
    let [leader, _follower] = below_floor_without_a_voter().await;
    let group = GroupId::of_jobs("jobs");
    let (from, to) = (JobId::NONE, JobId::NONE);
    let query = JobsQuery::Notifications { from, to };

    let response = leader.request(RequestBody::Jobs { group, query }).await;

    let has_page = matches!(
        response,
        Response::Jobs(JobsResponse::Notifications(Some(_)))
    );
    assert!(has_page, "{response:?}");
    assert_eq!(leader.server.links.required_level(), FLOOR);
}

/// The cluster's ID records no level, as if an early release had founded it.
#[tokio::test(start_paused = true)]
async fn idle_cluster_is_raised_to_the_floor_while_a_voter_is_down() {
    let voters = below_floor_without_a_voter().await;
    for voter in &voters {
        voter.server.finish_bootstrap();
    }

    let is_raised = |voter: &Voter| voter.server.links.required_level() == FLOOR;
    wait_until("both are raised", || voters.iter().all(is_raised)).await;
}

/// The fake leader stands for one of 0.1.8, which raises such a cluster only on request.
#[tokio::test(start_paused = true)]
async fn follower_requests_a_raise_only_if_that_ends_at_the_awaited_level() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    let next = FLOOR + 1;
    for (awaited, network, level_of_c, raises, retries) in [
        (FLOOR, INITIAL, Some(FLOOR), true, true),
        (FLOOR, INITIAL, None, false, true),
        (FLOOR, INITIAL, Some(next), false, true),
        (FLOOR, FLOOR, Some(FLOOR), false, false),
        (next, FLOOR, Some(next), true, true),
        (next, FLOOR, Some(FLOOR), false, false),
    ] {
        let members = vec![("b".into(), Some(next)), ("c".into(), level_of_c)];
        leader.respond_with(Response::Levels(Levels { network, members }));

        let finish = finish_bootstrap(voter.server.clone(), awaited);
        assert_eq!(timeout(TEST_TIMEOUT, finish).await.is_err(), retries);

        let raise = RequestBody::Members(MembersRequest::RaiseLevel);
        let requests = leader.take_requests();
        assert_eq!(requests.iter().any(|request| request.body == raise), raises);
    }
}

/// A leader of 0.1.8 refuses like this until it has raised its new cluster.
#[tokio::test(start_paused = true)]
async fn client_retries_for_a_while_if_the_level_is_too_low() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    let links = voter.server.links.clone();
    let state = StateCell::new(links.clone());
    let (client, _) = Client::new(links, state, Some(voter.server.clone()), Arc::default());
    let request = || client.request(RequestBody::ReadIndex, Instant::now() + 2 * TEST_TIMEOUT);
    let reason = "this needs a higher feature level: run `once upgrade --finalize`";
    leader.respond_with(Response::refused(reason));

    let refused = RequestError::Refused(reason.into());
    assert_eq!(request().await, Err(refused));

    let served = Response::ReadIndex(Version::ZERO);
    let raise = async {
        sleep(Duration::from_secs(1)).await;
        leader.respond_with(served.clone());
    };
    assert_eq!(tokio::join!(request(), raise).0, Ok(served));
}

#[tokio::test(start_paused = true)]
async fn follower_waits_briefly_for_its_leader_and_stops_if_that_has_raised_the_level() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    leader.respond_with(Response::Levels(Levels {
        network: LEVEL,
        members: vec![("b".into(), Some(LEVEL))],
    }));
    let started_at = Instant::now();
    let finish = finish_bootstrap(voter.server.clone(), LEVEL);
    timeout(TEST_TIMEOUT, finish).await.unwrap();
    let elapsed = started_at.elapsed();
    assert!((1..3).contains(&elapsed.as_secs()), "{elapsed:?}");
}
