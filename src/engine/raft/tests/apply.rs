//! Tests the batching of applied entries.

use std::sync::Mutex;
use std::time::Duration;

use futures::stream;
use openraft::EntryPayload;
use openraft::storage::RaftStateMachine;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::{Builder, Handle};
use tokio::time::timeout;

use super::super::config::APPLY_BATCH_BYTES;
use super::voters::set;
use super::*;
use crate::engine::state_machine::expiring::{ExpiringClaim, ExpiringCommand, ExpiringStep};
use crate::engine::state_machine::lease::{Acquire, LeaseCommand, LeaseStep, SessionId};
use crate::engine::state_machine::{Command, Op, generate};
use crate::id::{GroupId, NodeId, Version};

/// Records the changes of each commit.
#[derive(Default)]
struct Commits(Mutex<Vec<Vec<AppliedChange>>>);

impl ApplyListener for Commits {
    fn on_applied(&self, changes: &[AppliedChange]) {
        self.0.lock().unwrap().push(changes.to_vec());
    }
    fn on_snapshot_installed(&self) {}
}

/// Replaying a log of large values after a restart must not load all of them into memory.
#[tokio::test(start_paused = true)]
async fn large_commands_are_applied_in_small_batches() {
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let commits = Arc::new(Commits::default());
    let (mut state, _) = StateStore::new(
        disk.state.clone(),
        Arc::downgrade(&commits) as _,
        BlockingPool::inline(),
    );
    let entries = (0..10).map(|index| {
        let payload = EntryPayload::Normal(set(index as u8, vec![7; APPLY_BATCH_BYTES / 4]));
        let log_id = at(1, index);
        Ok((RaftEntry { log_id, payload }, None))
    });
    state.apply(stream::iter(entries)).await.unwrap();
    let sizes: Vec<_> = commits.0.lock().unwrap().iter().map(Vec::len).collect();
    assert_eq!(sizes, [4, 4, 2]);
}

/// A second flush would rewrite the index again, while apply stands still.
#[tokio::test]
async fn apply_that_outruns_a_flush_waits_for_it_and_starts_no_other() {
    let sim = SimDisk::new(1);
    let config = StateConfig {
        memtable_bytes_max: 100_000,
        ..StateConfig::default()
    };
    let state = VoterState::open(&(Arc::new(sim.clone()) as _), config).unwrap();
    let listener = Weak::<NoopListener>::new();
    let (mut store, _) = StateStore::new(state.clone(), listener, BlockingPool::inline());
    let mut write = async |index: u64, bytes| {
        let payload = EntryPayload::Normal(set(index as u8, vec![7; bytes]));
        let log_id = at(1, index);
        let entries = stream::iter([Ok((RaftEntry { log_id, payload }, None))]);
        store.apply(entries).await.unwrap();
    };
    write(1, 60_000).await;
    sim.hold_syncs();
    let flushing = state.clone();
    let snapshot = std::thread::spawn(move || flushing.persist().unwrap());
    sim.wait_for_blocked_sync();
    write(2, 95_000).await;

    let mut third = Box::pin(write(3, 10_000));
    assert!(futures::poll!(&mut third).is_pending());
    sim.release_syncs();
    third.await;
    snapshot.join().unwrap();
    assert!((105..110).contains(&state.pressure().percent()));
}

/// A voter that has fallen behind during one flush fills its memtable before the next one begins.
#[tokio::test]
async fn apply_with_a_full_memtable_resumes_when_the_flush_begins() {
    let sim = SimDisk::new(1);
    let config = StateConfig {
        memtable_bytes_max: 100_000,
        ..StateConfig::default()
    };
    let state = VoterState::open(&(Arc::new(sim.clone()) as _), config).unwrap();
    let mut writer = Builder::new_current_thread();
    let writer = writer.max_blocking_threads(1).build().unwrap();
    let blocking = BlockingPool::new(Handle::current(), writer.handle().clone());
    let (mut store, _) = StateStore::new(state.clone(), Weak::<NoopListener>::new(), blocking);
    let mut write = async |index: u64, bytes| {
        let payload = EntryPayload::Normal(set(index as u8, vec![7; bytes]));
        let log_id = at(1, index);
        let entries = stream::iter([Ok((RaftEntry { log_id, payload }, None))]);
        store.apply(entries).await.unwrap();
    };
    write(1, 120_000).await;
    sim.hold_syncs();
    let (begin, may_begin) = std::sync::mpsc::channel();
    let snapshot = writer.spawn_blocking(move || {
        may_begin.recv().unwrap();
        // A held fsync blocks only a thread outside the runtime.
        let flush = std::thread::spawn(move || state.persist().unwrap());
        flush.join().unwrap()
    });

    let mut second = Box::pin(write(2, 1_000));
    let has_waited = futures::poll!(&mut second).is_pending();
    begin.send(()).unwrap();
    let has_resumed = has_waited && timeout(Duration::from_secs(30), second).await.is_ok();
    sim.release_syncs();
    snapshot.await.unwrap();
    writer.shutdown_background();
    assert_eq!((has_waited, has_resumed), (true, true));
}

