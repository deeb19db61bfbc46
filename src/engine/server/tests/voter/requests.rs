//! Tests forwarding and batching of requests to another voter.

use futures::FutureExt;
use futures::future::join_all;
use tokio::task::JoinHandle;

use super::*;
use crate::codec::AtMost;
use crate::engine::peer::{client_requests_max, transfer_time};
use crate::engine::protocol::{AsOf, HOPS_MAX, JobsQuery, StateQuery, TasksQuery};
use crate::engine::server::request_batch::{IN_FLIGHT_MAX, NumberedFrames};
use crate::engine::server::{RequestQueue, tickets};
use crate::engine::state_machine::Reply;
use crate::engine::state_machine::level::Raise;
use crate::engine::state_machine::task::ClaimId;

fn committed() -> Response {
    let (reply, leader) = (Reply::empty(Version::new(9)), id_of('b'));
    Response::Committed { reply, leader }
}

fn hops_left(receiver: &FakeVoter) -> Vec<u8> {
    let requests = receiver.take_requests().into_iter();
    requests.map(|request| request.hops_left).collect()
}

/// Sends a command of `bytes` bytes to voter `b`.
fn send(voter: &Voter, bytes: usize) -> JoinHandle<Response> {
    send_body(voter, RequestBody::Commit(vec![0; bytes].into()))
}

fn send_body(voter: &Voter, body: RequestBody) -> JoinHandle<Response> {
    let request = Request::new(body, 0, Instant::now() + TEST_TIMEOUT);
    let requests = voter.server.requests.clone();
    tokio::spawn(async move { requests.send(id_of('b'), &request, None).await })
}

async fn wait_for_response(request: JoinHandle<Response>) -> Response {
    timeout(TEST_TIMEOUT, request)
        .await
        .expect("a response arrives")
        .unwrap()
}

/// Returns the IDs of all requests that arrive while no response is sent.
async fn receive_ids(stream: &mut FrameStream) -> Vec<u64> {
    let mut ids = Vec::new();
    while let Ok(frame) = timeout(STEP_TIMEOUT, stream.recv()).await {
        let NumberedFrames(requests) = NumberedFrames::decode(&frame.unwrap().unwrap()).unwrap();
        ids.extend(requests.iter().map(|(id, _)| *id));
    }
    ids
}

async fn respond(stream: &mut FrameStream, id: u64) {
    let responses = NumberedFrames(AtMost::new(vec![(id, committed().encode())]));
    stream.send(responses.encode()).await.unwrap();
}

/// The third transfer is the leader's replication to its followers.
#[tokio::test(start_paused = true)]
async fn large_write_has_time_for_three_slow_links_and_uses_up_one_hop() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    let command = set(slot_key(1), 500_000).encode();
    leader.respond_after(STEP_TIMEOUT + 3 * transfer_time(command.len()), committed());
    let direct = voter.request(RequestBody::Commit(command.clone()));
    assert_eq!(direct.await, committed());
    let forwarded = voter
        .request_from('c', RequestBody::Commit(command), 1)
        .await;
    assert_eq!(forwarded, committed());
    assert_eq!(hops_left(&leader), [HOPS_MAX - 1, 0]);
}

/// Sends `count` writes to voter `a` in one frame.
async fn send_frame(from: &Voter, count: u8, timeout: Duration) -> Vec<Response> {
    let send = async |key| {
        let body = RequestBody::Commit(set(slot_key(key), 1).encode());
        let request = Request::new(body, 0, Instant::now() + timeout);
        from.server.requests.send(id_of('a'), &request, None).await
    };
    join_all((0..count).map(send)).await
}

