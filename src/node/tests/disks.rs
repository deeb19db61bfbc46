//! Voters whose disks fail, or that come back with what was left on them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::machines::{Machines, addr_of};
use crate::engine::client::NoAnswer;
use crate::engine::protocol::Ask;
use crate::engine::raft::fuzzing::samples;
use crate::engine::storage::{
    Disk, Log, LogConfig, LogPosition, LogWriter, SimDisk, StateConfig, VoterState,
};
use crate::once::Once;

fn applied(disk: &SimDisk) -> Option<LogPosition> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let state = VoterState::open(&disk, StateConfig::default(), None).unwrap();
    state.applied().unwrap().at
}

/// The last index that is purged from a log.
fn purged(disk: &SimDisk) -> Option<u64> {
    let disk = Arc::new(disk.copy());
    let log = Log::open(disk, LogConfig::default(), LogWriter::Task).unwrap();
    log.purged().map(|at| at.index)
}

/// openraft takes it for a snapshot at once, and may purge the log before it.
#[tokio::test(start_paused = true)]
async fn what_a_start_applies_again_becomes_durable() {
    let mut machines = Machines::voters(1, "a").await;
    sleep(Duration::from_secs(1)).await;
    for value in 0..20 {
        machines.write('a', &value.to_string(), value).await;
    }
    machines.cut_power('a');
    let before = applied(&machines.disks[&'a'].copy()).map_or(0, |at| at.index);
    assert!(before < 20, "{before}");
    machines.start('a', "a").await;
    machines.ready('a').await;
    sleep(Duration::from_secs(1)).await;
    machines.cut_power('a');
    assert!(applied(&machines.disks[&'a']).unwrap().index >= 20);
}

