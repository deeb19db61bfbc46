//! Reads that may need the disk wait for a blocking thread, and hold up nothing else.

use std::pin::pin;
use std::sync::mpsc;

use tokio::runtime::{Builder, Handle};

use super::*;
use crate::engine::protocol::{AsOf, StateQuery, TasksQuery};
use crate::engine::server::FollowerSession;

/// Long enough for a request that needs no thread to complete.
const MOMENT: Duration = Duration::from_millis(100);

/// In real time, because threads take part.
#[tokio::test]
async fn reads_of_stored_rows_wait_for_a_thread_while_writes_go_on() {
    let pool = Builder::new_current_thread()
        .max_blocking_threads(1)
        .build();
    let pool = pool.unwrap();
    let blocking = Blocking::on(pool.handle().clone(), Handle::current());
    let voter = Voter::start_on(&new_net(), 'a', "a", blocking).await;
    voter.raft.initialize(vec![member('a')]).await.unwrap();
    until("a leads", || voter.server.touch.borrow().leader.is_some()).await;
    let commit = async |n| {
        let committed = voter.ask(Ask::Commit(set(place(n), 1).encode())).await;
        assert!(matches!(committed, Response::Committed { .. }));
    };
    let read = |n| {
        let query = StateQuery::Place(place(n));
        let as_of = AsOf::Now;
        voter.asked_by('b', Ask::Read { as_of, query }, 0)
    };
    let has_value = |response| matches!(response, Response::Place(place) if place.record.is_some());
    commit(1).await;
    voter.server.state.flush().unwrap();

    let (release, stalled) = mpsc::channel::<()>();
    pool.spawn_blocking(move || stalled.recv());
    let mut stored = pin!(read(1));
    let group = GroupId::of_tasks("default");
    let query = TasksQuery::History;
    let mut listing = pin!(voter.asked_by('b', Ask::Tasks { group, query }, 0));
    let mut session = FollowerSession::new(voter.server.clone(), None);
    session.add(vec![place(1)]);
    assert!(session.next().await.unwrap().places.is_empty());
    assert!(timeout(MOMENT, &mut stored).await.is_err());
    assert!(timeout(MOMENT, &mut listing).await.is_err());
    assert!(timeout(MOMENT, session.next()).await.is_err());
    commit(2).await;

    drop(release);
    assert!(has_value(stored.await));
    assert!(matches!(listing.await, Response::Tasks(_)));
    let news = session.next().await.unwrap();
    assert!(news.places[0].standing.record.is_some());
    pool.shutdown_background();
}
