//! The memory and disk space of one server, measured the same way for every system.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Result, ensure};

use crate::proc;

#[derive(Debug, Clone, Copy, Default)]
pub struct Footprint {
    pub resident_bytes: u64,
    /// The allocated blocks of the data directory without the log, as `du` counts them.
    pub state_bytes: u64,
    /// The lengths of the same files, which include holes.
    pub state_length_bytes: u64,
    /// The allocated blocks of the log.
    pub log_bytes: u64,
}

impl Footprint {
    /// Measures process `id`, whose log is in the subdirectory `log` of `data`.
    pub fn of(id: u32, data: &Path, log: &str) -> Result<Self> {
        let log = data.join(log);
        ensure!(log.is_dir(), "{} is not a directory", log.display());
        let mut footprint = Self {
            resident_bytes: proc::resident(id)?,
            ..Self::default()
        };
        footprint.add(data, &log)?;
        Ok(footprint)
    }

    fn add(&mut self, path: &Path, log: &Path) -> io::Result<()> {
        let metadata = match path.symlink_metadata() {
            // A running server deletes log segments.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            other => other?,
        };
        if metadata.is_dir() {
            for entry in path.read_dir()? {
                self.add(&entry?.path(), log)?;
            }
        } else if path.starts_with(log) {
            self.log_bytes += metadata.blocks() * 512;
        } else {
            self.state_bytes += metadata.blocks() * 512;
            self.state_length_bytes += metadata.len();
        }
        Ok(())
    }
}

/// Returns the mean of one metric over the servers of a cluster.
pub fn mean(servers: &[Footprint], metric: fn(&Footprint) -> u64) -> f64 {
    servers.iter().map(metric).sum::<u64>() as f64 / servers.len() as f64
}
