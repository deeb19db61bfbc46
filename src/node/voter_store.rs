//! A voter's persistent storage: its identity, its log and its state machine.
//!
//! Invariant: a new voter writes its identity first and a restore writes it last, so data without
//! an identity is incomplete and is rejected.
//!
//! Invariant: a refused directory is unchanged, because it may be the last copy of the data. The
//! identity, the log and the state are all checked before the first write.
//!
//! Invariant: a directory changes its names only while no cluster can depend on it, and then gets a
//! new ID. That is one atomic write, so a crash leaves the same empty voter under either identity.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::NetworkError;
use crate::codec::{self, MalformedError};
use crate::engine::peer::{EmptyDisk, Identity, Retirement, VoterStore};
use crate::engine::raft::{self, BlockingPool, Members};
use crate::engine::storage::file_system::ephemeral_storage;
use crate::engine::storage::{
    AtomicFile, DISPLACED, DataDir, Disk, Log, LogConfig, LogPosition, LogSummary, LogWriterMode,
    MemoryDisk, OpenError, Overlay, StateConfig, VoterState,
};
use crate::id::NodeId;
use crate::sync::lock;

/// The name of the identity file in a data directory.
pub(super) const IDENTITY: &str = "identity";

/// The first byte of an identity file that holds a `Retirement`, followed by the identity.
const RETIRED_VERSION: u8 = 2;

/// How often a voter checks that its data directory still exists. Until it knows better, a flush or
/// a new segment of the log stops it.
const DIR_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const DIR_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Returns whether a file is part of a voter's log or state.
pub(super) fn is_data(name: &str) -> bool {
    name.starts_with("log/") || name.starts_with("state")
}

/// Why a directory without an identity is not empty.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotEmpty {
    /// A running voter has found it in the place of its own.
    #[error(
        "it took the place of this voter's own directory; unmount it or move it aside, and put \
         that directory back. If that is lost, delete `{DISPLACED}` to restore a backup here. \
         Start the voter without its data only if `once status` says to replace it"
    )]
    Displaced,
    /// A voter writes its identity first, so this is an unfinished restore or a partial deletion.
    #[error(
        "its file `{IDENTITY}` is missing: a restore into it was not finished, or files are \
         missing; put the files back, or move it aside before you restore again. Start the voter \
         without it only if `once status` says to replace it"
    )]
    Incomplete,
}

/// Classifies a directory without an identity by the names of its files.
pub(super) fn check_empty(names: &[String]) -> Result<(), NotEmpty> {
    if names.iter().any(|name| name == DISPLACED) {
        Err(NotEmpty::Displaced)
    } else if names.iter().any(|name| is_data(name)) {
        Err(NotEmpty::Incomplete)
    } else {
        Ok(())
    }
}

/// Where a voter keeps its data.
#[derive(Debug, Clone)]
pub(super) enum DataLocation {
    Memory,
    Dir(PathBuf),
    /// A directory, and the number of file operations after which the process aborts.
    #[cfg(feature = "testing")]
    Aborting(PathBuf, u64),
    #[cfg(any(test, feature = "testing"))]
    Simulated(crate::engine::storage::SimDisk),
}

/// The open storage of a voter.
pub(super) struct Store {
    pub(super) log: Log,
    pub(super) state: VoterState,
    pub(super) members_at_start: Members,
    /// The index of the last committed membership at the start. It is kept here because after a
    /// crash, the first links are vetted before that entry has been applied again.
    committed_members_index: Option<u64>,
    last_entry_at_start: Option<LogPosition>,

    identity: Mutex<IdentityFile>,
    disk: Arc<dyn Disk>,
    /// The absolute path of a running voter's data directory, if it has one.
    dir: Option<PathBuf>,
    /// Runs the saves of the identity, and reads of the log.
    pub(super) blocking: BlockingPool,
}

/// Why the data directory of a stopped voter cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoppedError {
    #[error("there is no voter's data in it; check the path")]
    NoData,
    #[error(transparent)]
    NoIdentity(#[from] NotEmpty),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Identity(MalformedError),
    #[error(transparent)]
    Read(io::Error),
}

impl StoppedError {
    pub(crate) fn into_network_error(self, dir: &Path) -> NetworkError {
        match self {
            Self::Open(error) => NetworkError::from_open_error(dir, error),
            other => NetworkError::invalid_data(dir, &other),
        }
    }
}

