//! Tests of disk failures and crash recovery.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::machines::{SimCluster, addr_of};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{RequestBody, Response};
use crate::engine::raft::fuzzing::samples;
use crate::engine::state_machine::{Command, Op, Proposal};
use crate::engine::storage::{
    Disk, Log, LogConfig, LogPosition, LogWriterMode, SimDisk, StateConfig, VoterState,
};
use crate::id::GroupId;
use crate::once::Once;

fn applied(disk: &SimDisk) -> Option<LogPosition> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let state = VoterState::open(&disk, StateConfig::default()).unwrap();
    state.applied().unwrap().at
}

/// Returns the last index that was purged from the log.
fn purged(disk: &SimDisk) -> Option<u64> {
    let disk = Arc::new(disk.copy());
    let log = Log::open(disk, LogConfig::default(), LogWriterMode::Task).unwrap();
    log.purged().map(|at| at.index)
}

/// openraft immediately treats the replayed state as a snapshot, and may purge the log below it.
#[tokio::test(start_paused = true)]
async fn entries_replayed_at_startup_become_durable() {
    let mut cluster = SimCluster::voters(1, "a").await;
    sleep(Duration::from_secs(1)).await;
    for value in 0..20 {
        cluster.write('a', &value.to_string(), value).await;
    }
    cluster.cut_power('a');
    let before = applied(&cluster.disks[&'a'].copy()).map_or(0, |at| at.index);
    assert!(before < 20, "{before}");
    cluster.start('a', "a").await;
    cluster.ready('a').await;
    sleep(Duration::from_secs(1)).await;
    cluster.cut_power('a');
    assert!(applied(&cluster.disks[&'a']).unwrap().index >= 20);
}