/// Applies one batch. Returns the committed changes and the number of unapplied entries.
fn apply_batch(
    commands: impl IntoIterator<Item = Payload>,
    time_limit: Option<Duration>,
) -> (Vec<AppliedChange>, usize) {
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let commits = Arc::new(Commits::default());
    let listener: Weak<dyn ApplyListener> = Arc::downgrade(&commits) as _;
    let batch = (1..).zip(commands).map(|(index, command)| {
        let payload = EntryPayload::Normal(command);
        let log_id = at(1, index);
        (RaftEntry { log_id, payload }, None)
    });
    let (store, _) = StateStore::new(disk.state.clone(), listener, BlockingPool::inline());
    let remaining = store.apply_now(batch.collect(), time_limit);
    let changes = commits.0.lock().unwrap().concat();
    (changes, remaining.unwrap().len())
}

/// Applies three writes to one slot.
fn apply_three(time_limit: Option<Duration>) -> (Vec<AppliedChange>, usize) {
    apply_batch((1..=3).map(|value| set(0, vec![value])), time_limit)
}

#[tokio::test(start_paused = true)]
async fn losing_write_is_not_reported_as_decision() {
    let (changes, _) = apply_three(None);
    let decided = changes.into_iter().map(|change| change.decided);
    assert_eq!(decided.collect::<Vec<_>>(), [Some(vec![0]), None, None]);
}

#[tokio::test(start_paused = true)]
async fn losing_claim_of_an_expiring_entry_is_not_reported_as_decision() {
    let claims = [1, 2].map(|seed| {
        let op = Op::Expiring(ExpiringCommand {
            now: Default::default(),
            step: ExpiringStep::Claim(ExpiringClaim {
                slot: vec![0],
                proposal: generate::proposal(&mut StdRng::seed_from_u64(seed)),
                ttl_ms: 60_000,
                read_version: Version::ZERO,
            }),
        });
        let group = GroupId::of_expiring_map("keys", "u32");
        Payload(Command { group, op }.encode())
    });
    let (changes, _) = apply_batch(claims, None);
    let decided = changes.into_iter().map(|change| change.decided);
    assert_eq!(decided.collect::<Vec<_>>(), [Some(vec![0]), None]);
}

/// A subscriber that watches single names is woken only for these.
#[tokio::test(start_paused = true)]
async fn change_names_its_task_or_leases() {
    let rng = &mut StdRng::seed_from_u64(1);
    let mut task = generate::task::valid_command(rng, 1);
    task.task = "task".into();
    let session = generate::lease::session(rng);
    let lease = |step| Op::Lease(LeaseCommand { session, step });
    let acquire = LeaseStep::Acquire(Acquire {
        name: "lease".into(),
        claim: Default::default(),
        holder: String::new(),
        ttl_ms: 1_000,
        read_version: Version::new(1),
    });
    let commands = [
        (GroupId::of_tasks("tests"), Op::Task(task)),
        (GroupId::of_leases("tests"), lease(acquire)),
        (GroupId::of_leases("tests"), lease(LeaseStep::End)),
    ];
    let commands = commands.map(|(group, op)| Payload(Command { group, op }.encode()));
    let (changes, _) = apply_batch(commands, None);
    let names: Vec<_> = changes.into_iter().map(|change| change.names).collect();
    assert_eq!(names, [["task"], ["lease"], ["lease"]]);
}

/// Applying inline delays heartbeats. This test uses the real clock, so that a command takes
/// measurable time.
#[tokio::test]
async fn batch_stops_after_one_command_when_time_limit_is_exceeded() {
    let (changes, remaining) = apply_three(Some(Duration::ZERO));
    assert_eq!((changes.len(), remaining), (1, 2));
}

/// A purge of tombstones takes as long as ten thousand ordinary commands, and so can the end of a
/// session.
#[tokio::test(start_paused = true)]
async fn lease_command_that_touches_many_rows_is_not_applied_inline() {
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let listener: Weak<dyn ApplyListener> = Weak::<Commits>::new();
    let (store, applied) = StateStore::new(disk.state.clone(), listener, BlockingPool::inline());
    let session = SessionId {
        node: NodeId::from_u64(1),
        boot: [1; 16],
        random: [1; 16],
    };
    let acquire = |name: u64| {
        LeaseStep::Acquire(Acquire {
            name: name.to_string(),
            claim: Default::default(),
            holder: String::new(),
            ttl_ms: 1_000,
            read_version: Version::new(u64::MAX),
        })
    };
    let mut index = 0;
    // Returns how many of the steps had to be left to a blocking thread, and applies those too.
    let mut deferred = |steps: Vec<LeaseStep>| {
        let batch = steps.into_iter().map(|step| {
            let op = Op::Lease(LeaseCommand { session, step });
            let group = GroupId::of_leases("tests");
            let payload = EntryPayload::Normal(Payload(Command { group, op }.encode()));
            index += 1;
            let log_id = at(1, index);
            (RaftEntry { log_id, payload }, None)
        });
        let apply = |batch, limit| store.apply_now(batch, limit).unwrap();
        let remaining = apply(batch.collect(), Some(Duration::MAX));
        let count = remaining.len();
        assert!(apply(remaining, None).is_empty());
        assert_eq!(*applied.borrow(), index);
        count
    };
    assert_eq!(deferred(vec![acquire(0), LeaseStep::End]), 0);
    for names in [0..20_000, 20_000..40_000] {
        assert_eq!(deferred(names.map(acquire).collect()), 0);
        assert_eq!(deferred(vec![LeaseStep::End]), 1);
    }
    assert_eq!(deferred(vec![acquire(40_000), acquire(40_001)]), 2);
    assert_eq!(deferred(vec![acquire(40_002)]), 0);
}
