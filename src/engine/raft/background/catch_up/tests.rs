use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::pipeline::{PAGE_BYTES, RESUME_TIMEOUT, WINDOW_BYTES_MAX};
use tokio::time::sleep;

use super::*;
use crate::engine::peer::Retirement;
use crate::engine::raft::tests::voters::{applied, set, voter, voters};
use crate::engine::storage::{Disk, MemoryDisk, StateConfig};
use crate::node::tests::machines::{SimCluster, addr_of};

const SECOND: Duration = Duration::from_secs(1);

/// Writes `count` values, each of which fills a page.
async fn write_values(leader: &Raft, count: u8) {
    for slot in 0..count {
        let value = vec![slot; PAGE_BYTES];
        leader.write(set(slot, value)).await.unwrap();
    }
}

/// Sends the leader's snapshot as openraft would. The task returns whether the follower installed
/// it.
async fn send_state(machines: &SimCluster, leader: char, to: char) -> JoinHandle<bool> {
    let (leader, to) = (voter(machines, leader), voter(machines, to).local_id);
    leader.state.flush().unwrap();
    let snapshot = leader.core.get_snapshot().await.unwrap().unwrap();
    let vote = to_raft_vote(leader.log.vote().unwrap());
    let (links, state) = (leader.links.clone(), leader.state.clone());
    tokio::spawn(async move {
        let blocking = BlockingPool::inline();
        let sent = send_snapshot(&links, to, &state, &blocking, vote, snapshot).await;
        sent.is_ok()
    })
}

/// Kills a follower, and purges entries that it lacks from the leader's log.
async fn outrun(machines: &mut SimCluster, leader: char, behind: char) {
    machines.kill(behind);
    let raft = voter(machines, leader);
    write_values(raft, 2).await;
    raft.core.trigger().snapshot().await.unwrap();
    sleep(SECOND).await;
    raft.core.trigger().purge_log(applied(raft)).await.unwrap();
    sleep(SECOND).await;
    assert!(raft.log.purged().is_some());
}

#[tokio::test(start_paused = true)]
async fn follower_missing_purged_entries_gets_snapshot_then_resumes_replication() {
    let (mut machines, [leader, behind, other]) = voters().await;
    outrun(&mut machines, leader, behind).await;
    machines.start(behind, "abc").await;
    machines.ready(behind).await;
    machines.kill(other);
    assert_eq!(machines.write(behind, "cell", 7).await, 7);
    assert!(voter(&machines, behind).log.purged().is_some());
}

#[tokio::test(start_paused = true)]
async fn dead_follower_that_needs_a_snapshot_causes_no_flush() {
    let (mut machines, [leader, behind, _]) = voters().await;
    outrun(&mut machines, leader, behind).await;
    sleep(5 * SECOND).await;
    let raft = voter(&machines, leader);
    for slot in 10..20 {
        raft.write(set(slot, vec![slot; PAGE_BYTES])).await.unwrap();
        sleep(SECOND).await;
    }
    // These values are nearly 4% of the memtable.
    assert!(raft.state.pressure().percent() >= 3);
}

/// openraft would otherwise retry twice a second.
#[tokio::test(start_paused = true)]
async fn transfer_to_a_disconnected_follower_ends_only_when_it_connects() {
    let (machines, [leader, follower, _]) = voters().await;
    let id = voter(&machines, follower).local_id;
    machines.net.cut(addr_of(leader), addr_of(follower));
    while voter(&machines, leader).links.is_linked(id) {
        sleep(SECOND).await;
    }
    let mut sent = send_state(&machines, leader, follower).await;
    assert!(timeout(5 * SECOND, &mut sent).await.is_err());
    machines.net.heal_all();
    assert!(!timeout(60 * SECOND, sent).await.unwrap().unwrap());
}

