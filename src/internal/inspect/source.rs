//! One stopped data directory or backup, as ordered rows and a summary.
//!
//! Opening decodes every row, as a backup and a restore do, so that corruption is found before
//! anything is reported and a source that passes can also be restored.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::SystemTime;

use super::backup_rows::BackupRows;
use super::error::{Fault, InspectError};
use crate::clock::system_time;
use crate::engine::peer::Retirement;
use crate::engine::server::tickets;
use crate::engine::state_machine::entries::{EntryKey, EntryKind};
use crate::engine::state_machine::inspect::inspect;
use crate::engine::state_machine::{KeyRange, Rows};
use crate::engine::storage::StateReader;
use crate::id::{GroupId, Version};
use crate::node::stopped::StoppedVoter;

/// Numbers of entries by kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub cells: u64,
    /// The entries of permanent and of expiring maps.
    pub map_entries: u64,
    pub tasks: u64,
    pub jobs: u64,
}

impl Counts {
    pub fn total(&self) -> u64 {
        self.cells + self.map_entries + self.tasks + self.jobs
    }

    pub(super) fn add(&mut self, kind: EntryKind) {
        match kind {
            EntryKind::Cell => self.cells += 1,
            EntryKind::MapEntry | EntryKind::ExpiringEntry => self.map_entries += 1,
            EntryKind::Task => self.tasks += 1,
            EntryKind::Job => self.jobs += 1,
        }
    }
}

/// The origin, the log position and the size of a source.
#[derive(Debug, Clone)]
pub struct SourceSummary {
    pub path: PathBuf,
    /// `None` for a backup.
    pub voter: Option<VoterSummary>,
    pub cluster: String,
    /// Unlike the name, the ID changes with a restore and differs in a split brain.
    pub cluster_id: Option<String>,
    /// The Raft term of the last change.
    pub term: u64,
    pub version: Version,
    /// When the backup was taken, or the directory's log files were last modified.
    pub written_at: SystemTime,
    pub counts: Counts,
}

/// The voter of a data directory.
#[derive(Debug, Clone)]
pub struct VoterSummary {
    pub name: String,
    pub retired: Option<Retired>,
    /// Whether an incomplete or corrupt write at the end of the log was left out.
    pub has_torn_log: bool,
}

/// Why a directory can no longer take part in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retired {
    OldCopy,
    Diverged,
    Removed,
}

/// An open source. No voter can start in a directory until this is dropped.
pub struct Source {
    summary: SourceSummary,
    rows: SourceRows,
}

pub(super) enum SourceRows {
    Directory {
        reader: StateReader,
        /// Must follow `reader`, which is dropped first.
        _voter: Box<StoppedVoter>,
    },
    Backup(BackupRows),
}

impl Source {
    /// Opens and verifies the directory or backup at `access_path`. Reports and errors show it as
    /// `path`. Passes the number of rows verified so far to `progress`.
    ///
    /// The paths may differ if root acts as the directory's owner, through `/proc/self/fd`.
    pub fn open(
        path: &Path,
        access_path: &Path,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Self, InspectError> {
        let mut counts = Counts::default();
        let mut verified_rows = 0;
        let mut count_row = |key: &[u8]| {
            if let Some(key) = EntryKey::parse(key).filter(|key| is_user_data(key.group)) {
                counts.add(key.kind);
            }
            verified_rows += 1;
            progress(verified_rows);
        };

        let opened = match fs::metadata(access_path) {
            Ok(found) if found.is_dir() => Self::open_directory(path, access_path, &mut count_row),
            Ok(found) if found.is_file() => Self::open_backup(path, access_path, &mut count_row),
            // A pipe cannot be read twice, and opening one may block.
            Ok(_) => Err(Fault::SpecialFile),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Fault::Missing),
            Err(error) => Err(error.into()),
        };

        let mut source = opened.map_err(|fault| InspectError {
            path: path.into(),
            fault,
        })?;
        source.summary.counts = counts;
        Ok(source)
    }

    fn open_directory(
        path: &Path,
        access_path: &Path,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<Self, Fault> {
        // Replays the whole log in memory, so the rows may include entries that never committed.
        let voter = Box::new(StoppedVoter::open(access_path)?);
        let reader = voter.read()?;
        let at = reader.applied().at.ok_or(Fault::NeverJoined)?;

        // The range covers all rows, because no table's tag is 0xff.
        let mut verified = Ok(());
        reader.scan(&(Vec::new()..vec![u8::MAX]), &mut |key, value| {
            match inspect(key, value) {
                Ok(_) => visit(key),
                Err(error) => verified = Err(error),
            }
            verified.is_ok()
        })?;
        verified?;

        let identity = voter.identity();
        let retired = match voter.retirement() {
            Some(Retirement::OldCopy) => Some(Retired::OldCopy),
            Some(Retirement::Diverged) => Some(Retired::Diverged),
            None => identity.is_removed.then_some(Retired::Removed),
        };
        let summary = SourceSummary {
            path: path.into(),
            voter: Some(VoterSummary {
                name: identity.name.clone(),
                retired,
                has_torn_log: voter.has_torn_log(),
            }),
            cluster: identity.network_name.clone(),
            cluster_id: identity.network.map(|id| id.to_string()),
            term: at.term,
            version: Version::new(at.index),
            written_at: voter.written_at(),
            counts: Counts::default(),
        };
        let rows = SourceRows::Directory {
            reader,
            _voter: voter,
        };
        Ok(Self { summary, rows })
    }

    fn open_backup(
        path: &Path,
        access_path: &Path,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<Self, Fault> {
        let (rows, head) = BackupRows::open(File::open(access_path)?, visit)?;

        let summary = SourceSummary {
            path: path.into(),
            voter: None,
            cluster: head.network_name,
            cluster_id: head.network.map(|id| id.to_string()),
            term: head.at.term,
            version: Version::new(head.at.index),
            written_at: system_time(head.created_at_ms),
            counts: Counts::default(),
        };
        let rows = SourceRows::Backup(rows);
        Ok(Self { summary, rows })
    }

    pub fn summary(&self) -> &SourceSummary {
        &self.summary
    }

    /// Runs `read` on the rows, and names this source in its error.
    pub(super) fn read<T>(
        &self,
        read: impl FnOnce(&SourceRows) -> Result<T, Fault>,
    ) -> Result<T, InspectError> {
        read(&self.rows).map_err(|fault| InspectError {
            path: self.summary.path.clone(),
            fault,
        })
    }
}

/// Returns whether a group belongs to users. Tickets and the types of maps are stored in maps too.
pub(super) fn is_user_data(group: GroupId) -> bool {
    static MAP_TYPES: LazyLock<GroupId> = LazyLock::new(GroupId::map_types);
    group != *MAP_TYPES && group != tickets::group()
}

impl Rows for SourceRows {
    type Error = Fault;

    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, Fault> {
        match self {
            Self::Directory { reader, .. } => Ok(reader.get(key)?),
            Self::Backup(rows) => rows.get(key),
        }
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        match self {
            Self::Directory { reader, .. } => Ok(reader.scan(range, visit)?),
            Self::Backup(rows) => rows.scan(range, visit),
        }
    }
}
