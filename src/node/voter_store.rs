//! A voter's disk: who it is, its log, and the state that the log builds.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::NetworkError;
use crate::engine::peer::{Identity, VoterStore};
use crate::engine::storage::{
    Disk, DiskFolder, Log, LogConfig, LogWriter, MemoryDisk, OpenError, SmallFile, StateConfig,
    VoterState,
};
use crate::id::NodeId;

pub(super) const IDENTITY: &str = "identity";

/// Why data without an identity cannot be used.
pub(super) const UNFINISHED: &str =
    "a restore into it was not finished, or files are missing; empty it, then restore again";

/// How often a voter looks whether its data directory is still there, and says that it is not.
const LOOK_EVERY: Duration = Duration::from_secs(5);
const SAY_AGAIN: Duration = Duration::from_secs(60);

/// Whether a file is part of a voter's log or state.
pub(super) fn is_data(name: &str) -> bool {
    name.starts_with("log/") || name.starts_with("state")
}

/// Where a voter keeps its data.
#[derive(Debug, Clone)]
pub(super) enum DataLocation {
    Memory,
    Folder(PathBuf),
    /// A folder, and the changes of it before the process aborts.
    #[cfg(feature = "testing")]
    Aborting(PathBuf, u64),
    #[cfg(any(test, feature = "testing"))]
    Simulated(crate::engine::storage::SimDisk),
}

/// A voter's name, qualified by the name of its cluster.
pub(super) struct VoterName<'a> {
    pub(super) network: &'a str,
    pub(super) name: &'a str,
}

pub(super) struct Store {
    pub(super) log: Log,
    pub(super) state: VoterState,
    identity: SmallFile,
    disk: Arc<dyn Disk>,
}

impl DataLocation {
    /// The folder, for messages.
    fn dir(&self) -> PathBuf {
        match self {
            Self::Folder(dir) => dir.clone(),
            #[cfg(feature = "testing")]
            Self::Aborting(dir, _) => dir.clone(),
            _ => PathBuf::from("memory"),
        }
    }

    fn disk(&self) -> Result<(Arc<dyn Disk>, LogWriter), OpenError> {
        Ok(match self {
            Self::Memory => (Arc::new(MemoryDisk::default()), LogWriter::Task),
            Self::Folder(dir) => (Arc::new(DiskFolder::open(dir)?), LogWriter::Thread),
            #[cfg(feature = "testing")]
            Self::Aborting(dir, changes) => {
                let folder = crate::engine::storage::AbortingFolder::open(dir, *changes)?;
                (Arc::new(folder), LogWriter::Thread)
            }
            #[cfg(any(test, feature = "testing"))]
            Self::Simulated(disk) => (Arc::new(disk.clone()), LogWriter::Task),
        })
    }
}

impl Store {
    /// Opens and verifies what is on the disk of voter `name`. On a new disk it makes an identity.
    pub(super) fn open(
        place: &DataLocation,
        VoterName { network, name }: VoterName<'_>,
        random: [u8; 8],
        config: LogConfig,
    ) -> Result<(Self, Identity), NetworkError> {
        let dir = place.dir();
        let failed = |error: OpenError| NetworkError::of_storage(&dir, error);
        let (disk, executor) = place.disk().map_err(failed)?;
        let file = SmallFile::new(disk.clone(), IDENTITY);
        let identity = match file.read().map_err(failed)? {
            Some(bytes) => decode(&dir, &bytes)?,
            None => {
                let names = disk.list();
                let names = names.map_err(|error| NetworkError::of_data(&dir, &error))?;
                // A voter saves its identity first, and a restore last.
                if names.iter().any(|found| is_data(found)) {
                    return Err(NetworkError::of_data(&dir, &UNFINISHED));
                }
                let new = Identity::new(network, name, random);
                file.replace(&new.encode()).map_err(failed)?;
                new
            }
        };
        if identity.network_name != network || identity.name != name {
            return Err(NetworkError::DataDirOfAnother {
                found_voter: identity.name,
                found_network: identity.network_name,
                voter: name.into(),
                network: network.into(),
                dir,
            });
        }
        if identity.is_removed {
            return Err(NetworkError::Removed { dir });
        }
        let store = Self::open_disk(&dir, disk, executor, file, config)?;
        Ok((store, identity))
    }