/// The identity file and its contents.
struct IdentityFile {
    file: AtomicFile,
    identity: Identity,
    retirement: Option<Retirement>,
}

impl IdentityFile {
    /// Durably stores the identity of an empty voter, in place of any other.
    fn create(file: AtomicFile, identity: Identity) -> Result<Self, OpenError> {
        let created = Self {
            file,
            identity,
            retirement: None,
        };
        created.save()?;
        Ok(created)
    }

    fn decode(file: AtomicFile, bytes: &[u8]) -> Result<Self, MalformedError> {
        let (retirement, identity) = match bytes.first() {
            Some(&RETIRED_VERSION) => {
                let (cause, identity): (Retirement, Identity) =
                    codec::decode(RETIRED_VERSION, bytes)?;
                (Some(cause), identity)
            }
            _ => (None, Identity::decode(bytes)?),
        };

        Ok(Self {
            file,
            identity,
            retirement,
        })
    }

    fn save(&self) -> Result<(), OpenError> {
        let bytes = match self.retirement {
            Some(cause) => codec::encode(RETIRED_VERSION, &(cause, &self.identity)),
            None => self.identity.encode(),
        };
        self.file.replace(&bytes)
    }

    /// Returns whether this voter has only waited: it has accepted no proposal, joined no cluster,
    /// and stored no vote, entry or state. Any doubt, such as an unreadable file, counts as data.
    ///
    /// The identity alone does not prove that, because it may be an old copy beside newer files.
    fn has_only_waited(&self, disk: &Arc<dyn Disk>) -> bool {
        // Beside a log without records, the check accepts only an empty state.
        let is_state_empty = || VoterState::check(disk, LogSummary::default(), false).is_ok();

        self.identity.is_new()
            && self.retirement.is_none()
            && Log::is_blank(disk).unwrap_or(false)
            && is_state_empty()
    }
}

impl DataLocation {
    /// Returns the directory to name in error messages.
    fn dir(&self) -> PathBuf {
        match self {
            Self::Dir(dir) => dir.clone(),
            #[cfg(feature = "testing")]
            Self::Aborting(dir, _) => dir.clone(),
            _ => PathBuf::from("memory"),
        }
    }

    /// Returns the absolute path of a real data directory.
    fn absolute_dir(&self) -> Option<PathBuf> {
        match self {
            Self::Dir(dir) => std::path::absolute(dir).ok(),
            _ => None,
        }
    }

    /// Describes the storage if its contents are lost with the process, the container or on reboot.
    pub(super) fn temporary_storage(&self) -> Option<&'static str> {
        match self {
            Self::Memory => Some("in memory"),
            Self::Dir(dir) => ephemeral_storage(dir),
            #[cfg(feature = "testing")]
            Self::Aborting(dir, _) => ephemeral_storage(dir),
            #[cfg(any(test, feature = "testing"))]
            Self::Simulated(_) => None,
        }
    }

    fn open_disk(&self, setting: EmptyDisk) -> Result<(Arc<dyn Disk>, LogWriterMode), OpenError> {
        Ok(match self {
            Self::Memory => (Arc::new(MemoryDisk::default()), LogWriterMode::Task),
            Self::Dir(dir) => {
                let disk = DataDir::open(dir)?.guarded(setting != EmptyDisk::Bootstrap);
                (Arc::new(disk), LogWriterMode::Thread)
            }
            #[cfg(feature = "testing")]
            Self::Aborting(dir, changes) => {
                let disk = crate::engine::storage::AbortingDir::open(dir, *changes)?;
                (Arc::new(disk), LogWriterMode::Thread)
            }
            #[cfg(any(test, feature = "testing"))]
            Self::Simulated(disk) => (Arc::new(disk.clone()), LogWriterMode::Task),
        })
    }
}