/// The positions of both histories fit one log, so only the rows tell them apart.
#[tokio::test(start_paused = true)]
async fn snapshot_that_lacks_a_record_is_refused_and_then_compared_in_full() {
    let (machines, [leader, name, _]) = voters().await;
    let (leader, follower) = (voter(&machines, leader), voter(&machines, name));
    sleep(SECOND).await;
    let mut at = follower.state.persist().unwrap().at.unwrap();
    let disk: Arc<dyn Disk> = Arc::new(machines.disks[&name].copy());
    leader.write(set(0, vec![7])).await.unwrap();
    sleep(SECOND).await;

    let fork = VoterState::open(&disk, StateConfig::default()).unwrap();
    at.index += 100;
    fork.write().unwrap().commit(at, None).unwrap();
    let rows = fork.read_stored().unwrap();
    let install = RaftRequest::Install {
        vote: leader.log.vote().unwrap(),
        at,
        membership: leader.status().borrow().members.encode(),
    };
    for retirement in [None, Some(Retirement::Diverged)] {
        let mut response = handle_request(follower, RaftRequest::NextPage).await;
        while let RaftResponse::NextPage(request) = &response {
            let page = rows.next_page(request, PAGE_BYTES).unwrap();
            let next = page.map_or(install.clone(), |page| RaftRequest::Page(page.encode()));
            response = handle_request(follower, next).await;
        }
        assert_eq!(response, RaftResponse::Unavailable);
        assert_eq!(follower.links.local.retirement(), retirement);
        assert!(applied(follower) < at.index);
    }
}

/// Apply would stand still during that flush.
#[tokio::test(start_paused = true)]
async fn snapshot_for_a_follower_causes_no_flush() {
    let (mut machines, [leader, behind, other]) = voters().await;
    outrun(&mut machines, leader, behind).await;
    for slot in 10..20 {
        let command = set(slot, vec![slot; PAGE_BYTES]);
        voter(&machines, leader).write(command).await.unwrap();
    }
    machines.start(behind, "abc").await;
    machines.ready(behind).await;
    machines.kill(other);
    assert_eq!(machines.write(behind, "cell", 7).await, 7);
    assert!(voter(&machines, behind).log.purged().is_some());
    assert!(voter(&machines, leader).state.pressure().percent() >= 3);
}

/// The rows that the leader has flushed are from before it added this voter.
#[tokio::test(start_paused = true)]
async fn new_voter_gets_a_snapshot_that_lists_it() {
    let (mut machines, [leader, behind, _]) = voters().await;
    outrun(&mut machines, leader, behind).await;
    machines.start(behind, "abc").await;
    machines.ready(behind).await;
    let flushed = voter(&machines, leader).state.read_flushed().unwrap();
    for name in ['d', 'e'] {
        machines.start(name, "abcde").await;
    }
    machines.set_voters("abcde").await.unwrap();
    let installed = voter(&machines, 'd').log.purged().unwrap();
    assert!(Some(installed) > flushed.applied().at);
    assert_eq!(machines.write('d', "cell", 7).await, 7);
}

#[tokio::test(start_paused = true)]
async fn leader_without_disk_space_sends_its_state() {
    let (mut machines, [leader, behind, _]) = voters().await;
    outrun(&mut machines, leader, behind).await;
    machines.disks[&leader].set_free_bytes(0);

    machines.start(behind, "abc").await;
    sleep(5 * SECOND).await;

    let members = machines.node(leader).members().await.unwrap();
    assert!(members.iter().all(|member| member.error.is_none()));
    assert!(voter(&machines, behind).log.purged().is_some());
}

#[tokio::test(start_paused = true)]
async fn follower_without_room_keeps_running_and_catches_up_when_it_has_some() {
    let (mut machines, [leader, behind, _]) = voters().await;
    outrun(&mut machines, leader, behind).await;

    // This is more than the free pages of a new state.
    let raft = voter(&machines, leader);
    write_values(raft, 16).await;
    raft.core.trigger().snapshot().await.unwrap();
    sleep(SECOND).await;
    machines.disks[&behind].set_free_bytes(0);

    machines.start(behind, "abc").await;
    sleep(100 * SECOND).await;
    assert_eq!(voter(&machines, behind).log.purged(), None);

    machines.disks[&behind].set_free_bytes(1 << 40);
    sleep(10 * SECOND).await;
    assert!(voter(&machines, behind).log.purged().is_some());
}