/// The pages may have been evicted for a newer snapshot while the request was in flight.
#[tokio::test(start_paused = true)]
async fn voter_survives_install_request_for_missing_pages() {
    let cluster = SimCluster::voters(2, "abc").await;
    cluster.write('a', "cell", 1).await;
    let [from, to] = ['b', 'a'].map(|name| &cluster.nodes[&name]);
    let install = samples::install_without_pages(from.node_id(), 99, 1_000);
    let response = from.node.links.call(to.node_id(), install).await;
    assert!(response.is_ok(), "{response:?}");
    sleep(Duration::from_secs(5)).await;
    cluster.write('a', "other", 2).await;
    assert_eq!(to.status().voters.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn voter_stops_immediately_when_its_state_fails() {
    let mut cluster = SimCluster::voters(1, "a").await;
    // Write more than redb caches.
    let cells = (0..40).map(|n| n.to_string());
    for cell in cells.clone() {
        let cell = Once::<String>::writer(&cluster.nodes[&'a'], cell);
        cell.write("x".repeat(600_000)).await.unwrap();
    }
    // Let the state become durable, so that the restarted process must read it from disk.
    sleep(Duration::from_secs(20)).await;
    cluster.kill('a');
    let node = cluster.start('a', "a").await;
    cluster.ready('a').await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(node.status().failure, None);
    cluster.disks[&'a'].fail_reads(0, 1_000);
    for cell in cells {
        let cell = Once::<String>::reader(&node, cell);
        let _ = timeout(Duration::from_millis(10), cell.wait()).await;
    }
    let failure = node.status().failure.unwrap();
    assert!(failure.contains("the state failed"), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn request_backs_off_after_raft_core_stops() {
    let cluster = SimCluster::voters(1, "a").await;
    let node = &cluster.nodes[&'a'];
    let server = node.node.server.as_ref().unwrap();
    server.raft().unwrap().stop().await;
    let deadline = Instant::now() + Duration::from_secs(1);
    let mut request = pin!(node.client().request(RequestBody::ReadIndex, deadline));
    let mut polls = 0;
    let response = poll_fn(|cx| {
        polls += 1;
        assert!(polls < 1_000, "busy loop");
        request.as_mut().poll(cx)
    });

    // The node stops with its core, which ends the request before its deadline.
    assert_eq!(response.await, Err(RequestError::NetworkDown));
    assert!(node.status().failure.is_some());
    assert!(Instant::now() < deadline);
}

/// Schedule 8: truncating uncommitted entries shortens a healthy disk's log, which is not a
/// rollback.
#[tokio::test(start_paused = true)]
async fn restarted_leader_discards_unreplicated_entries() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.write('a', "before", 1).await;
    let leader = cluster.leader().await;
    cluster.net.isolate(addr_of(leader));
    let node = cluster.nodes[&leader].clone();
    for n in 0..50 {
        let cell = Once::<u64>::writer(&node, n.to_string());
        let _ = timeout(Duration::from_millis(1), cell.write(n)).await;
    }
    cluster.kill(leader);
    cluster.net.heal_all();
    let next = cluster.leader().await;
    assert_eq!(cluster.write(next, "after", 2).await, 2);
    cluster.start(leader, "abc").await;
    cluster.ready(leader).await;
    assert_eq!(cluster.write(leader, "after", 3).await, 2);
    assert_eq!(cluster.write(leader, "0", 4).await, 4);
}

/// With openraft's defaults, it kept leading and overwrote entries that the others had
/// acknowledged.
#[tokio::test(start_paused = true)]
async fn leader_that_lost_unsynced_tail_does_not_resume_leading() {
    for seed in 0..8 {
        let mut cluster = SimCluster::voters(seed, "abc").await;
        cluster.write('a', "before", 1).await;
        let leader = cluster.leader().await;
        // The followers form a quorum without it.
        cluster.disks[&leader].hold_syncs();
        for value in 0..5 {
            cluster.write(leader, &value.to_string(), value).await;
        }
        cluster.cut_power(leader);
        cluster.start(leader, "abc").await;
        cluster.write(leader, "after", 1).await;
        for value in 0..5 {
            let stored = cluster.write(leader, &value.to_string(), 9).await;
            assert_eq!(stored, value, "seed {seed}");
        }
    }
}

/// The log exceeds its size limit and is purged while a voter is down.
#[tokio::test(start_paused = true)]
async fn voter_behind_purged_log_receives_snapshot() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.write('a', "first", 1).await;
    let leader = cluster.leader().await;
    let lagging = "abc".chars().find(|name| *name != leader).unwrap();
    cluster.kill(lagging);
    let node = cluster.nodes[&leader].clone();
    for n in 0..80 {
        let cell = Once::<String>::writer(&node, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
    }
    sleep(Duration::from_secs(5)).await;
    // A purge becomes durable only with the next write's fsync.
    cluster.write(leader, "last", 1).await;
    assert!(purged(&cluster.disks[&leader]) > Some(5));
    cluster.start(lagging, "abc").await;
    cluster.ready(lagging).await;
    sleep(Duration::from_secs(5)).await;
    // It must now have the cells itself, and is needed for a quorum.
    cluster.net.isolate(addr_of(leader));
    cluster.ready(lagging).await;
    let read = Once::<String>::reader(&cluster.nodes[&lagging], "0");
    let read = timeout(Duration::from_secs(10), read.wait()).await;
    assert_eq!(read.unwrap().unwrap().len(), 1_000_000);
    cluster.write(lagging, "again", 1).await;
    assert!(purged(&cluster.disks[&lagging]) > Some(5));
}

/// Schedule 12: an entry's commit notification arrives with the next entry, and is persisted with
/// the one after that.
#[tokio::test(start_paused = true)]
async fn lone_voter_reads_decided_cells_after_power_cut() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    for value in 0..30 {
        cluster.write('a', &value.to_string(), value).await;
    }
    for name in "abc".chars() {
        cluster.cut_power(name);
    }
    let lone_voter = cluster.start('b', "abc").await;
    for value in 0..28 {
        let cell = Once::<u64>::reader(&lone_voter, value.to_string());
        let read = timeout(Duration::from_secs(10), cell.wait()).await;
        assert_eq!(read, Ok(Ok(&value)));
    }
}

/// Schedule 14: a rolled-back disk cannot vote as long as a peer that saw its later state is up.
#[tokio::test(start_paused = true)]
async fn rolled_back_disk_is_rejected() {
    let mut cluster = SimCluster::voters(1, "abc").await;
    cluster.write('a', "before", 1).await;
    let copy = cluster.disks[&'b'].copy();
    for value in 0..20 {
        cluster.write('a', &value.to_string(), value).await;
    }
    sleep(Duration::from_secs(2)).await;
    // The peers persist its progress with their next write.
    cluster.write('a', "last", 1).await;
    cluster.kill('b');
    let original = cluster.disks.insert('b', copy).unwrap();
    let restored = cluster.start('b', "abc").await;
    sleep(Duration::from_secs(20)).await;
    let status = restored.status();
    assert!(!status.is_connected, "{status:#?}");
    let reason = status.voters[0].error.as_ref().unwrap();
    assert!(reason.contains("keep its data directory"), "{reason}");
    assert_eq!(cluster.write('c', "0", 7).await, 0);
    // Its original disk is still accepted.
    cluster.kill('b');
    cluster.disks.insert('b', original);
    cluster.start('b', "abc").await;
    cluster.ready('b').await;
    assert_eq!(cluster.write('b', "0", 7).await, 0);
}

/// Schedule 15: the state can be rebuilt as long as the log is complete.
#[tokio::test(start_paused = true)]
async fn lost_state_is_rebuilt_from_log() {
    let mut cluster = SimCluster::voters(1, "a").await;
    cluster.write('a', "cell", 1).await;
    sleep(Duration::from_secs(20)).await;
    cluster.kill('a');
    cluster.disks[&'a'].remove("state.head").unwrap();
    cluster.start('a', "a").await;
    cluster.ready('a').await;
    assert_eq!(cluster.write('a', "cell", 2).await, 1);
}

/// A leader that had committed but not applied the write must not return `None` after its restart.
#[tokio::test(start_paused = true)]
async fn linearizable_read_finds_value_after_full_restart() {
    for seed in 0..4 {
        let mut cluster = SimCluster::voters(seed, "abc").await;
        assert_eq!(cluster.write('a', "cell", seed).await, seed);
        for name in "abc".chars() {
            match seed % 2 {
                0 => cluster.kill(name),
                _ => cluster.cut_power(name),
            }
        }
        for name in "abc".chars() {
            cluster.start(name, "abc").await;
        }
        for name in "abc".chars() {
            cluster.ready(name).await;
            let cell = Once::<u64>::writer(&cluster.nodes[&name], "cell");
            assert_eq!(cell.read_linearizable().await, Ok(Some(seed)));
        }
    }
}

/// The followers form a quorum without it.
#[tokio::test(start_paused = true)]
async fn leader_with_hung_disk_transfers_leadership() {
    let cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let other = "abc".chars().find(|name| *name != leader).unwrap();
    cluster.disks[&leader].hold_syncs();
    // Write more than the disk queue can hold.
    for n in 0..80 {
        let cell = Once::<String>::writer(&cluster.nodes[&other], n.to_string());
        let result = async { while cell.write("x".repeat(1_000_000)).await.is_err() {} };
        let result = timeout(Duration::from_secs(30), result).await;
        assert!(result.is_ok(), "write {n}");
    }
    // It still believes that it is the leader, yet its own clients can write.
    let cell = Once::<u64>::writer(&cluster.nodes[&leader], "own");
    assert!(cell.write(1).await.is_ok());
}

/// A write that hangs in the kernel cannot be cancelled.
#[tokio::test(start_paused = true)]
async fn shutdown_ends_while_the_disk_hangs() {
    let cluster = SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    cluster.disks[&leader].hold_syncs();
    let node = cluster.nodes[&leader].clone();
    let cell = Once::<u64>::writer(&node, "cell");
    let _ = timeout(Duration::from_secs(1), cell.write(1)).await;
    let result = timeout(Duration::from_secs(60), node.shutdown()).await;
    assert!(result.is_ok(), "the shutdown waits for the disk");
}

/// Regression test: openraft keeps counting ticks during a stall, and hung permanently after 22
/// minutes.
#[tokio::test(start_paused = true)]
async fn voters_recover_from_half_hour_disk_stall() {
    let cluster = SimCluster::voters(1, "abc").await;
    let disks = cluster.disks.values();
    disks.clone().for_each(SimDisk::hold_syncs);
    let cell = Once::<u64>::writer(&cluster.nodes[&'a'], "meanwhile");
    assert!(cell.write(1).await.is_err());
    sleep(Duration::from_secs(1_800)).await;
    disks.for_each(SimDisk::release_syncs);
    assert_eq!(cluster.write('b', "after", 2).await, 2);
}

#[tokio::test(start_paused = true)]
async fn leader_stays_while_the_disks_of_its_followers_are_slow() {
    let cluster = SimCluster::voters(1, "abc").await;
    let name = cluster.leader().await;
    let leader = &cluster.nodes[&name];
    let term = leader.status().term;
    let others = cluster.disks.iter().filter(|(other, _)| **other != name);
    let others: Vec<_> = others.map(|(_, disk)| disk).collect();
    others.iter().for_each(|disk| disk.hold_syncs());
    let cell = Once::<u64>::writer(leader, "cell");
    let result = tokio::join!(cell.write(1), async {
        sleep(Duration::from_secs(3)).await;
        others.iter().for_each(|disk| disk.release_syncs());
    });
    assert!(result.0.is_ok());
    assert_eq!(leader.status().term, term);
}

/// The writes bypass admission, which limits only what each node of this release sends.
#[tokio::test(start_paused = true)]
async fn leader_applies_backpressure_until_its_disk_catches_up() {
    let cluster = SimCluster::voters(1, "a").await;
    let (node, disk) = (&cluster.nodes[&'a'], &cluster.disks[&'a']);
    let large = Arc::<[u8]>::from(vec![7; 1_000_000]);
    let queue_bytes_max = node.status().limits.disk_queue_bytes_max as u64;
    disk.set_sync_ms(60_000, 60_000);
    let mut writes = Vec::new();
    for n in 0..80 {
        let proposal = Proposal {
            id: node.proposal_id(&large),
            value: large.clone(),
            proposed_at_ms: 0,
        };
        let op = Op::Set {
            slot: vec![n],
            proposal,
            name: None,
        };
        let group = GroupId::of_map("map", "type");
        let body = RequestBody::Commit(Command { group, op }.encode());
        let server = node.server().unwrap().clone();
        let deadline = Instant::now() + node.write_timeout();
        writes.push(tokio::spawn(
            async move { server.handle(body, deadline).await },
        ));
        sleep(Duration::from_millis(1)).await;
    }
    let metrics = node.status().metrics;
    assert!(metrics.refused_disk_queue > 0);
    let queued = metrics.store_queue_bytes;
    assert!(
        queued > queue_bytes_max && queued < queue_bytes_max + 2_000_000,
        "{queued}"
    );
    disk.set_sync_ms(0, 0);
    for write in writes {
        let is_committed = matches!(write.await.unwrap(), Response::Committed { .. });
        assert!(!is_committed, "no fsync completed in time");
    }
    sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.write('a', "last", 7).await, 7);
}