impl Store {
    /// Opens and verifies the storage of the voter that `new_identity` names. It gets that identity
    /// if the disk is empty, or if a voter has only waited in it under other names.
    pub(super) fn open(
        location: &DataLocation,
        empty_disk: EmptyDisk,
        new_identity: Identity,
        config: LogConfig,
        state_config: StateConfig,
    ) -> Result<(Self, Identity), NetworkError> {
        let dir = location.dir();
        let open_error = |error: OpenError| NetworkError::from_open_error(&dir, error);
        let (disk, log_writer) = location.open_disk(empty_disk).map_err(open_error)?;

        let file = AtomicFile::new(disk.clone(), IDENTITY);
        let mut file = match file.read().map_err(open_error)? {
            Some(bytes) => IdentityFile::decode(file, &bytes)
                .map_err(|error| NetworkError::invalid_data(&dir, &error))?,
            None => {
                let to_list_error = OpenError::io("its files cannot be listed");
                let names = disk.list().map_err(to_list_error).map_err(open_error)?;
                check_empty(&names).map_err(|error| NetworkError::invalid_data(&dir, &error))?;

                IdentityFile::create(file, new_identity.clone()).map_err(open_error)?
            }
        };

        if file.identity.network_name != new_identity.network_name
            || file.identity.name != new_identity.name
        {
            if !file.has_only_waited(&disk) {
                return Err(NetworkError::DataDirOfAnother {
                    found_voter: file.identity.name,
                    found_network: file.identity.network_name,
                    voter: new_identity.name,
                    network: new_identity.network_name,
                    dir,
                });
            }

            tracing::warn!(
                former_voter = file.identity.name,
                former_cluster = file.identity.network_name,
                "a voter has waited in this data directory under other names; it has no data, so \
                 this voter takes it, with a new ID"
            );
            file = IdentityFile::create(file.file, new_identity).map_err(open_error)?;
        }

        let identity = file.identity.clone();
        if identity.is_removed {
            return Err(NetworkError::Removed { dir });
        }
        // An old copy is not refused here, because it keeps running to report its verdict.
        if let Some(cause @ Retirement::Diverged) = file.retirement {
            return Err(NetworkError::invalid_data(&dir, &cause));
        }

        let log = open_log(&disk, &identity, config, log_writer).map_err(open_error)?;
        let state = VoterState::open(&disk, state_config).map_err(open_error)?;

        let mut store = Self::new(log, state, file, disk);
        store.dir = location.absolute_dir();
        Ok((store, identity))
    }

    /// Opens the storage of a stopped voter. All changes stay in memory.
    pub(super) fn open_stopped(dir: &Path) -> Result<(Self, Identity), StoppedError> {
        let has_identity = dir.join(IDENTITY).try_exists();
        let has_identity = has_identity.map_err(StoppedError::Read)?;

        let disk = Overlay::over(Arc::new(DataDir::open_read_only(dir)?));
        if !has_identity {
            // A directory that does not exist has no files.
            check_empty(&disk.list().unwrap_or_default())?;
            return Err(StoppedError::NoData);
        }

        let file = AtomicFile::new(disk.clone(), IDENTITY);
        let bytes = file.read()?.ok_or(StoppedError::NoData)?;
        let file = IdentityFile::decode(file, &bytes).map_err(StoppedError::Identity)?;
        let identity = file.identity.clone();

        let log = open_log(
            &disk,
            &identity,
            LogConfig::default(),
            LogWriterMode::Thread,
        )?;
        let state = VoterState::open_in_overlay(&disk)?;
        Ok((Self::new(log, state, file, disk), identity))
    }

    fn new(log: Log, state: VoterState, identity: IdentityFile, disk: Arc<dyn Disk>) -> Self {
        let members_at_start = raft::stored_members(&log, &state);
        let committed_members_index =
            raft::committed_members_index(&log, &state, &members_at_start);

        Self {
            last_entry_at_start: log.last(),
            log,
            state,
            members_at_start,
            committed_members_index,
            identity: Mutex::new(identity),
            disk,
            dir: None,
            blocking: BlockingPool::inline(),
        }
    }

    pub(super) fn retirement(&self) -> Option<Retirement> {
        lock(&self.identity).retirement
    }

    /// Marks the disk as retired, blocking until that is durable.
    pub(super) fn save_retirement(&self, cause: Retirement) -> io::Result<()> {
        self.change_identity_file(|file| file.retirement = Some(cause))
    }

    fn change_identity_file(&self, change: impl FnOnce(&mut IdentityFile)) -> io::Result<()> {
        let mut file = lock(&self.identity);
        change(&mut file);

        // A failed save poisons the log, which stops the voter. The file may hold either identity
        // afterward. Its directory fsync also covers the log and the state, and Linux would not
        // report the error to them again.
        let saved = file.save().map_err(OpenError::into_io);
        saved.inspect_err(|error| self.log.poison(&error.to_string()))
    }