#[tokio::test(start_paused = true)]
async fn pages_are_served_in_order_and_resent_after_loss() {
    let (machines, [name]) = voters().await;
    let leader = voter(&machines, name);
    write_values(leader, 3).await;
    let rows = Arc::new(leader.read_stored().await.unwrap());
    let (mut page_requests, mut expected) = (vec![PageRequest::default()], Vec::new());
    while let Some(page) = rows
        .next_page(&page_requests[expected.len()], PAGE_BYTES)
        .unwrap()
    {
        page_requests.push(page.next_request());
        expected.push(page.encode());
    }
    let mut pages = SpooledPages::start(
        &leader.state,
        &leader.blocking,
        rows,
        page_requests[0].clone(),
    );
    // The second page is lost. Later the follower crashes and loses every page.
    for n in [0, 1, 1, 2].into_iter().chain(0..page_requests.len()) {
        assert_eq!(pages.index_of(&page_requests[n]).unwrap(), n);
        let page = pages.page(n).await.unwrap();
        assert!(page.as_ref() == expected.get(n), "page {n}");
    }
}

/// The follower has already committed that far through its log, so it installs nothing.
#[tokio::test(start_paused = true)]
async fn follower_acknowledges_snapshot_only_once_it_is_durable() {
    for disk_fails in [false, true] {
        let (machines, [leader, follower, _]) = voters().await;
        sleep(2 * SECOND).await;
        machines.disks[&follower].hold_syncs();
        machines.write(leader, "cell", 7).await;
        sleep(SECOND / 10).await;
        let mut sent = send_state(&machines, leader, follower).await;
        assert!(timeout(SECOND / 10, &mut sent).await.is_err());
        if disk_fails {
            machines.disks[&follower].fail_after_syncs(0);
        }
        machines.disks[&follower].release_syncs();
        assert_eq!(sent.await.unwrap(), !disk_fails);
    }
}

#[tokio::test(start_paused = true)]
async fn transfer_waits_for_restarting_follower_until_timeout() {
    for restarts in [true, false] {
        let (mut machines, [leader, follower, _]) = voters().await;
        // A crash must not take back the rows on which the follower bases its request.
        sleep(SECOND).await;
        voter(&machines, follower).state.persist().unwrap();

        let delay = Duration::from_millis(10);
        machines.net.set_delay(delay, delay);
        let sent = send_state(&machines, leader, follower).await;
        // The follower has sent its page request, and the first page is in flight.
        sleep(5 * delay / 2).await;
        machines.kill(follower);
        sleep(5 * SECOND).await;
        if restarts {
            machines.start(follower, "abc").await;
        }
        let sent = timeout(2 * RESUME_TIMEOUT, sent).await;
        assert_eq!(sent.unwrap().unwrap(), restarts);
    }
}

#[tokio::test(start_paused = true)]
async fn pin_is_renewed_during_a_long_installation() {
    let (machines, [leader, follower, _]) = voters().await;
    let delay = Duration::from_millis(10);
    machines.net.set_delay(delay, delay);
    let sent = send_state(&machines, leader, follower).await;
    let (leader, follower) = (voter(&machines, leader), voter(&machines, follower));
    let at = leader.state.read_flushed().unwrap().applied().at.unwrap();
    let (state, transfer_lock) = (&follower.state, &follower.incoming_pages.transfer_lock);

    // Delaying the first page raises the installation's timeout to 640 s.
    sleep(5 * delay / 2).await;
    let guard = transfer_lock.lock().await;
    sleep(58 * SECOND).await;
    drop(guard);
    while !state.next_page_request().unwrap().is_complete_for(at) {
        assert!(!sent.is_finished());
        sleep(delay / 2).await;
    }

    // The last page's pin expires after 600 s.
    let _guard = transfer_lock.lock().await;
    sleep(620 * SECOND).await;
    assert!(!sent.is_finished());
    assert!(leader.state.has_recently_sent_snapshot());
}