    /// Opens what a voter that does not run has left.
    pub(super) fn open_stopped(dir: &Path) -> Result<(Self, Identity), NetworkError> {
        let failed = |error: OpenError| NetworkError::of_storage(dir, error);
        let none = || NetworkError::of_data(dir, &"there is no voter's data in it; check the path");
        // To open a folder creates it.
        if !dir.join(IDENTITY).exists() {
            return Err(none());
        }
        let (disk, executor) = DataLocation::Folder(dir.into()).disk().map_err(failed)?;
        let file = SmallFile::new(disk.clone(), IDENTITY);
        let identity = decode(dir, &file.read().map_err(failed)?.ok_or_else(none)?)?;
        let store = Self::open_disk(dir, disk, executor, file, LogConfig::default())?;
        Ok((store, identity))
    }

    fn open_disk(
        dir: &Path,
        disk: Arc<dyn Disk>,
        executor: LogWriter,
        identity: SmallFile,
        config: LogConfig,
    ) -> Result<Self, NetworkError> {
        let failed = |error: OpenError| NetworkError::of_storage(dir, error);
        let log = Log::open(disk.clone(), config, executor).map_err(failed)?;
        let state =
            VoterState::open(&disk, StateConfig::default(), log.purged()).map_err(failed)?;
        let applied = state.applied();
        let applied = applied.map_err(|error| NetworkError::of_data(dir, &error))?;
        if applied.at.is_some() && log.synced() == 0 {
            let reason = "there is a state and no log: files are missing; restore the whole \
                          directory, or empty it and start as a new voter";
            return Err(NetworkError::of_data(dir, &reason));
        }
        Ok(Self {
            log,
            state,
            identity,
            disk,
        })
    }

    /// Releases all files, also if others still hold this store. Another node can use the disk
    /// then.
    pub(super) async fn close(&self) {
        self.log.close().await;
        self.state.close();
        self.disk.close();
    }
}

fn decode(dir: &Path, identity: &[u8]) -> Result<Identity, NetworkError> {
    let identity = Identity::decode(identity);
    identity.map_err(|error| NetworkError::of_data(dir, &error))
}

impl VoterStore for Store {
    fn synced(&self) -> u64 {
        self.log.synced()
    }

    fn peer_synced(&self, peer: NodeId) -> u64 {
        self.log.peers().get(&peer).copied().unwrap_or(0)
    }

    fn note_peer(&self, peer: NodeId, synced: u64) {
        self.log.note_peer(peer, synced);
    }

    fn save_identity(&self, identity: &Identity) -> io::Result<()> {
        self.identity
            .replace(&identity.encode())
            .map_err(io::Error::other)
    }

    fn has_log(&self) -> bool {
        self.log.last().is_some() || self.log.vote().is_some()
    }
}

/// Notices when somebody deletes or moves the data directory of a voter that runs. Its files stay open
/// and whole, so nothing else shows it. But the next start would find nothing.
pub(super) async fn watch(dir: PathBuf) {
    loop {
        sleep(LOOK_EVERY).await;
        let file = dir.join(IDENTITY);
        // A disk that hangs keeps no other task waiting.
        let exists = tokio::task::spawn_blocking(move || file.try_exists());
        if let Ok(Ok(false)) = exists.await {
            tracing::error!(
                dir = %dir.display(),
                "the data directory was deleted or moved: do not stop this voter, since only this \
                 process still has its data; run `once backup` now, then replace the voter"
            );
            sleep(SAY_AGAIN).await;
        }
    }
}
