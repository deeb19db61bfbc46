//! Thousands of lives on disks that lose power, tear, fail and fill up, against a plain model of
//! what must be there.
//!
//! `RAFT_ONCE_CRASH_SEEDS=n cargo test --lib log::tests::crash` runs `n` seeds in place of the
//! usual 150. A failure tells its seed and life; a seed replays.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::engine::storage::sim::Fault;

const LIVES: u64 = 25;
const PEER: u64 = 5;

/// What a log says, without a thought for how it does it.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    vote: Option<Vote>,
    entries: Vec<LogEntry>,
    purged: Option<LogPosition>,
    committed: Option<LogPosition>,
    peer: u64,
}

impl Model {
    fn of(log: &Log) -> Result<Self, StorageFailed> {
        Ok(Self {
            vote: log.vote(),
            entries: log.read(0, u64::MAX, usize::MAX)?,
            purged: log.purged(),
            committed: log.committed(),
            peer: log.peers().get(&NodeId::from_u64(PEER)).map_or(0, |n| *n),
        })
    }

    fn last(&self) -> Option<LogPosition> {
        self.entries.last().map(|entry| entry.at).or(self.purged)
    }

    fn next(&self) -> u64 {
        self.last().map_or(0, |at| at.index + 1)
    }

    fn purge(&mut self, upto: LogPosition) {
        self.entries.retain(|entry| entry.at.index > upto.index);
        self.purged = Some(upto);
    }

    /// `self` is what was found after a crash. Notes travel with other records, so an older one
    /// than in `expected` may be found, but none older than in `promised`.
    fn is(&self, expected: &Self, promised: &Self) -> bool {
        let is_between = |found: Option<LogPosition>, least, most| least <= found && found <= most;
        if !is_between(self.purged, promised.purged, expected.purged)
            || !is_between(self.committed, promised.committed, expected.committed)
            || !(promised.peer..=expected.peer).contains(&self.peer)
        {
            return false;
        }
        let mut found = self.clone();
        if let Some(upto) = expected.purged {
            found.purge(upto);
        }
        (found.vote, &found.entries) == (expected.vote, &expected.entries)
            && found.last() == expected.last()
    }
}

/// What happened, so that a test can tell that it did.
#[derive(Clone, Copy, Default, Debug)]
struct Tally {
    lives: usize,
    opened: usize,
    acknowledged: usize,
    /// Changes that nobody was told of: lost, or found.
    lost: usize,
    found: usize,
    stopped: usize,
}