#[tokio::test(start_paused = true)]
async fn transfer_over_a_long_link_takes_fewer_round_trips_than_pages() {
    const PAGES: u8 = 48;
    let (machines, [leader, follower, _]) = voters().await;
    write_values(voter(&machines, leader), PAGES).await;
    let (leader, follower) = (voter(&machines, leader), voter(&machines, follower));
    let rows = Arc::new(leader.read_stored().await.unwrap());
    let at = rows.applied().at.unwrap();
    let pages = SpooledPages::start(
        &leader.state,
        &leader.blocking,
        rows,
        PageRequest::default(),
    );
    // The jitter makes pages overtake each other.
    let delay = Duration::from_millis(20);
    machines.net.set_delay(delay / 2, delay);
    let request = |request| exchange_page_request(leader.links.clone(), follower.local_id, request);
    let start = Instant::now();
    send_pages(pages, request, || {}).await.unwrap();
    let round_trips = start.elapsed().div_duration_f32(2 * delay);
    assert!(round_trips < f32::from(PAGES) / 4.0, "{round_trips}");
    // A page that waits for earlier ones counts only once toward the reported progress.
    let received_pages = follower.state.received_bytes() / PAGE_BYTES as u64;
    assert_eq!(received_pages, u64::from(PAGES));
    assert!(
        follower
            .state
            .next_page_request()
            .unwrap()
            .is_complete_for(at)
    );
}

/// What a follower received during a transfer.
#[derive(Default)]
struct Received {
    pages: usize,
    in_flight: usize,
    in_flight_max: usize,
}

/// Sends `count` pages to a follower that discards a page unless it is the next one. `latency` gets
/// the number of pages that were sent before.
async fn transfer(count: u8, latency: fn(usize) -> Duration) -> Received {
    let (machines, [name]) = voters().await;
    let leader = voter(&machines, name);
    write_values(leader, count).await;
    let rows = Arc::new(leader.read_stored().await.unwrap());
    let at = rows.applied().at.unwrap();
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
    let follower = VoterState::open(&disk, StateConfig::default()).unwrap();
    let received = Arc::new(std::sync::Mutex::new(Received::default()));
    let request = |request| {
        let RaftRequest::Page(page) = request else {
            panic!("no response was lost");
        };
        let mut counts = lock(&received);
        let latency = latency(counts.pages);
        counts.pages += 1;
        counts.in_flight += 1;
        counts.in_flight_max = counts.in_flight_max.max(counts.in_flight);
        let (follower, received) = (follower.clone(), received.clone());
        async move {
            sleep(latency).await;
            lock(&received).in_flight -= 1;
            follower.stage_page(&StatePage::decode(&page).unwrap()).ok()
        }
    };
    let pages = SpooledPages::start(
        &leader.state,
        &leader.blocking,
        rows,
        PageRequest::default(),
    );
    send_pages(pages, request, || {}).await.unwrap();
    assert!(follower.next_page_request().unwrap().is_complete_for(at));
    std::mem::take(&mut *lock(&received))
}

#[tokio::test(start_paused = true)]
async fn pages_that_the_follower_has_discarded_are_sent_again() {
    let overtakes_once = |sent| Duration::from_millis(if sent == 3 { 500 } else { 100 });
    let received = transfer(24, overtakes_once).await;
    assert!((25..32).contains(&received.pages), "{}", received.pages);
}

#[tokio::test(start_paused = true)]
async fn pages_in_flight_are_bounded_and_go_one_at_a_time_on_a_slow_link() {
    let in_order = |sent| Duration::from_millis(100 + sent as u64);
    let fast = transfer(48, in_order).await;
    let bound = WINDOW_BYTES_MAX / PAGE_BYTES;
    assert!(
        (bound..=bound + 1).contains(&fast.in_flight_max),
        "{}",
        fast.in_flight_max
    );
    let slow = transfer(8, |_| 3 * SECOND).await;
    assert_eq!(slow.in_flight_max, 1);
}
