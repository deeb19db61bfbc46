//! Tests a single voter without a server: batching, snapshots, disk accounting and shutdown.

use std::future::pending;
use std::time::Duration;

use futures::FutureExt;
use futures::future::try_join_all;

use tokio::time::{Instant, sleep, timeout};

use super::super::config::{
    BATCH_DELAY_MAX, IDLE_SNAPSHOT_DELAY, LOG_BYTES_KEPT, LOG_ENTRIES_KEPT,
};
use super::super::{Raft, RaftParts, Timing, begin_first_election, write_first_entry};
use super::voters::{applied, durable, set, voter, voters};
use super::*;
use crate::engine::raft::background::snapshots::catch_up_log_bytes;
use crate::engine::state_machine::level::Raise;
use crate::engine::state_machine::{Command, Op};
use crate::id::GroupId;
use crate::node::tests::machines::SimCluster;

const SECOND: Duration = Duration::from_secs(1);

/// Starts a single-voter leader. Also returns its disk and the machine whose connections it
/// borrows.
async fn single_voter(config: StateConfig) -> (Arc<Raft>, SimDisk, SimCluster) {
    let (machines, [name]) = voters().await;
    let links = voter(&machines, name).links.clone();
    let sim = SimDisk::new(1);
    let disk: Arc<dyn crate::engine::storage::Disk> = Arc::new(sim.clone());
    let parts = RaftParts {
        local_id: links.local.id(),
        timing: Timing::default(),
        log: Log::open(disk.clone(), LogConfig::default(), LogWriterMode::Task).unwrap(),
        state: VoterState::open(&disk, config).unwrap(),
        links: links.clone(),
        listener: Weak::<NoopListener>::new(),
        blocking: BlockingPool::inline(),
    };
    write_first_entry(&parts.log, vec![links.local.member().unwrap()]);
    let raft = Raft::start(parts).await.unwrap();
    begin_first_election(&raft, true).await;
    sleep(2 * SECOND).await;
    (raft, sim, machines)
}

