//! Crash recovery: a follower crashes between any two steps, and openraft must then find a
//! consistent log and state that contain everything it acknowledged.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::time::Duration;

use futures::{StreamExt, stream};
use openraft::storage::{
    RaftLogReader, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine, StorageHelper,
};
use openraft::{EntryPayload, Membership};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::timeout;

use super::super::types::{SnapshotData, encode_entry, position, to_raft_vote};
use super::*;
use crate::engine::state_machine::{Rows, generate};
use crate::engine::storage::{LogEntry, Vote};
use crate::id::NodeId;

/// Models the other voters: their committed log and the resulting state.
struct Cluster {
    rng: StdRng,
    term: u64,
    /// Committed entries, by index.
    history: Vec<RaftEntry>,
    disk: Disk,
}

/// What the follower has acknowledged, all of which must survive a crash.
#[derive(Clone, Default)]
struct Acknowledged {
    vote: Option<Vote>,
    /// The index of the last acknowledged entry.
    last: Arc<Mutex<Option<u64>>>,
}

impl Cluster {
    async fn new(seed: u64) -> Self {
        let mut this = Self {
            rng: StdRng::seed_from_u64(seed),
            term: 1,
            history: Vec::new(),
            disk: Disk::open(&SimDisk::new(seed)).unwrap(),
        };
        this.commit(5).await;
        this
    }

    fn entry(&mut self, index: u64) -> RaftEntry {
        let payload = match (index, self.rng.random_range(0..5)) {
            (0, _) => EntryPayload::Membership(Membership::default()),
            (_, 0) => EntryPayload::Blank,
            _ => {
                let command = generate::valid_command(&mut self.rng, index);
                EntryPayload::Normal(Payload(command.encode()))
            }
        };
        let log_id = at(self.term, index);
        RaftEntry { log_id, payload }
    }

    async fn commit(&mut self, count: usize) {
        let first = self.history.len();
        for index in first..first + count {
            let entry = self.entry(index as u64);
            self.history.push(entry);
        }
        let new = self.history[first..].iter().cloned();
        let new = stream::iter(new.map(|entry| Ok((entry, None))));
        self.disk.stores().1.apply(new).await.unwrap();
    }

    fn last(&self) -> u64 {
        self.history.len() as u64 - 1
    }
}

struct Follower<'a> {
    disk: &'a Disk,
    log: LogStore,
    state: StateStore,
    acks: &'a mut Acknowledged,
}

