//! Model-based crash testing: thousands of restarts on disks that lose power, tear writes, fail and
//! fill up.
//!
//! `RAFT_ONCE_CRASH_SEEDS=n cargo test --lib log::tests::crash` runs `n` seeds instead of the
//! default 150. A failure prints its seed and run, and each seed is deterministic.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::engine::storage::sim::Fault;

const RESTARTS: u64 = 25;
const PEER: u64 = 5;

/// The reference model of a log's contents.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    vote: Option<Vote>,
    entries: Vec<LogEntry>,
    purged: Option<LogPosition>,
    committed: Option<LogPosition>,
    peer: u64,
}

impl Model {
    fn from_log(log: &Log) -> Result<Self, StorageError> {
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

    fn next_index(&self) -> u64 {
        self.last().map_or(0, |at| at.index + 1)
    }

    fn purge(&mut self, upto: LogPosition) {
        self.entries.retain(|entry| entry.at.index > upto.index);
        self.purged = Some(upto);
    }

    /// Returns whether `self`, recovered after a crash, matches `expected`. Lazy records may lag
    /// behind `expected`, but not behind `durable`.
    fn matches(&self, expected: &Self, durable: &Self) -> bool {
        let is_between = |actual: Option<LogPosition>, min, max| min <= actual && actual <= max;
        if !is_between(self.purged, durable.purged, expected.purged)
            || !is_between(self.committed, durable.committed, expected.committed)
            || !(durable.peer..=expected.peer).contains(&self.peer)
        {
            return false;
        }
        let mut recovered = self.clone();
        if let Some(upto) = expected.purged {
            recovered.purge(upto);
        }
        (recovered.vote, &recovered.entries) == (expected.vote, &expected.entries)
            && recovered.last() == expected.last()
    }
}

/// Coverage counters, which prove that each scenario occurred.
#[derive(Clone, Copy, Default, Debug)]
struct Tally {
    runs: usize,
    opened: usize,
    acknowledged: usize,
    /// Unacknowledged changes that a crash lost; `recovered` counts those that survived.
    lost: usize,
    recovered: usize,
    stopped: usize,
}

/// One disk and its expected contents, across a series of processes.
struct Harness {
    context: String,
    rng: StdRng,
    disk: SimDisk,
    /// The contents when the log was opened, and after each change since.
    history: Vec<Model>,
    /// The number of changes in `history` that are acknowledged as durable.
    durable: Arc<AtomicUsize>,
    /// The highest fsynced sequence number observed.
    synced: u64,
    /// Set if callbacks ran out of order. An assertion inside a callback would only poison the log.
    has_reordered_callbacks: Arc<AtomicBool>,
    tally: Tally,
}

impl Harness {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        Self {
            context: String::new(),
            disk: SimDisk::new(rng.random()),
            rng,
            history: vec![Model::default()],
            durable: Arc::default(),
            synced: 0,
            has_reordered_callbacks: Arc::default(),
            tally: Tally::default(),
        }
    }

    async fn run_process(&mut self) {
        self.tally.runs += 1;
        let is_armed = self.inject_faults();
        let config = LogConfig {
            segment_bytes_max: self.rng.random_range(4_200..9_000),
            cache_bytes_max: [0, 1_000, 100_000][self.rng.random_range(0..3)],
            ..LogConfig::default()
        };
        let log = match Log::open(Arc::new(self.disk.clone()), config, LogWriterMode::Task) {
            Ok(log) => log,
            // An injected fault may also strike during recovery.
            Err(OpenError::Io { .. }) if is_armed => {
                self.disk = self.crash();
                return;
            }
            Err(error) => panic!("{}: {error}", self.context),
        };
        self.tally.opened += 1;
        self.check_recovered(&log);
        self.run_workload(&log).await;
        match self.rng.random_range(0..10) {
            0 => log.close().await,
            1 => drop(log),
            _ => {}
        }
        self.disk = self.crash();
        let has_reordered_callbacks = self.has_reordered_callbacks.load(Ordering::SeqCst);
        assert!(
            !has_reordered_callbacks,
            "{}: callbacks ran out of order",
            self.context
        );
    }

