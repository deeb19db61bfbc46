//! Runs openraft's storage conformance suite.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::Stream;
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{OptionalSend, StorageError};

use super::super::types::{RaftVote, Snapshot, SnapshotData, SnapshotMeta, StoredMembership};
use super::*;
use crate::engine::peer::Member;
use crate::engine::transport::PeerKey;
use crate::id::NodeId;

/// Accepts a log that starts after index 0, as some tests in the suite require, by treating the
/// prefix as purged.
struct OffsetLogStore(LogStore);

impl RaftLogStorage<Types> for OffsetLogStore {
    type LogReader = LogStore;

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let first = entries[0].log_id.index();
        if self.0.log.last().is_none() && first > 0 {
            self.0.purge(at(0, first - 1)).await?;
        }
        self.0.append(entries, callback).await
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.0.get_log_state().await
    }
    async fn get_log_reader(&mut self) -> LogStore {
        self.0.get_log_reader().await
    }
    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.0.save_vote(vote).await
    }
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.0.truncate_after(last).await
    }
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.0.purge(upto).await
    }
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.0.save_committed(committed).await
    }
    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.0.read_committed().await
    }
}

/// Installs snapshots from another voter directly, without a network.
struct Receiver(StateStore, VoterState);

impl RaftStateMachine<Types> for Receiver {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = StateStore;

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        from: SnapshotData,
    ) -> io::Result<()> {
        if let SnapshotData::Rows(rows) = from {
            send_rows(&rows, &self.1).map_err(io::Error::other)?;
        }
        self.0.install_snapshot(meta, SnapshotData::OnDisk).await
    }

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied_state().await
    }
    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        self.0.apply(entries).await
    }
    async fn get_snapshot_builder(&mut self) -> StateStore {
        self.0.get_snapshot_builder().await
    }
    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.0.get_current_snapshot().await
    }
}

/// The suite's members have only an ID.
impl Default for Member {
    fn default() -> Self {
        Self {
            id: NodeId::from_u64(0),
            name: String::new(),
            addr: String::new(),
            key: PeerKey([0; 32]),
        }
    }
}

struct Builder(AtomicU64);

impl StoreBuilder<Types, OffsetLogStore, Receiver, Disk> for Builder {
    async fn build(&self) -> Result<(Disk, OffsetLogStore, Receiver), StorageError<Types>> {
        let disk = SimDisk::new(self.0.fetch_add(1, Ordering::Relaxed));
        disk.set_sync_ms(0, 20);
        let disk = Disk::open(&disk).unwrap();
        let (log, state) = disk.stores();
        let state = Receiver(state, disk.state.clone());
        Ok((disk, OffsetLogStore(log), state))
    }
}

#[tokio::test(start_paused = true)]
async fn openraft_accepts_the_log_and_the_state() {
    let result = Suite::test_all(Builder(AtomicU64::new(0))).await;
    result.unwrap();
}