impl Follower<'_> {
    fn applied(&self) -> Option<u64> {
        let applied = self.disk.state.applied().unwrap();
        applied.at.map(|at| at.index)
    }

    async fn vote(&mut self, term: u64) -> io::Result<()> {
        let vote = Vote {
            term,
            node: NodeId::from_u64(1),
            committed: true,
        };
        if self.disk.log.vote() != Some(vote) {
            self.log.save_vote(&to_raft_vote(vote)).await?;
            self.acks.vote = Some(vote);
        }
        Ok(())
    }

    /// Appends entries of `history` up to `to`, as if from the leader, without waiting for the
    /// fsync.
    async fn append(&mut self, history: &[RaftEntry], to: u64) -> io::Result<()> {
        let next = |log: &Log| log.last().map_or(0, |last| last.index + 1);
        let first = self.disk.log.purged().map_or(0, |purged| purged.index + 1);
        let existing = self.log.try_get_log_entries(first..=to).await?;
        let conflict = existing
            .iter()
            .find(|entry| entry.log_id != history[entry.log_id.index() as usize].log_id);
        if let Some(conflict) = conflict {
            let before = conflict.log_id.index() - 1;
            let before = history[before as usize].log_id;
            self.log.truncate_after(Some(before)).await?;
        }
        let new = history
            .get(next(&self.disk.log) as usize..=to as usize)
            .unwrap_or_default();
        let last = self.acks.last.clone();
        let synced = move |result: Result<(), StorageError>| {
            let mut last = last.lock().unwrap();
            *last = (*last).max(result.ok().map(|()| to));
        };
        self.disk
            .log
            .append(new.iter().map(encode_entry).collect(), synced);
        Ok(())
    }

    async fn apply(&mut self, history: &[RaftEntry], to: u64) -> io::Result<()> {
        let from = self.applied().map_or(0, |applied| applied + 1);
        if from > to {
            return Ok(());
        }
        let committed = history[to as usize].log_id;
        self.log.save_committed(Some(committed)).await?;
        let entries = self.log.entries_stream(from..to + 1).await;
        let entries = entries.map(|entry| Ok((entry?, None)));
        self.state.apply(Box::pin(entries)).await
    }

    /// Installs the cluster's snapshot.
    async fn install(&mut self, cluster: &Cluster) -> io::Result<()> {
        let last = cluster.history[cluster.last() as usize].log_id;
        if self.applied() >= Some(last.index()) {
            return Ok(());
        }
        let local = self.log.try_get_log_entries(last.index()..).await?;
        if local.first().is_some_and(|local| local.log_id != last) {
            let applied = self.disk.state.applied().unwrap().at.map(log_id);
            self.log.truncate_after(applied).await?;
        }
        cluster.disk.state.flush().unwrap();
        let snapshot = cluster.disk.stores().1.get_current_snapshot().await?;
        let snapshot = snapshot.unwrap();
        let SnapshotData::Rows(rows) = snapshot.snapshot else {
            panic!("expected a snapshot with rows");
        };
        send_rows(&rows, &self.disk.state).map_err(io::Error::other)?;
        let meta = snapshot.meta;
        self.state
            .install_snapshot(&meta, SnapshotData::OnDisk)
            .await?;
        self.log.purge(last).await
    }

    /// Performs random steps that openraft could take, until the disk fails.
    async fn run_random_steps(&mut self, cluster: &mut Cluster) -> io::Result<()> {
        // The last index that is known to match the leader's log.
        let mut matched = self.applied();
        loop {
            self.vote(cluster.term).await?;
            let last = cluster.last();
            match cluster.rng.random_range(0..10) {
                0 | 1 => {
                    let count = cluster.rng.random_range(0..20);
                    cluster.commit(count).await;
                }
                2 => {
                    // The leader fails before it commits its next entries.
                    self.append(&cluster.history, last).await?;
                    let lost =
                        (last + 1..last + 9).map(|index| encode_entry(&cluster.entry(index)));
                    self.disk.log.truncate_from(last + 1);
                    self.disk.log.append(lost.collect(), |_| ());
                    cluster.term += 1;
                    matched = Some(last);
                }
                3 | 4 => {
                    let from = matched.map_or(0, |matched| matched + 1);
                    if from <= last {
                        let to = cluster.rng.random_range(from..=last);
                        self.append(&cluster.history, to).await?;
                        matched = Some(to);
                    }
                }
                5 | 6 => {
                    if let Some(matched) = matched {
                        let to = cluster.rng.random_range(0..=matched);
                        self.apply(&cluster.history, to).await?;
                    }
                }
                7 if self.applied().is_some() => {
                    let mut builder = self.state.get_snapshot_builder().await;
                    let snapshot = builder.build_snapshot().await?;
                    let purge_index = snapshot.meta.last_log_id.unwrap().index();
                    let purge_index = cluster.rng.random_range(0..=purge_index);
                    self.log
                        .purge(cluster.history[purge_index as usize].log_id)
                        .await?;
                }
                8 => {
                    self.install(cluster).await?;
                    matched = matched.max(self.applied());
                }
                _ => {
                    let ms = cluster.rng.random_range(0..30);
                    tokio::time::sleep(Duration::from_millis(ms)).await;
                }
            }
        }
    }
}

fn rows(state: &VoterState) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut rows = BTreeMap::new();
    let visit = |key: &[u8], value: &[u8]| {
        rows.insert(key.to_vec(), value.to_vec());
        true
    };
    let reader = state.read().unwrap();
    reader
        .scan(&(vec![]..vec![255; 99]), &mut { visit })
        .unwrap();
    rows
}