    fn crash(&mut self) -> SimDisk {
        if self.rng.random_bool(0.1) {
            self.disk.evict();
        }
        if self.rng.random_bool(0.3) {
            self.disk.kill()
        } else {
            self.disk.cut_power()
        }
    }

    fn inject_faults(&mut self) -> bool {
        let Self { disk, rng, .. } = self;
        let mut is_armed = false;
        let mut sometimes = |rng: &mut StdRng, probability| {
            let is_injected = rng.random_bool(probability);
            is_armed |= is_injected;
            is_injected
        };
        if sometimes(rng, 0.6) {
            disk.fail_after_changes(rng.random_range(0..100));
        }
        if sometimes(rng, 0.1) {
            disk.fail_after_syncs(rng.random_range(0..20));
        }
        if sometimes(rng, 0.1) {
            disk.fail_reads(rng.random_range(0..30), rng.random_range(1..4));
        }
        if sometimes(rng, 0.2) {
            disk.run_out_of_space(rng.random_range(0..60_000), rng.random_range(1..4));
        }
        disk.set_sync_ms(0, rng.random_range(0..5));
        is_armed
    }

    /// Checks that a recovered log has every acknowledged change, and nothing that was never
    /// written.
    fn check_recovered(&mut self, log: &Log) {
        let context = &self.context;
        assert!(
            log.synced_sequence() >= self.synced,
            "{context}: the sequence number decreased"
        );
        self.synced = log.synced_sequence();
        let durable = self.durable.swap(0, Ordering::SeqCst);
        let recovered = match Model::from_log(log) {
            Ok(recovered) => recovered,
            // A read failed, so the next run repeats the check.
            Err(_) => {
                self.durable.store(durable, Ordering::SeqCst);
                return;
            }
        };
        let candidates = &self.history[durable..];
        let oldest = &candidates[0];
        let Some(surviving_changes) = candidates
            .iter()
            .rposition(|state| recovered.matches(state, oldest))
        else {
            panic!("{context}: found {recovered:?}\nwhich is none of {candidates:?}");
        };
        self.tally.recovered += surviving_changes;
        self.tally.lost += candidates.len() - 1 - surviving_changes;
        self.history = vec![recovered];
    }

    async fn run_workload(&mut self, log: &Log) {
        if log.read(0, 1, 1).is_err() {
            return;
        }
        for _ in 0..self.rng.random_range(0..30) {
            self.random_operation(log);
            match self.rng.random_range(0..10) {
                0 => drop(flush(log).await),
                1 => tokio::time::sleep(std::time::Duration::from_millis(2)).await,
                _ => {}
            }
            self.synced = self.synced.max(log.synced_sequence());
            if self.rng.random_bool(0.2)
                && let Ok(actual) = Model::from_log(log)
            {
                assert_eq!(Some(&actual), self.history.last(), "{}", self.context);
            }
        }
        if self.rng.random_bool(0.8) {
            // Let the writer get between its next write and the fsync.
            tokio::task::yield_now().await;
        }
        if let Err(failure) = log.read(0, 1, 1) {
            self.tally.stopped += 1;
            let changes = self.disk.changes();
            assert_eq!(log.wait_for_failure().await, failure);
            assert_eq!(flush(log).await, Err(failure.clone()));
            assert_eq!(append(log, vec![]).await, Err(failure));
            assert_eq!(
                self.disk.changes(),
                changes,
                "{}: I/O after poisoning",
                self.context
            );
        }
        self.tally.acknowledged += self.durable.load(Ordering::SeqCst);
    }

