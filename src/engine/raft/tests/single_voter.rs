//! One voter without a server: its snapshots, its disk and its end.

use std::future::pending;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::super::config::{LOG_BYTES_KEPT, SNAPSHOT_AFTER_IDLE};
use super::super::core_call::CoreCall;
use super::super::{Parts, Raft, Timing};
use super::voters::{applied, durable, set, voter, voters};
use super::*;
use crate::node::tests::machines::Machines;

const SECOND: Duration = Duration::from_secs(1);

/// A voter that leads, its disk, and the machine whose links it borrows.
async fn alone(config: StateConfig) -> (Arc<Raft>, SimDisk, Machines) {
    let (machines, [name]) = voters().await;
    let links = voter(&machines, name).links.clone();
    let sim = SimDisk::new(1);
    let disk: Arc<dyn crate::engine::storage::Disk> = Arc::new(sim.clone());
    let parts = Parts {
        me: links.me(),
        timing: Timing::default(),
        log: Log::open(disk.clone(), LogConfig::default(), LogWriter::Task).unwrap(),
        state: VoterState::open(&disk, config, None).unwrap(),
        links: links.clone(),
        observer: Weak::<Nobody>::new(),
        blocking: Blocking::inline(),
    };
    let raft = Raft::start(parts).await.unwrap();
    let members = vec![links.own_member().unwrap()];
    raft.initialize(members).await.unwrap();
    sleep(2 * SECOND).await;
    (raft, sim, machines)
}

#[tokio::test(start_paused = true)]
async fn snapshots_come_at_first_and_once_when_writes_rest() {
    let (raft, disk, _machines) = alone(StateConfig::default()).await;
    let first = durable(&raft);
    assert!(first.is_some());
    for _ in 0..2 * SNAPSHOT_AFTER_IDLE.as_secs() {
        raft.write(set(0, vec![7])).await.unwrap();
        sleep(SECOND).await;
    }
    assert_eq!(durable(&raft), first);
    sleep(SNAPSHOT_AFTER_IDLE + SECOND).await;
    assert_eq!(durable(&raft), Some(applied(&raft)));
    let changes = disk.changes();
    sleep(5 * SECOND).await;
    assert_eq!(disk.changes(), changes, "the disk does not rest");
}

#[tokio::test(start_paused = true)]
async fn large_log_is_cut_to_its_bound_with_one_snapshot() {
    let (raft, _, _machines) = alone(StateConfig::default()).await;
    let large = set(0, vec![7; 1_000_000]);
    for _ in 0..LOG_BYTES_KEPT / 1_000_000 + 3 {
        raft.write(large.clone()).await.unwrap();
    }
    sleep(3 * SECOND).await;
    let snapshot = durable(&raft);
    for _ in 0..3 {
        let bytes = raft.log_bytes();
        let is_at_bound = (LOG_BYTES_KEPT - 1_100_000..=LOG_BYTES_KEPT).contains(&bytes);
        assert!(is_at_bound, "{bytes}");
        raft.write(large.clone()).await.unwrap();
        sleep(2 * SECOND).await;
    }
    assert_eq!(durable(&raft), snapshot);
}

/// A follower that was away for a moment gets them, not rows.
#[tokio::test(start_paused = true)]
async fn some_thousand_entries_stay_in_the_log_after_a_snapshot() {
    let (raft, _, _machines) = alone(StateConfig::default()).await;
    let small = set(0, vec![7]);
    let writes = (0..2_000).map(|_| raft.write(small.clone()));
    try_join_all(writes).await.unwrap();
    sleep(SNAPSHOT_AFTER_IDLE + 3 * SECOND).await;
    assert_eq!(durable(&raft), Some(applied(&raft)));
    assert_eq!(raft.log.purged(), None);
}

#[tokio::test(start_paused = true)]
async fn file_of_the_state_that_has_grown_is_looked_at_for_free_space() {
    let config = StateConfig {
        compact_from: 1,
        ..StateConfig::default()
    };
    let (raft, _, _machines) = alone(config).await;
    sleep(SECOND).await;
    assert!(!raft.state.has_grown());
}

/// By these two figures a leader notices that its disk hangs.
#[tokio::test(start_paused = true)]
async fn write_counts_as_queued_until_it_is_synced() {
    let (raft, disk, _machines) = alone(StateConfig::default()).await;
    let (term, synced) = (raft.status().borrow().term, raft.synced());
    disk.hold_syncs();
    raft.append_in_term(term, set(0, vec![7; 1_000])).await;
    sleep(SECOND).await;
    assert!(raft.queued_bytes() > 1_000);
    assert_eq!(raft.synced(), synced);
    disk.release_syncs();
    sleep(SECOND).await;
    assert_eq!(raft.queued_bytes(), 0);
    assert!(raft.synced() > synced);
}

#[tokio::test(start_paused = true)]
async fn core_ends_with_the_last_handle() {
    let (raft, _, _machines) = alone(StateConfig::default()).await;
    let mut status = raft.status();
    drop(raft);
    let stopped = status.wait_for(|status| status.stopped.is_some());
    assert!(timeout(SECOND, stopped).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn call_that_waits_ends_with_the_core() {
    let (raft, _, _machines) = alone(StateConfig::default()).await;
    let call = timeout(10 * SECOND, raft.call(|_| pending::<()>()));
    assert_eq!(tokio::join!(call, raft.stop()), (Ok(None), ()));
}

#[tokio::test(start_paused = true)]
async fn dropped_call_is_finished_only_if_the_core_has_ended() {
    let (raft, _, _machines) = alone(StateConfig::default()).await;
    let is_finished = async || {
        let (finish, finished) = oneshot::channel();
        let call = async move { finish.send(()) };
        drop(CoreCall::new(raft.raft.clone(), raft.runtime.clone(), call));
        finished.await.is_ok()
    };
    assert!(!is_finished().await);
    raft.stop().await;
    assert!(is_finished().await);
}