    /// Closes all files, even if this store is still referenced, so that another node can open the
    /// disk.
    pub(super) async fn close(&self) {
        self.log.close().await;
        self.state.close();
        self.disk.close();
    }
}

/// Opens the log, unless it or the state in the same directory must be refused.
fn open_log(
    disk: &Arc<dyn Disk>,
    identity: &Identity,
    config: LogConfig,
    mode: LogWriterMode,
) -> Result<Log, OpenError> {
    let check_state = |log| VoterState::check(disk, log, identity.network.is_some());
    Log::open_if(disk.clone(), config, mode, &check_state)
}

impl VoterStore for Store {
    fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    fn synced(&self) -> u64 {
        self.log.synced_sequence()
    }

    fn peers_synced(&self) -> BTreeMap<NodeId, u64> {
        self.log.peers()
    }

    fn record_peer_synced(&self, peer: NodeId, synced: u64) {
        self.log.record_peer_sequence(peer, synced);
    }

    fn save_identity(&self, identity: &Identity) -> io::Result<()> {
        self.change_identity_file(|file| file.identity = identity.clone())
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.blocking.spawn(work);
    }

    fn has_log(&self) -> bool {
        self.log.last().is_some() || self.log.vote().is_some()
    }

    fn has_new_entries(&self) -> bool {
        self.log.last() != self.last_entry_at_start
    }

    fn members_index(&self) -> u64 {
        let applied = raft::applied_members_index(&self.state);
        applied.max(self.committed_members_index).unwrap_or(0)
    }

    fn leads_alone_without(&self, node: NodeId, index: u64) -> BoxFuture<'_, bool> {
        let log = self.log.clone();
        let state = self.state.clone();
        let check = move || raft::leads_alone_without(&log, &state, node, index);
        Box::pin(async { self.blocking.run(check).await.unwrap_or(false) })
    }
}

/// Logs an error if a running voter's data directory is deleted or moved. Its open files keep
/// working, so the loss would otherwise go unnoticed until the next start.
///
/// Stops a voter whose volume has been mounted since its start, because it may not open a file for a
/// long time. Meanwhile it could replace that disk, or serve a new cluster as the sole voter.
pub(super) async fn run_data_dir_check(store: Arc<Store>) {
    let Some(dir) = &store.dir else { return };

    let mut logged_at: Option<Instant> = None;
    loop {
        sleep(DIR_CHECK_INTERVAL).await;

        // Use the blocking pool, so that a hung disk does not stall other tasks.
        let disk = store.disk.clone();
        let checked = tokio::task::spawn_blocking(move || disk.check_in_place());
        if let Ok(Err(error)) = checked.await {
            store.log.poison(&error.to_string());
            return;
        }

        let checked_dir = dir.clone();
        let is_missing = tokio::task::spawn_blocking(move || has_lost_files(&checked_dir));
        let is_missing = is_missing.await.unwrap_or(false);
        store.log.metrics().data_dir_missing.set(is_missing.into());

        if is_missing && logged_at.is_none_or(|at| at.elapsed() >= DIR_ERROR_LOG_INTERVAL) {
            logged_at = Some(Instant::now());
            tracing::error!(
                dir = %dir.display(),
                "the data directory was deleted or moved: do not stop this voter, since only this \
                 process still has its data; run `once backup` now, then replace the voter, or \
                 restore that backup if it is the only voter"
            );
        }
    }
}

/// Returns whether the directory of a running voter lacks its identity, its state or its log.
fn has_lost_files(dir: &Path) -> bool {
    let is_gone = |name| matches!(dir.join(name).try_exists(), Ok(false));
    let is_log_empty = dir
        .join("log")
        .read_dir()
        .is_ok_and(|mut it| it.next().is_none());
    is_log_empty || [IDENTITY, "state.pages", "log"].into_iter().any(is_gone)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Golden bytes: a directory that 0.1.4 has refused must stay refused, with the same cause.
    #[test]
    fn verdict_precedes_the_identity_in_its_file() {
        let identity = Identity::new("orders", "b", [7; 8]);
        for (cause, code) in [(Retirement::OldCopy, 0), (Retirement::Diverged, 1)] {
            let stored = [&[2, code], &identity.encode()[1..]].concat();
            let decoded = codec::decode(RETIRED_VERSION, &stored);
            assert_eq!(decoded, Ok((cause, identity.clone())));
        }
    }
}
