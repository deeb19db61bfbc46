//! The way of a request to another voter.

use tokio::task::JoinHandle;

use super::*;
use crate::codec::AtMost;
use crate::engine::peer::transfer_time;
use crate::engine::protocol::{AsOf, HOPS_MAX, StateQuery};
use crate::engine::server::request_stream::{ANSWERED_AT_ONCE, NumberedFrames};
use crate::engine::state_machine::Reply;

fn committed() -> Response {
    let (reply, leader) = (Reply::at(Version::new(9)), id_of('b'));
    Response::Committed { reply, leader }
}

fn hops_left(asked: &Played) -> Vec<u8> {
    let requests = asked.asked().into_iter();
    requests.map(|request| request.hops_left).collect()
}

/// Sends a command of so many bytes to voter `b`.
fn send(voter: &Voter, bytes: usize) -> JoinHandle<Response> {
    let ask = Ask::Commit(vec![0; bytes].into());
    let request = Request::new(ask, 0, Instant::now() + LONG);
    let requests = voter.server.requests.clone();
    tokio::spawn(async move { requests.ask(id_of('b'), &request).await })
}

async fn answered(sent: JoinHandle<Response>) -> Response {
    timeout(LONG, sent).await.expect("an answer").unwrap()
}

/// The numbers of all requests that arrive without further answers.
async fn arrived(stream: &mut FrameStream) -> Vec<u64> {
    let mut numbers = Vec::new();
    while let Ok(frame) = timeout(ATTEMPT, stream.recv()).await {
        let NumberedFrames(requests) = NumberedFrames::decode(&frame.unwrap().unwrap()).unwrap();
        numbers.extend(requests.iter().map(|(number, _)| *number));
    }
    numbers
}

async fn answer(stream: &mut FrameStream, number: u64) {
    let answers = NumberedFrames(AtMost::new(vec![(number, committed().encode())]));
    stream.send(answers.encode()).await.unwrap();
}

/// The leader has yet to send it to its followers, too.
#[tokio::test(start_paused = true)]
async fn large_write_has_time_for_three_slow_links_and_uses_up_one_hop() {
    let (voter, leader) = Voter::led_by_played(&new_net(), LEVEL).await;
    let command = set(place(1), 500_000).encode();
    leader.answers_after(ATTEMPT + 3 * transfer_time(command.len()), committed());
    let own = voter
        .server
        .write_at_leader(&command, Instant::now() + LONG);
    assert_eq!(own.await, Some(committed()));
    let forwarded = voter.asked_by('c', Ask::Commit(command), 1).await;
    assert_eq!(forwarded, committed());
    assert_eq!(hops_left(&leader), [HOPS_MAX - 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn follower_names_the_leader_when_no_hop_is_left() {
    let [_leader, follower, _third] = Voter::network(&new_net()).await;
    let leader = Some(id_of('a'));
    let answer = follower.asked_by('c', Ask::ReadIndex, 0).await;
    assert_eq!(answer, Response::Elsewhere { leader });
}

#[tokio::test(start_paused = true)]
async fn voter_without_a_leader_asks_each_voter_but_the_asker() {
    let net = new_net();
    let [b, c, d] = ['b', 'c', 'd'].map(|name| Played::start(&net, name, LEVEL));
    let voter = Voter::start(&net, 'a', "abcd").await;
    until("all are linked", || voter.server.links.peers().len() == 3).await;
    d.answers(read_index(9));
    assert_eq!(voter.asked_by('b', Ask::ReadIndex, 2).await, read_index(9));
    assert_eq!(
        [b, c, d].map(|it| hops_left(&it)),
        [vec![], vec![1], vec![1]]
    );
}

/// The asker would come again at once.
#[tokio::test(start_paused = true)]
async fn voter_without_a_leader_waits_for_one_before_it_answers() {
    let voter = Voter::start(&new_net(), 'a', "abc").await;
    assert!(
        timeout(ATTEMPT / 2, voter.ask(Ask::ReadIndex))
            .await
            .is_err()
    );
    assert_eq!(voter.ask(Ask::ReadIndex).await, ELSEWHERE);
}

#[tokio::test(start_paused = true)]
async fn voter_reads_only_when_it_has_applied_all_that_the_leader_names() {
    let (voter, leader) = Voter::led_by_played(&new_net(), LEVEL).await;
    for (index, expected) in [(1, ELSEWHERE), (0, Response::Count(0))] {
        leader.answers(read_index(index));
        let (as_of, query) = (AsOf::Now, StateQuery::Count(place(1).group));
        assert_eq!(voter.ask(Ask::Read { as_of, query }).await, expected);
        let waited = timeout(LONG, voter.server.until_up_to_date()).await;
        assert_eq!(waited.is_ok(), index == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn large_commands_and_those_to_old_voters_are_messages_of_their_own() {
    for (level, bytes) in [(LEVEL, 100_000), (FIRST, 10)] {
        let (voter, leader) = Voter::led_by_played(&new_net(), level).await;
        leader.answers(committed());
        assert_eq!(answered(send(&voter, bytes)).await, committed());
    }
}

#[tokio::test(start_paused = true)]
async fn request_on_a_broken_stream_is_unclear_and_the_next_one_gets_a_new_stream() {
    let (voter, leader) = Voter::led_by_played(&new_net(), LEVEL).await;
    let lost = send(&voter, 10);
    drop(leader.accept().await);
    assert_eq!(answered(lost).await, Response::Unclear);
    let next = send(&voter, 10);
    let mut stream = leader.accept().await;
    let number = arrived(&mut stream).await[0];
    answer(&mut stream, number).await;
    assert_eq!(answered(next).await, committed());
}

#[tokio::test(start_paused = true)]
async fn each_answer_makes_room_for_one_request_that_waits() {
    let (voter, leader) = Voter::led_by_played(&new_net(), LEVEL).await;
    let _sent: Vec<_> = (0..ANSWERED_AT_ONCE + 2).map(|_| send(&voter, 1)).collect();
    let mut stream = leader.accept().await;
    let numbers = arrived(&mut stream).await;
    assert_eq!(numbers.len(), ANSWERED_AT_ONCE);
    answer(&mut stream, numbers[0]).await;
    assert_eq!(arrived(&mut stream).await.len(), 1);
}