#[tokio::test(start_paused = true)]
async fn commands_of_a_frame_that_cannot_commit_all_end_at_its_deadline() {
    let voters @ [_, follower, _] = &Voter::network(&new_net()).await;
    voters.iter().for_each(|voter| voter.disk.hold_syncs());
    let (start, deadline) = (Instant::now(), STEP_TIMEOUT / 10);
    let responses = send_frame(follower, 9, deadline).await;
    assert_eq!(responses, vec![Response::Indeterminate; 9]);
    assert!((deadline..2 * deadline).contains(&start.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn caller_that_never_takes_its_response_does_not_hold_back_the_next_frame() {
    let [_leader, follower, _third] = Voter::network(&new_net()).await;
    let mut unpolled = Box::pin(send_frame(&follower, 9, TEST_TIMEOUT));
    assert!((&mut unpolled).now_or_never().is_none());
    tokio::time::sleep(STEP_TIMEOUT).await;
    let next = timeout(STEP_TIMEOUT, send_frame(&follower, 1, TEST_TIMEOUT)).await;
    assert!(
        matches!(next.as_deref(), Ok([Response::Committed { .. }])),
        "{next:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn follower_redirects_to_leader_when_no_hop_is_left() {
    let [_leader, follower, _third] = Voter::network(&new_net()).await;
    let leader = Some(id_of('a'));
    let response = follower.request_from('c', RequestBody::ReadIndex, 0).await;
    assert_eq!(response, Response::Redirect { leader });
}

#[tokio::test(start_paused = true)]
async fn leaderless_voter_forwards_to_each_voter_except_sender() {
    let net = new_net();
    let [b, c, d] = ['b', 'c', 'd'].map(|name| FakeVoter::start(&net, name, LEVEL));
    let voter = Voter::start(&net, 'a', "abcd").await;
    wait_until("all are linked", || voter.server.links.peers().len() == 3).await;
    d.respond_with(read_index(9));
    assert_eq!(
        voter.request_from('b', RequestBody::ReadIndex, 2).await,
        read_index(9)
    );
    assert_eq!(
        [b, c, d].map(|fake| hops_left(&fake)),
        [vec![], vec![1], vec![1]]
    );
}

/// Otherwise the client would retry immediately.
#[tokio::test(start_paused = true)]
async fn leaderless_voter_waits_for_election_before_redirecting() {
    let voter = Voter::start(&new_net(), 'a', "abc").await;
    assert!(
        timeout(STEP_TIMEOUT / 2, voter.request(RequestBody::ReadIndex))
            .await
            .is_err()
    );
    assert_eq!(voter.request(RequestBody::ReadIndex).await, REDIRECT);
}

#[tokio::test(start_paused = true)]
async fn voter_reads_only_after_applying_read_index() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    for (index, expected) in [(1, REDIRECT), (0, Response::Count(0))] {
        leader.respond_with(read_index(index));
        let (as_of, query) = (AsOf::Now, StateQuery::Count(slot_key(1).group));
        assert_eq!(
            voter.request(RequestBody::Read { as_of, query }).await,
            expected
        );
        let waited = timeout(TEST_TIMEOUT, voter.server.wait_until_caught_up()).await;
        assert_eq!(waited.is_ok(), index == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn large_commands_are_not_batched() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    leader.respond_with(committed());
    assert_eq!(wait_for_response(send(&voter, 100_000)).await, committed());
}

#[tokio::test(start_paused = true)]
async fn request_on_broken_stream_is_indeterminate_and_next_one_reopens_stream() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    let lost = send(&voter, 10);
    drop(leader.accept().await);
    assert_eq!(wait_for_response(lost).await, Response::Indeterminate);
    let next = send(&voter, 10);
    let mut stream = leader.accept().await;
    let id = receive_ids(&mut stream).await[0];
    respond(&mut stream, id).await;
    assert_eq!(wait_for_response(next).await, committed());
}

#[tokio::test(start_paused = true)]
async fn each_response_releases_one_queued_request() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    let _sent: Vec<_> = (0..IN_FLIGHT_MAX + 2).map(|_| send(&voter, 1)).collect();
    let mut stream = leader.accept().await;
    let ids = receive_ids(&mut stream).await;
    assert_eq!(ids.len(), IN_FLIGHT_MAX);
    respond(&mut stream, ids[0]).await;
    assert_eq!(receive_ids(&mut stream).await.len(), 1);
}

/// Sends a slot write to voter `a` on a request stream, without the client's permission check.
fn write_from(links: Arc<Links>, key: WatchKey) -> JoinHandle<Response> {
    let body = RequestBody::Commit(set(key, 1).encode());
    let request = Request::new(body, HOPS_MAX, Instant::now() + TEST_TIMEOUT);
    tokio::spawn(async move {
        RequestQueue::new(links)
            .send(id_of('a'), &request, None)
            .await
    })
}

#[tokio::test(start_paused = true)]
async fn batched_write_needs_the_permission_of_its_ticket() {
    let revocation = WatchKey::new(tickets::group(), tickets::revoked_slot("other"));
    for (scope, key, is_allowed) in [
        (TicketScope::run(), slot_key(1), true),
        (TicketScope::read(), slot_key(1), false),
        (TicketScope::run().namespace("shop"), slot_key(1), false),
        (TicketScope::run(), revocation.clone(), false),
        (TicketScope::admin(), revocation, true),
    ] {
        let net = new_net();
        let [leader] = Voter::network(&net).await;
        let links = observer(&net, scope.clone(), LEVEL).await;
        let response = wait_for_response(write_from(links, key.clone())).await;
        let is_refused = matches!(response, Response::Refused { .. });
        assert_eq!(is_refused, !is_allowed, "{scope}: {response:?}");
        let record = leader.server.key_state_blocking(&key).unwrap().record;
        assert_eq!(record.is_some(), is_allowed, "{scope}");
    }
}

#[tokio::test(start_paused = true)]
async fn batched_write_of_a_revoked_ticket_is_refused_before_it_is_disconnected() {
    let net = new_net();
    let [leader] = Voter::network(&net).await;
    let links = observer(&net, TicketScope::run().name("web"), LEVEL).await;
    // Recording the first use would make the voter look for revoked tickets.
    let used = WatchKey::new(tickets::group(), tickets::used_slot("web"));
    let record = || leader.server.key_state_blocking(&used).unwrap().record;
    wait_until("the ticket is recorded", || record().is_some()).await;
    let revocation = WatchKey::new(tickets::group(), tickets::revoked_slot("web"));
    leader.store(&set(revocation, 1));
    let response = wait_for_response(write_from(links, slot_key(1))).await;
    assert_eq!(response, Response::refused("the ticket was revoked"));
}

#[tokio::test(start_paused = true)]
async fn batched_write_ends_when_the_leader_is_deposed() {
    let net = new_net();
    let [leader] = Voter::network(&net).await;
    let links = observer(&net, TicketScope::run(), LEVEL).await;
    leader.disk.hold_syncs();
    let write = write_from(links, slot_key(1));
    sleep(STEP_TIMEOUT).await;
    assert!(!write.is_finished());
    let contact = &leader.server.leader_contact;
    contact.send_replace(LeaderContact::default());
    let response = timeout(STEP_TIMEOUT, write).await;
    assert_eq!(response.unwrap().unwrap(), Response::Indeterminate);
}

#[tokio::test(start_paused = true)]
async fn only_heartbeats_and_read_indexes_are_sent_on_a_saturated_connection() {
    let (voter, leader) = Voter::with_fake_leader(&new_net(), LEVEL).await;
    leader.respond_after(TEST_TIMEOUT, REDIRECT);
    let tasks = |query| RequestBody::Tasks {
        group: GroupId::of_tasks("shop"),
        query,
    };
    let jobs = |query| RequestBody::Jobs {
        group: GroupId::of_jobs("shop"),
        query,
    };
    let _slow: Vec<_> = (0..client_requests_max(true))
        .map(|_| send_body(&voter, tasks(TasksQuery::History)))
        .collect();
    sleep(STEP_TIMEOUT).await;
    leader.respond_with(REDIRECT);
    let (task, claim) = ("t".into(), ClaimId([1; 16]));
    let (worker, programs) = ("host".into(), Vec::new());
    for (body, is_sent) in [
        (RequestBody::ReadIndex, true),
        (tasks(TasksQuery::Renew { task, claim }), true),
        (jobs(JobsQuery::WorkerHeartbeat { worker, programs }), true),
        (tasks(TasksQuery::History), false),
        (jobs(JobsQuery::History), false),
    ] {
        let response = timeout(STEP_TIMEOUT, send_body(&voter, body.clone())).await;
        assert_eq!(response.is_ok(), is_sent, "{body:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn finished_requests_do_not_count_toward_the_limit_of_a_stream() {
    let net = new_net();
    let [_leader] = Voter::network(&net).await;
    let links = observer(&net, TicketScope::run(), LEVEL).await;
    let mut stream = open(&links, StreamKind::Requests).await;
    // Empty requests are refused, which is faster than committing commands.
    let requests = (0..).zip(vec![Vec::new(); IN_FLIGHT_MAX]);
    let frame = NumberedFrames(AtMost::new(requests.collect())).encode();
    for _ in 0..2 {
        stream.send(frame.clone()).await.unwrap();
        assert_eq!(receive_ids(&mut stream).await.len(), IN_FLIGHT_MAX);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_command_of_the_local_client_is_refused() {
    let [leader] = Voter::network(&new_net()).await;
    let (group, op) = (GroupId::NETWORK, Op::Level(Raise(LEVEL)));
    let command = Command { group, op };
    let body = RequestBody::Commit(command.encode());
    let deadline = Instant::now() + TEST_TIMEOUT;
    let response = leader.server.handle_command(body, command, deadline).await;
    assert!(matches!(response, Response::Refused { .. }), "{response:?}");
}

#[tokio::test(start_paused = true)]
async fn only_a_stale_read_of_an_applied_version_is_served_without_waiting() {
    let [leader] = Voter::network(&new_net()).await;
    let write = RequestBody::Commit(set(slot_key(1), 1).encode());
    let Response::Committed { reply, .. } = leader.request(write).await else {
        panic!("the write has failed");
    };
    sleep(Duration::from_millis(10)).await;
    for (as_of, is_served) in [
        (AsOf::AtLeast(reply.version), true),
        (AsOf::AtLeast(Version::new(1_000)), false),
        (AsOf::Now, false),
    ] {
        let query = StateQuery::Key(slot_key(1));
        let read = RequestBody::Read { as_of, query };
        let response = leader.server.read_in_memory(&read);
        assert_eq!(response.is_some(), is_served, "{as_of:?}");
    }
}