/// One disk and what must be on it: many processes, one after the other.
struct World {
    told: String,
    chance: StdRng,
    disk: SimDisk,
    /// The contents after each change since the log was opened; first those that it had then.
    history: Vec<Model>,
    /// How many of these changes are known to be durable.
    promised: Arc<AtomicUsize>,
    /// The greatest number of synced records that was ever told.
    synced: u64,
    /// An answer came before an earlier one. A panic in a callback would only stop the log.
    has_disorder: Arc<AtomicBool>,
    tally: Tally,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut chance = StdRng::seed_from_u64(seed);
        Self {
            told: String::new(),
            disk: SimDisk::new(chance.random()),
            chance,
            history: vec![Model::default()],
            promised: Arc::default(),
            synced: 0,
            has_disorder: Arc::default(),
            tally: Tally::default(),
        }
    }

    async fn life(&mut self) {
        self.tally.lives += 1;
        let is_armed = self.arm();
        let config = LogConfig {
            segment_bytes_max: self.chance.random_range(4_200..9_000),
            recent_bytes_max: [0, 1_000, 100_000][self.chance.random_range(0..3)],
            ..LogConfig::default()
        };
        let log = match Log::open(Arc::new(self.disk.clone()), config, LogWriter::Task) {
            Ok(log) => log,
            // What fails may fail while the log recovers from the failure before.
            Err(OpenError::Io { .. }) if is_armed => {
                self.disk = self.end();
                return;
            }
            Err(error) => panic!("{}: {error}", self.told),
        };
        self.tally.opened += 1;
        self.compare(&log);
        self.work(&log).await;
        match self.chance.random_range(0..10) {
            0 => log.close().await,
            1 => drop(log),
            _ => {}
        }
        self.disk = self.end();
        let has_disorder = self.has_disorder.load(Ordering::SeqCst);
        assert!(!has_disorder, "{}: answers out of order", self.told);
    }

    fn end(&mut self) -> SimDisk {
        if self.chance.random_bool(0.3) {
            self.disk.kill()
        } else {
            self.disk.cut_power()
        }
    }

    fn arm(&mut self) -> bool {
        let Self { disk, chance, .. } = self;
        let mut is_armed = false;
        let mut sometimes = |chance: &mut StdRng, probability| {
            let now = chance.random_bool(probability);
            is_armed |= now;
            now
        };
        if sometimes(chance, 0.6) {
            disk.fail_after_changes(chance.random_range(0..100));
        }
        if sometimes(chance, 0.1) {
            disk.fail_after_syncs(chance.random_range(0..20));
        }
        if sometimes(chance, 0.1) {
            disk.fail_reads(chance.random_range(0..30), chance.random_range(1..4));
        }
        if sometimes(chance, 0.2) {
            disk.run_out_of_space(chance.random_range(0..60_000), chance.random_range(1..4));
        }
        disk.set_sync_ms(0, chance.random_range(0..5));
        is_armed
    }

    /// A log that has just opened says all that was promised, and nothing that never was.
    fn compare(&mut self, log: &Log) {
        let told = &self.told;
        assert!(log.synced() >= self.synced, "{told}: synced went back");
        self.synced = log.synced();
        let promised = self.promised.swap(0, Ordering::SeqCst);
        let found = match Model::of(log) {
            Ok(found) => found,
            // A read failed. The next life looks again.
            Err(_) => {
                self.promised.store(promised, Ordering::SeqCst);
                return;
            }
        };
        let possible = &self.history[promised..];
        let least = &possible[0];
        let Some(more) = possible.iter().rposition(|state| found.is(state, least)) else {
            panic!("{told}: found {found:?}\nwhich is none of {possible:?}");
        };
        self.tally.found += more;
        self.tally.lost += possible.len() - 1 - more;
        self.history = vec![found];
    }

    async fn work(&mut self, log: &Log) {
        if log.read(0, 1, 1).is_err() {
            return;
        }
        for _ in 0..self.chance.random_range(0..30) {
            self.change(log);
            match self.chance.random_range(0..10) {
                0 => drop(flush(log).await),
                1 => tokio::time::sleep(std::time::Duration::from_millis(2)).await,
                _ => {}
            }
            self.synced = self.synced.max(log.synced());
            if self.chance.random_bool(0.2)
                && let Ok(now) = Model::of(log)
            {
                assert_eq!(Some(&now), self.history.last(), "{}", self.told);
            }
        }
        if self.chance.random_bool(0.8) {
            // So that the next write has begun, and its sync has not.
            tokio::task::yield_now().await;
        }
        if let Err(failure) = log.read(0, 1, 1) {
            self.tally.stopped += 1;
            let changes = self.disk.changes();
            assert_eq!(log.failed().await, failure);
            assert_eq!(flush(log).await, Err(failure.clone()));
            assert_eq!(append(log, vec![]).await, Err(failure));
            assert_eq!(self.disk.changes(), changes, "{}: tried again", self.told);
        }
        self.tally.acknowledged += self.promised.load(Ordering::SeqCst);
    }

    /// Does one random thing to the log.
    fn change(&mut self, log: &Log) {
        let chance = &mut self.chance;
        let mut model = self.history[self.history.len() - 1].clone();
        let term = model.vote.map_or(0, |vote| vote.term);
        let committed = model.committed.max(model.purged);
        let uncommitted = committed.map_or(0, |at| at.index + 1);
        match chance.random_range(0..20) {
            0..12 => {
                let next = model.next();
                let entries: Vec<_> = (next..next + chance.random_range(1..5))
                    .map(|index| entry(term, index, random_payload(chance)))
                    .collect();
                // A crash may leave a part of them.
                for entry in &entries {
                    model.entries.push(entry.clone());
                    self.history.push(model.clone());
                }
                log.append(entries, self.done());
                return;
            }
            12..14 => {
                model.vote = Some(vote(term + 1));
                self.history.push(model);
                log.save_vote(vote(term + 1), self.done());
                return;
            }
            // Entries are only ever replaced by those of a later term.
            14 if model.last().is_some_and(|at| at.term < term) && uncommitted < model.next() => {
                let index = chance.random_range(uncommitted..model.next());
                model.entries.retain(|entry| entry.at.index < index);
                log.truncate_from(index);
            }
            15..17 => {
                let mut entries = model.entries.iter().map(|entry| entry.at);
                if let Some(at) = entries.find(|at| at.index >= uncommitted) {
                    model.committed = Some(at);
                    log.save_committed(at);
                }
            }
            17 => {
                model.peer += chance.random_range(1..9);
                log.note_peer(NodeId::from_u64(PEER), model.peer);
            }
            18 => {
                if let Some(upto) = model.committed.filter(|at| model.purged < Some(*at)) {
                    model.purge(upto);
                    log.purge(upto);
                }
            }
            // A snapshot from the leader.
            _ => {
                let upto = at(term, model.next() + chance.random_range(0..5));
                model.purge(upto);
                model.committed = Some(upto);
                log.purge(upto);
                log.save_committed(upto);
            }
        }
        self.history.push(model);
    }

    /// The callback for what was done last.
    fn done(&self) -> impl FnOnce(Result<(), StorageFailed>) + Send + use<> {
        let change = self.history.len() - 1;
        let (promised, has_disorder) = (self.promised.clone(), self.has_disorder.clone());
        move |result| {
            if result.is_ok() && promised.swap(change, Ordering::SeqCst) >= change {
                has_disorder.store(true, Ordering::SeqCst);
            }
        }
    }
}