/// Recovers as `Raft::start` does, and checks the result against what was acknowledged.
async fn restart(disk: &SimDisk, cluster: &Cluster, acks: &Acknowledged) -> Disk {
    let disk = Disk::open(disk).unwrap();
    let (mut log, mut state) = disk.stores();
    log.reconcile_with_state(disk.state.applied().unwrap().at)
        .unwrap();
    let mut helper = StorageHelper::new(&mut log, &mut state).with_id(1);
    let initial_state = helper.get_initial_state().await.unwrap();
    let term = |vote: Option<Vote>| vote.map(|vote| vote.term);
    assert!(term(disk.log.vote()) >= term(acks.vote));

    let acknowledged = *acks.last.lock().unwrap();
    let last = disk.log.last().map(|last| last.index);
    assert!(last >= acknowledged, "{last:?} {acknowledged:?}");
    let entries = log.try_get_log_entries(..).await.unwrap();
    for entry in entries {
        if Some(entry.log_id.index()) <= acknowledged {
            assert_eq!(entry, cluster.history[entry.log_id.index() as usize]);
        }
    }
    if let Some(applied) = disk.state.applied().unwrap().at {
        let expected = cluster.history[applied.index as usize].log_id;
        assert_eq!(applied, position(&expected));
        assert_eq!(initial_state.local_committed(), Some(&expected));
    }
    disk
}

/// The leader of term 5 wrote entries that it never replicated. The next leader committed entries
/// of term 4.
#[tokio::test]
async fn log_that_contradicts_the_state_is_dropped() {
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let (log, _) = disk.stores();
    let at = |term, index| LogPosition { term, index };
    let entries = (0..10).map(|index| LogEntry {
        at: at(if index < 3 { 4 } else { 5 }, index),
        payload: Vec::new().into(),
    });
    disk.log.append(entries.collect(), |_| ());
    log.reconcile_with_state(Some(at(5, 7))).unwrap();
    assert_eq!((disk.log.last(), disk.log.purged()), (Some(at(5, 9)), None));
    log.reconcile_with_state(Some(at(4, 7))).unwrap();
    assert_eq!(
        (disk.log.last(), disk.log.purged()),
        (Some(at(4, 7)), Some(at(4, 7)))
    );
}

async fn run_seed(seed: u64) {
    let mut cluster = Cluster::new(seed).await;
    let mut disk = SimDisk::new(seed + 1_000_000);
    let mut acks = Acknowledged::default();
    for _ in 0..5 {
        disk.set_sync_ms(0, 20);
        let running = restart(&disk, &cluster, &acks).await;
        let is_armed: bool = cluster.rng.random();
        if is_armed {
            disk.fail_after_changes(cluster.rng.random_range(0..100));
        }
        let (log, state) = running.stores();
        let mut follower = Follower {
            disk: &running,
            log,
            state,
            acks: &mut acks,
        };
        let ms = cluster.rng.random_range(0..500);
        let result = timeout(
            Duration::from_millis(ms),
            follower.run_random_steps(&mut cluster),
        )
        .await;
        // Without an injected fault, the follower runs until the timeout.
        assert!(is_armed || result.is_err(), "seed {seed}: {result:?}");
        disk = if cluster.rng.random() {
            disk.kill()
        } else {
            disk.cut_power()
        };
    }
    let running = restart(&disk, &cluster, &acks).await;
    let (log, state) = running.stores();
    let mut follower = Follower {
        disk: &running,
        log,
        state,
        acks: &mut acks,
    };
    let last = cluster.last();
    follower.append(&cluster.history, last).await.unwrap();
    follower.apply(&cluster.history, last).await.unwrap();
    assert!(rows(&running.state) == rows(&cluster.disk.state));
}

#[test]
fn crash_between_any_two_steps_leaves_log_and_state_consistent() {
    for seed in (0..60).chain([1_036]) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        println!("seed {seed}");
        runtime.block_on(run_seed(seed));
    }
}
