//! How much is applied at once.

use std::sync::Mutex;
use std::time::Duration;

use futures::stream;
use openraft::EntryPayload;
use openraft::storage::RaftStateMachine;
use tokio::sync::watch;

use super::super::config::APPLY_BYTES;
use super::super::state_store::apply;
use super::voters::set;
use super::*;

/// The changes of each commit.
#[derive(Default)]
struct Commits(Mutex<Vec<Vec<AppliedChange>>>);

impl Observer for Commits {
    fn applied(&self, changes: &[AppliedChange]) {
        self.0.lock().unwrap().push(changes.to_vec());
    }
    fn replaced(&self) {}
}

/// Schedule 10: after a restart a log of large values must not be in memory all at once.
#[tokio::test(start_paused = true)]
async fn large_commands_are_applied_a_few_at_a_time() {
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let commits = Arc::new(Commits::default());
    let (mut state, _) = StateStore::new(
        disk.state.clone(),
        Arc::downgrade(&commits) as _,
        Blocking::inline(),
    );
    let entries = (0..10).map(|index| {
        let payload = EntryPayload::Normal(set(index as u8, vec![7; APPLY_BYTES / 4]));
        let log_id = at(1, index);
        Ok((RaftEntry { log_id, payload }, None))
    });
    state.apply(stream::iter(entries)).await.unwrap();
    let sizes: Vec<_> = commits.0.lock().unwrap().iter().map(Vec::len).collect();
    assert_eq!(sizes, [4, 4, 2]);
}

/// Applies three writes to one slot. Returns what the commit has changed, and how many are left.
fn apply_three(within: Option<Duration>) -> (Vec<AppliedChange>, usize) {
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let commits = Arc::new(Commits::default());
    let observer: Weak<dyn Observer> = Arc::downgrade(&commits) as _;
    let batch = (1..=3).map(|index| {
        let payload = EntryPayload::Normal(set(0, vec![index as u8]));
        let log_id = at(1, index);
        (RaftEntry { log_id, payload }, None)
    });
    let (applied, _seen) = watch::channel(0);
    let rest = apply(&disk.state, &observer, &applied, batch.collect(), within);
    let changes = commits.0.lock().unwrap().concat();
    (changes, rest.unwrap().len())
}

#[tokio::test(start_paused = true)]
async fn write_that_has_lost_is_no_decision() {
    let (changes, _) = apply_three(None);
    let decided = changes.into_iter().map(|change| change.decided);
    assert_eq!(decided.collect::<Vec<_>>(), [Some(vec![0]), None, None]);
}

/// Heartbeats wait meanwhile. The clock runs here, so that a command takes time at all.
#[tokio::test]
async fn batch_that_has_no_time_left_ends_after_one_command() {
    let (changes, left) = apply_three(Some(Duration::ZERO));
    assert_eq!((changes.len(), left), (1, 2));
}
