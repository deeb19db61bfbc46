//! Reads that may need the disk wait for a blocking thread, and hold up nothing else.

use std::pin::pin;
use std::sync::mpsc;

use tokio::runtime::{Builder, Handle};

use super::*;
use crate::engine::protocol::{AsOf, StateQuery, TasksQuery};
use crate::engine::server::WatchSession;

/// Long enough for a request that needs no blocking thread to complete.
const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

/// Runs in real time, because it involves real threads.
#[tokio::test]
async fn disk_reads_wait_for_a_thread_without_blocking_writes() {
    let pool = Builder::new_current_thread()
        .max_blocking_threads(1)
        .build();
    let pool = pool.unwrap();
    let blocking = BlockingPool::new(pool.handle().clone(), Handle::current());
    let voter = Voter::start_on(&new_net(), 'a', "a", Some(vec![member('a')]), blocking).await;
    begin_first_election(&voter.raft, true).await;
    wait_until("a leads", || {
        voter.server.leader_contact.borrow().leader.is_some()
    })
    .await;
    let commit = async |n| {
        let committed = voter
            .request(RequestBody::Commit(set(slot_key(n), 1).encode()))
            .await;
        assert!(matches!(committed, Response::Committed { .. }));
    };
    let read = |n| {
        let query = StateQuery::Key(slot_key(n));
        let as_of = AsOf::Now;
        voter.request_from('b', RequestBody::Read { as_of, query }, 0)
    };
    let has_value = |response| matches!(response, Response::Key(state) if state.record.is_some());
    commit(1).await;
    voter.server.state.flush().unwrap();

    let (release, stalled) = mpsc::channel::<()>();
    pool.spawn_blocking(move || stalled.recv());
    let mut stored = pin!(read(1));
    let group = GroupId::of_tasks("default");
    let query = TasksQuery::History;
    let mut listing = pin!(voter.request_from('b', RequestBody::Tasks { group, query }, 0));
    let mut session = WatchSession::new(voter.server.clone(), None);
    session.add(vec![slot_key(1)]);
    assert!(session.next().await.unwrap().keys.is_empty());
    assert!(timeout(SHORT_TIMEOUT, &mut stored).await.is_err());
    assert!(timeout(SHORT_TIMEOUT, &mut listing).await.is_err());
    assert!(timeout(SHORT_TIMEOUT, session.next()).await.is_err());
    commit(2).await;

    drop(release);
    assert!(has_value(stored.await));
    assert!(matches!(listing.await, Response::Tasks(_)));
    let update = session.next().await.unwrap();
    assert!(update.keys[0].state.record.is_some());
    pool.shutdown_background();
}