    /// Applies one random operation to the log and the model.
    fn random_operation(&mut self, log: &Log) {
        let rng = &mut self.rng;
        let mut model = self.history[self.history.len() - 1].clone();
        let term = model.vote.map_or(0, |vote| vote.term);
        let committed = model.committed.max(model.purged);
        let uncommitted = committed.map_or(0, |at| at.index + 1);
        match rng.random_range(0..20) {
            0..12 => {
                let next = model.next_index();
                let entries: Vec<_> = (next..next + rng.random_range(1..5))
                    .map(|index| entry(term, index, random_payload(rng)))
                    .collect();
                // A crash may preserve any prefix of them.
                for entry in &entries {
                    model.entries.push(entry.clone());
                    self.history.push(model.clone());
                }
                log.append(entries, self.callback());
                return;
            }
            12..14 => {
                model.vote = Some(vote(term + 1));
                self.history.push(model);
                log.save_vote(vote(term + 1), self.callback());
                return;
            }
            // Entries are only ever replaced by those of a later term.
            14 if model.last().is_some_and(|at| at.term < term)
                && uncommitted < model.next_index() =>
            {
                let index = rng.random_range(uncommitted..model.next_index());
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
                model.peer += rng.random_range(1..9);
                log.record_peer_sequence(NodeId::from_u64(PEER), model.peer);
            }
            18 => {
                if let Some(upto) = model.committed.filter(|at| model.purged < Some(*at)) {
                    model.purge(upto);
                    log.purge(upto);
                }
            }
            // A snapshot from the leader.
            _ => {
                let upto = at(term, model.next_index() + rng.random_range(0..5));
                model.purge(upto);
                model.committed = Some(upto);
                log.purge(upto);
                log.save_committed(upto);
            }
        }
        self.history.push(model);
    }

    /// Returns a callback that marks the latest change as durable.
    fn callback(&self) -> impl FnOnce(Result<(), StorageError>) + Send + use<> {
        let change = self.history.len() - 1;
        let (durable, has_reordered_callbacks) =
            (self.durable.clone(), self.has_reordered_callbacks.clone());
        move |result| {
            if result.is_ok() && durable.swap(change, Ordering::SeqCst) >= change {
                has_reordered_callbacks.store(true, Ordering::SeqCst);
            }
        }
    }
}

fn random_payload(rng: &mut StdRng) -> Vec<u8> {
    let bytes_max = match rng.random_range(0..10) {
        0 => 3_000,
        _ => 60,
    };
    let mut payload = vec![0; rng.random_range(0..bytes_max)];
    rng.fill(&mut payload[..]);
    payload
}

#[test]
fn faults_never_lose_acknowledged_or_resurrect_truncated_entries() {
    let seeds = std::env::var("RAFT_ONCE_CRASH_SEEDS").map_or(150, |n| n.parse().unwrap());
    let mut total = Tally::default();
    let mut faults = BTreeMap::new();
    for seed in 0..seeds {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let mut harness = Harness::new(seed);
        for run in 0..RESTARTS {
            harness.context = format!("seed {seed}, run {run}");
            runtime.block_on(harness.run_process());
        }
        for (fault, count) in harness.disk.faults() {
            *faults.entry(fault).or_insert(0) += count as usize;
        }
        let tally = harness.tally;
        total.runs += tally.runs;
        total.opened += tally.opened;
        total.acknowledged += tally.acknowledged;
        total.lost += tally.lost;
        total.recovered += tally.recovered;
        total.stopped += tally.stopped;
    }
    println!("{total:?}\n{faults:?}");
    // The minimums are per 1,000 runs. A scenario that never occurs is a bug in the test.
    for (label, count, expected) in [
        ("opened", total.opened, 500),
        ("acknowledged", total.acknowledged, 4_000),
        ("lost", total.lost, 500),
        ("found", total.recovered, 20),
        ("stopped", total.stopped, 100),
    ] {
        assert!(count * 1_000 >= expected * total.runs, "{label}: {count}");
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
        (Fault::ShortWrite, 10),
    ] {
        let count = faults.get(&fault).copied().unwrap_or(0);
        assert!(count * 1_000 >= expected * total.runs, "{fault:?}: {count}");
    }
}