#[tokio::test(start_paused = true)]
async fn sequential_writes_are_not_delayed() {
    let (raft, disk, _machines) = single_voter(StateConfig::default()).await;
    disk.set_sync_ms(1, 1);
    let started_at = Instant::now();
    for _ in 0..10 {
        raft.write(set(0, vec![7])).await.unwrap();
    }
    assert_eq!(started_at.elapsed(), Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn proposals_wait_briefly_for_an_uncommitted_batch() {
    let (raft, disk, _machines) = single_voter(StateConfig::default()).await;
    let term = raft.status().borrow().term;
    let last_index = || raft.log.last().unwrap().index;
    let before = last_index();
    disk.hold_syncs();
    for _ in 0..3 {
        raft.append_in_term(term, set(0, vec![7])).await;
        // Lets all other tasks run without advancing the time.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        assert_eq!(last_index(), before + 1);
    }
    sleep(2 * BATCH_DELAY_MAX).await;
    assert_eq!(last_index(), before + 3);
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_taken_before_the_memtable_is_full() {
    let config = StateConfig {
        memtable_bytes_max: 10_000,
        ..StateConfig::default()
    };
    let (raft, _, _machines) = single_voter(config).await;
    raft.write(set(0, vec![7; 8_000])).await.unwrap();
    assert!(!raft.state.pressure().is_full());
    sleep(SECOND / 5).await;
    assert_eq!(durable(&raft), Some(applied(&raft)));
}

#[tokio::test(start_paused = true)]
async fn many_entries_trigger_a_snapshot_once_a_large_state_has_rested() {
    let config = StateConfig {
        memtable_bytes_max: 4_000,
        ..StateConfig::default()
    };
    let (raft, _, _machines) = single_voter(config).await;
    let writes = (0..=u8::MAX).map(|slot| raft.write(set(slot, vec![7])));
    try_join_all(writes).await.unwrap();
    sleep(IDLE_SNAPSHOT_DELAY + 3 * SECOND).await;
    let before = durable(&raft);
    raft.state.set_last_flush(SECOND);
    // These claims lose, so they do not fill the memtable.
    let losing = set(0, vec![7]);
    for _ in 0..LOG_ENTRIES_KEPT / 1_000 {
        let writes = (0..1_000).map(|_| raft.write(losing.clone()));
        try_join_all(writes).await.unwrap();
    }
    sleep(SECOND).await;
    assert!(raft.state.pressure().is_in_cooldown());
    assert_eq!(durable(&raft), before);
    sleep(4 * SECOND).await;
    raft.write(losing).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(durable(&raft), Some(applied(&raft)));
}

#[tokio::test(start_paused = true)]
async fn rows_migrate_without_a_restart_when_the_feature_level_rises() {
    let (raft, _, _machines) = single_voter(StateConfig::default()).await;
    let (group, op) = (GroupId::NETWORK, Op::Level(Raise(3)));
    for command in [set(0, vec![7]), Payload(Command { group, op }.encode())] {
        raft.write(command).await.unwrap();
        raft.state.persist().unwrap();
    }
    assert!(raft.state.needs_maintenance());
    sleep(2 * SECOND).await;
    assert!(!raft.state.needs_maintenance());
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_taken_at_startup_and_once_when_idle() {
    let (raft, disk, _machines) = single_voter(StateConfig::default()).await;
    let first = durable(&raft);
    assert!(first.is_some());
    for _ in 0..2 * IDLE_SNAPSHOT_DELAY.as_secs() {
        raft.write(set(0, vec![7])).await.unwrap();
        sleep(SECOND).await;
    }
    assert_eq!(durable(&raft), first);
    sleep(IDLE_SNAPSHOT_DELAY + SECOND).await;
    assert_eq!(durable(&raft), Some(applied(&raft)));
    let changes = disk.changes();
    sleep(5 * SECOND).await;
    assert_eq!(
        disk.changes(),
        changes,
        "the disk is still written while idle"
    );
}

#[tokio::test(start_paused = true)]
async fn large_log_is_compacted_to_its_limit_with_one_snapshot() {
    let (raft, _, _machines) = single_voter(StateConfig::default()).await;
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

#[tokio::test(start_paused = true)]
async fn log_grows_with_the_state_while_a_follower_receives_a_snapshot() {
    const MB: u64 = 1_000_000;
    let (raft, disk, _machines) = single_voter(StateConfig::default()).await;
    let write = async |cells: std::ops::Range<_>| {
        for cell in cells {
            raft.write(set(cell, vec![7; MB as usize])).await.unwrap();
        }
        sleep(IDLE_SNAPSHOT_DELAY + 3 * SECOND).await;
    };
    let keeps_extra = |bytes: u64| raft.log_bytes().abs_diff(LOG_BYTES_KEPT + bytes) < 11 * MB / 10;
    write(0..70).await;
    assert!(keeps_extra(0));

    raft.state.retain_changes_since(raft.log.last().unwrap());
    // These claims lose, so only the log grows.
    write(0..20).await;
    let extra = raft.state.file_bytes() / 16;
    assert!(extra > 4 * MB && keeps_extra(extra), "{extra}");
    assert!(!raft.log_exceeds(LOG_BYTES_KEPT) && raft.log_exceeds(LOG_BYTES_KEPT - 2 * MB));

    disk.set_free_bytes(5 * MB);
    assert!(raft.log_exceeds(LOG_BYTES_KEPT));
    assert_eq!(catch_up_log_bytes(&raft.state), 5 * MB / 2);

    // A full disk would shorten the log further.
    disk.set_free_bytes(1 << 40);
    sleep(2 * SECOND).await;
    assert!(!keeps_extra(0));
    sleep(600 * SECOND).await;
    assert!(keeps_extra(0));
}

#[tokio::test(start_paused = true)]
async fn log_alone_does_not_fill_a_small_disk() {
    const MB: u64 = 1_000_000;
    let (raft, disk, _machines) = single_voter(StateConfig::default()).await;
    sleep(2 * SECOND).await;

    // All claims but the first lose, so only the log grows.
    for _ in 0..80 {
        disk.set_free_bytes(120 * MB - raft.log_bytes());
        raft.write(set(0, vec![7; MB as usize])).await.unwrap();
        sleep(SECOND / 4).await;
        assert_ne!(raft.disk_space().unwrap().room(), 0);
    }
}

/// A briefly absent follower can then catch up from the log instead of a snapshot.
#[tokio::test(start_paused = true)]
async fn recent_entries_are_retained_after_snapshot() {
    let (raft, _, _machines) = single_voter(StateConfig::default()).await;
    let small = set(0, vec![7]);
    let writes = (0..2_000).map(|_| raft.write(small.clone()));
    try_join_all(writes).await.unwrap();
    sleep(IDLE_SNAPSHOT_DELAY + 3 * SECOND).await;
    assert_eq!(durable(&raft), Some(applied(&raft)));
    assert_eq!(raft.log.purged(), None);
}

#[tokio::test(start_paused = true)]
async fn older_entries_are_purged_unless_a_follower_receives_a_snapshot() {
    let (raft, _, _machines) = single_voter(StateConfig::default()).await;
    raft.state.retain_changes_since(raft.log.last().unwrap());
    let small = set(0, vec![7]);
    for _ in 0..=LOG_ENTRIES_KEPT / 1_000 {
        let writes = (0..1_000).map(|_| raft.write(small.clone()));
        try_join_all(writes).await.unwrap();
    }
    sleep(IDLE_SNAPSHOT_DELAY + 3 * SECOND).await;
    assert_eq!(durable(&raft), Some(applied(&raft)));
    assert_eq!(raft.log.purged(), None);
    sleep(600 * SECOND).await;
    let purged = raft.log.purged().unwrap();
    assert_eq!(purged.index, applied(&raft) - LOG_ENTRIES_KEPT);
}

#[tokio::test(start_paused = true)]
async fn grown_state_file_is_checked_for_free_space() {
    let config = StateConfig {
        compaction_bytes_min: 1,
        ..StateConfig::default()
    };
    let (raft, _, _machines) = single_voter(config).await;
    sleep(SECOND).await;
    assert!(!raft.state.has_grown());
}

/// A leader detects a stalled disk from these two counters.
#[tokio::test(start_paused = true)]
async fn write_counts_as_queued_until_it_is_synced() {
    let (raft, disk, _machines) = single_voter(StateConfig::default()).await;
    let (term, synced) = (raft.status().borrow().term, raft.log.synced_sequence());
    disk.hold_syncs();
    raft.append_in_term(term, set(0, vec![7; 1_000])).await;
    sleep(SECOND).await;
    assert!(raft.queued_bytes() > 1_000);
    assert_eq!(raft.log.synced_sequence(), synced);
    disk.release_syncs();
    sleep(SECOND).await;
    assert_eq!(raft.queued_bytes(), 0);
    assert!(raft.log.synced_sequence() > synced);
}

#[tokio::test(start_paused = true)]
async fn core_stops_when_last_handle_is_dropped() {
    let (raft, _, _machines) = single_voter(StateConfig::default()).await;
    let mut status = raft.status();
    drop(raft);
    let stopped = status.wait_for(|status| status.stopped.is_some());
    assert!(timeout(SECOND, stopped).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn pending_call_returns_when_core_stops() {
    let (raft, _, _machines) = single_voter(StateConfig::default()).await;
    let call = timeout(10 * SECOND, raft.call(pending::<()>()));
    assert_eq!(tokio::join!(call, raft.stop()), (Ok(None), ()));
}

/// A call that finds the core stopped joins the core's task, and may be canceled meanwhile.
#[tokio::test(start_paused = true)]
async fn canceled_stop_does_not_break_later_calls() {
    let (raft, _, _machines) = single_voter(StateConfig::default()).await;
    assert_eq!(raft.stop().now_or_never(), None);
    assert_eq!(raft.read_index().await, None);
    raft.stop().await;
    assert!(timeout(SECOND, raft.wait_until_stopped()).await.is_ok());
}