/// The pages may have made room for those of a newer state while the request was under way.
#[tokio::test(start_paused = true)]
async fn a_voter_that_is_to_take_over_missing_pages_goes_on() {
    let machines = Machines::voters(2, "abc").await;
    machines.write('a', "cell", 1).await;
    let [from, to] = ['b', 'a'].map(|name| &machines.nodes[&name]);
    let install = samples::install_without_pages(from.node_id(), 99, 1_000);
    let answer = from.node.links.call(to.node_id(), install).await;
    assert!(answer.is_ok(), "{answer:?}");
    sleep(Duration::from_secs(5)).await;
    machines.write('a', "other", 2).await;
    assert_eq!(to.status().voters.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_voter_whose_state_fails_stops_at_once() {
    let mut machines = Machines::voters(1, "a").await;
    // More than redb keeps in memory.
    let cells = (0..40).map(|n| n.to_string());
    for cell in cells.clone() {
        let cell = Once::<String>::writer(&machines.nodes[&'a'], cell);
        cell.write("x".repeat(600_000)).await.unwrap();
    }
    // The state is durable, and the next process has none of it in memory.
    sleep(Duration::from_secs(20)).await;
    machines.kill('a');
    let node = machines.start('a', "a").await;
    machines.ready('a').await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(node.status().failure, None);
    machines.disks[&'a'].fail_reads(0, 1_000);
    for cell in cells {
        let cell = Once::<String>::reader(&node, cell);
        let _ = timeout(Duration::from_millis(10), cell.wait()).await;
    }
    let failure = node.status().failure.unwrap();
    assert!(failure.contains("the state failed"), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn a_request_rests_between_its_tries_when_the_core_has_ended() {
    let machines = Machines::voters(1, "a").await;
    let node = &machines.nodes[&'a'];
    let server = node.node.server.as_ref().unwrap();
    server.raft().unwrap().stop().await;
    let deadline = Instant::now() + Duration::from_secs(1);
    let mut asking = pin!(node.client().ask(Ask::ReadIndex, deadline));
    let mut polls = 0;
    let answer = poll_fn(|cx| {
        polls += 1;
        assert!(polls < 1_000, "an endless loop");
        asking.as_mut().poll(cx)
    });
    assert_eq!(answer.await, Err(NoAnswer::Offline));
}

/// Schedule 8: the log of a sound disk goes back.
#[tokio::test(start_paused = true)]
async fn a_killed_leader_returns_without_the_entries_that_nobody_else_has() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.write('a', "before", 1).await;
    let leader = machines.leader().await;
    machines.net.isolate(addr_of(leader));
    let node = machines.nodes[&leader].clone();
    for n in 0..50 {
        let cell = Once::<u64>::writer(&node, n.to_string());
        let _ = timeout(Duration::from_millis(1), cell.write(n)).await;
    }
    machines.kill(leader);
    machines.net.heal_all();
    let next = machines.leader().await;
    assert_eq!(machines.write(next, "after", 2).await, 2);
    machines.start(leader, "abc").await;
    machines.ready(leader).await;
    assert_eq!(machines.write(leader, "after", 3).await, 2);
    assert_eq!(machines.write(leader, "0", 4).await, 4);
}

/// With openraft's defaults it led on, and wrote over what the others had acknowledged.
#[tokio::test(start_paused = true)]
async fn a_leader_that_lost_its_unsynced_tail_does_not_lead_on() {
    for seed in 0..8 {
        let mut machines = Machines::voters(seed, "abc").await;
        machines.write('a', "before", 1).await;
        let leader = machines.leader().await;
        // The others are a majority without it.
        machines.disks[&leader].hold_syncs();
        for value in 0..5 {
            machines.write(leader, &value.to_string(), value).await;
        }
        machines.cut_power(leader);
        machines.start(leader, "abc").await;
        machines.write(leader, "after", 1).await;
        for value in 0..5 {
            let found = machines.write(leader, &value.to_string(), 9).await;
            assert_eq!(found, value, "seed {seed}");
        }
    }
}

/// The log is purged by bytes while a voter is down, so that voter gets rows.
#[tokio::test(start_paused = true)]
async fn a_voter_that_is_behind_the_log_gets_rows() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.write('a', "first", 1).await;
    let leader = machines.leader().await;
    let behind = "abc".chars().find(|name| *name != leader).unwrap();
    machines.kill(behind);
    let node = machines.nodes[&leader].clone();
    for n in 0..80 {
        let cell = Once::<String>::writer(&node, n.to_string());
        cell.write("x".repeat(1_000_000)).await.unwrap();
    }
    sleep(Duration::from_secs(5)).await;
    // A purge has no sync of its own.
    machines.write(leader, "last", 1).await;
    assert!(purged(&machines.disks[&leader]) > Some(5));
    machines.start(behind, "abc").await;
    machines.ready(behind).await;
    sleep(Duration::from_secs(5)).await;
    // It knows the cells by itself, and is one of the majority.
    machines.net.isolate(addr_of(leader));
    machines.ready(behind).await;
    let read = Once::<String>::reader(&machines.nodes[&behind], "0");
    let read = timeout(Duration::from_secs(10), read.wait()).await;
    assert_eq!(read.unwrap().unwrap().len(), 1_000_000);
    machines.write(behind, "again", 1).await;
    assert!(purged(&machines.disks[&behind]) > Some(5));
}

/// Schedule 12: the news that an entry is committed comes with the next entry, and is saved with the
/// one after that.
#[tokio::test(start_paused = true)]
async fn a_voter_alone_after_a_power_cut_reads_what_was_decided() {
    let mut machines = Machines::voters(1, "abc").await;
    for value in 0..30 {
        machines.write('a', &value.to_string(), value).await;
    }
    for name in "abc".chars() {
        machines.cut_power(name);
    }
    let alone = machines.start('b', "abc").await;
    for value in 0..28 {
        let cell = Once::<u64>::reader(&alone, value.to_string());
        let read = timeout(Duration::from_secs(10), cell.wait()).await;
        assert_eq!(read, Ok(Ok(&value)));
    }
}

/// Schedule 14: as long as a peer that knows better is up, an old copy has no say.
#[tokio::test(start_paused = true)]
async fn a_disk_that_was_put_back_from_a_copy_takes_no_part() {
    let mut machines = Machines::voters(1, "abc").await;
    machines.write('a', "before", 1).await;
    let copy = machines.disks[&'b'].copy();
    for value in 0..20 {
        machines.write('a', &value.to_string(), value).await;
    }
    sleep(Duration::from_secs(2)).await;
    // The others note it with their next write.
    machines.write('a', "last", 1).await;
    machines.kill('b');
    let own = machines.disks.insert('b', copy).unwrap();
    let restored = machines.start('b', "abc").await;
    sleep(Duration::from_secs(20)).await;
    let status = restored.status();
    assert!(!status.is_connected, "{status:#?}");
    let reason = status.voters[0].error.as_ref().unwrap();
    assert!(reason.contains("empty its data directory"), "{reason}");
    assert_eq!(machines.write('c', "0", 7).await, 0);
    // Its own disk is as good as ever.
    machines.kill('b');
    machines.disks.insert('b', own);
    machines.start('b', "abc").await;
    machines.ready('b').await;
    assert_eq!(machines.write('b', "0", 7).await, 0);
}

/// Schedule 15: while the log is whole, the state can be made again.
#[tokio::test(start_paused = true)]
async fn a_voter_that_lost_its_state_alone_applies_its_log_again() {
    let mut machines = Machines::voters(1, "a").await;
    machines.write('a', "cell", 1).await;
    sleep(Duration::from_secs(20)).await;
    machines.kill('a');
    machines.disks[&'a'].remove("state.head").unwrap();
    machines.start('a', "a").await;
    machines.ready('a').await;
    assert_eq!(machines.write('a', "cell", 2).await, 1);
}

/// A leader that had committed and not applied must not answer `None` after its restart.
#[tokio::test(start_paused = true)]
async fn a_linearizable_read_after_all_were_killed_finds_the_value() {
    for seed in 0..4 {
        let mut machines = Machines::voters(seed, "abc").await;
        assert_eq!(machines.write('a', "cell", seed).await, seed);
        for name in "abc".chars() {
            match seed % 2 {
                0 => machines.kill(name),
                _ => machines.cut_power(name),
            }
        }
        for name in "abc".chars() {
            machines.start(name, "abc").await;
        }
        for name in "abc".chars() {
            machines.ready(name).await;
            let cell = Once::<u64>::writer(&machines.nodes[&name], "cell");
            assert_eq!(cell.read_linearizable().await, Ok(Some(seed)));
        }
    }
}

/// The others are a majority without it.
#[tokio::test(start_paused = true)]
async fn leader_whose_disk_hangs_lets_another_voter_lead() {
    let machines = Machines::voters(1, "abc").await;
    let leader = machines.leader().await;
    let other = "abc".chars().find(|name| *name != leader).unwrap();
    machines.disks[&leader].hold_syncs();
    // More than may wait for the disk.
    for n in 0..80 {
        let cell = Once::<String>::writer(&machines.nodes[&other], n.to_string());
        let written = async { while cell.write("x".repeat(1_000_000)).await.is_err() {} };
        let written = timeout(Duration::from_secs(30), written).await;
        assert!(written.is_ok(), "write {n}");
    }
    // It still takes itself for the leader. But its own program can write.
    let cell = Once::<u64>::writer(&machines.nodes[&leader], "own");
    assert!(cell.write(1).await.is_ok());
}

/// Nobody can end a write that hangs in the kernel.
#[tokio::test(start_paused = true)]
async fn shutdown_ends_while_the_disk_hangs() {
    let machines = Machines::voters(1, "abc").await;
    let leader = machines.leader().await;
    machines.disks[&leader].hold_syncs();
    let node = machines.nodes[&leader].clone();
    let cell = Once::<u64>::writer(&node, "cell");
    let _ = timeout(Duration::from_secs(1), cell.write(1)).await;
    let down = timeout(Duration::from_secs(60), node.shutdown()).await;
    assert!(down.is_ok(), "the shutdown waits for the disk");
}

/// openraft counts ticks meanwhile, and once stood still for good after 22 minutes.
#[tokio::test(start_paused = true)]
async fn voters_go_on_after_their_disks_have_hung_for_half_an_hour() {
    let machines = Machines::voters(1, "abc").await;
    let disks = machines.disks.values();
    disks.clone().for_each(SimDisk::hold_syncs);
    let cell = Once::<u64>::writer(&machines.nodes[&'a'], "meanwhile");
    assert!(cell.write(1).await.is_err());
    sleep(Duration::from_secs(1_800)).await;
    disks.for_each(SimDisk::release_syncs);
    assert_eq!(machines.write('b', "after", 2).await, 2);
}

#[tokio::test(start_paused = true)]
async fn leader_stays_while_the_disks_of_its_followers_are_slow() {
    let machines = Machines::voters(1, "abc").await;
    let name = machines.leader().await;
    let leader = &machines.nodes[&name];
    let term = leader.status().term;
    let others = machines.disks.iter().filter(|(other, _)| **other != name);
    let others: Vec<_> = others.map(|(_, disk)| disk).collect();
    others.iter().for_each(|disk| disk.hold_syncs());
    let cell = Once::<u64>::writer(leader, "cell");
    let written = tokio::join!(cell.write(1), async {
        sleep(Duration::from_secs(3)).await;
        others.iter().for_each(|disk| disk.release_syncs());
    });
    assert!(written.0.is_ok());
    assert_eq!(leader.status().term, term);
}

#[tokio::test(start_paused = true)]
async fn leader_whose_disk_is_behind_takes_no_more_writes_until_it_has_caught_up() {
    let machines = Machines::voters(1, "a").await;
    let (node, disk) = (&machines.nodes[&'a'], &machines.disks[&'a']);
    let large = "x".repeat(1_000_000);
    let most = node.status().limits.disk_queue_bytes_max as u64;
    disk.set_sync_ms(60_000, 60_000);
    let mut writes = Vec::new();
    for n in 0..80 {
        let cell = Once::<String>::writer(node, n.to_string());
        let value = large.clone();
        writes.push(tokio::spawn(async move { cell.write(value).await }));
        sleep(Duration::from_millis(1)).await;
    }
    let figures = node.status().metrics;
    assert!(figures.refused_disk_queue > 0);
    let queued = figures.store_queue_bytes;
    assert!(queued > most && queued < most + 2_000_000, "{queued}");
    disk.set_sync_ms(0, 0);
    for write in writes {
        assert!(write.await.unwrap().is_err(), "no sync has ended in time");
    }
    sleep(Duration::from_secs(60)).await;
    assert_eq!(machines.write('a', "last", 7).await, 7);
}