fn random_payload(chance: &mut StdRng) -> Vec<u8> {
    let bytes_max = match chance.random_range(0..10) {
        0 => 3_000,
        _ => 60,
    };
    let mut payload = vec![0; chance.random_range(0..bytes_max)];
    chance.fill(&mut payload[..]);
    payload
}

#[test]
fn no_fault_loses_what_was_acknowledged_or_brings_back_what_was_truncated() {
    let seeds = std::env::var("RAFT_ONCE_CRASH_SEEDS").map_or(150, |n| n.parse().unwrap());
    let mut sum = Tally::default();
    let mut faults = BTreeMap::new();
    for seed in 0..seeds {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let mut world = World::new(seed);
        for life in 0..LIVES {
            world.told = format!("seed {seed}, life {life}");
            runtime.block_on(world.life());
        }
        for (fault, times) in world.disk.faults() {
            *faults.entry(fault).or_insert(0) += times as usize;
        }
        let tally = world.tally;
        sum.lives += tally.lives;
        sum.opened += tally.opened;
        sum.acknowledged += tally.acknowledged;
        sum.lost += tally.lost;
        sum.found += tally.found;
        sum.stopped += tally.stopped;
    }
    println!("{sum:?}\n{faults:?}");
    // Per thousand lives: what is injected never is a fault of the test.
    for (what, times, expected) in [
        ("opened", sum.opened, 500),
        ("acknowledged", sum.acknowledged, 4_000),
        ("lost", sum.lost, 500),
        ("found", sum.found, 20),
        ("stopped", sum.stopped, 100),
    ] {
        assert!(times * 1_000 >= expected * sum.lives, "{what}: {times}");
    }
    for (fault, expected) in [
        (Fault::PowerCut, 500),
        (Fault::Kill, 200),
        (Fault::PageLost, 200),
        (Fault::PageKept, 200),
        (Fault::PageTorn, 50),
        (Fault::LengthLost, 10),
        (Fault::NameLost, 10),
        (Fault::SyncFailed, 20),
        (Fault::ReadFailed, 20),
        (Fault::NoSpace, 20),
        (Fault::WriteCut, 10),
    ] {
        let times = faults.get(&fault).copied().unwrap_or(0);
        assert!(times * 1_000 >= expected * sum.lives, "{fault:?}: {times}");
    }
}
