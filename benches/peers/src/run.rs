//! The state of a run: its plan, its systems, its data directory and the next unused key number.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::load::Load;
use crate::plan::{Plan, VALUE_BYTES};
use crate::systems::Available;

pub struct Run {
    pub plan: Plan,
    pub available: Available,
    directory: TempDir,
    directory_count: u32,
    next: u64,
}

impl Run {
    pub fn new(plan: Plan, available: Available) -> Result<Self> {
        let root = data_root()?;
        std::fs::create_dir_all(&root)?;
        sweep(&root)?;
        let directory = tempfile::Builder::new()
            .prefix(&format!("{}-", std::process::id()))
            .tempdir_in(&root)?;
        on_a_real_disk(directory.path())?;
        Ok(Self {
            plan,
            available,
            directory,
            directory_count: 0,
            next: 0,
        })
    }

    /// Returns the directory that holds all data.
    pub fn data(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the path of a new data directory for a system.
    pub fn directory(&mut self, system: &str) -> PathBuf {
        self.directory_count += 1;
        self.data()
            .join(format!("{system}-{}", self.directory_count))
    }

    /// Reserves `count` key numbers, and returns the first.
    pub fn numbers(&mut self, count: u64) -> u64 {
        let first = self.next;
        self.next += count;
        first
    }

    pub fn load(&mut self, count: u64, within: Duration, clients: u64) -> Load {
        Load {
            first: self.numbers(count),
            count,
            within,
            clients,
            value_bytes: VALUE_BYTES,
        }
    }

    /// Returns a measurement of the plan's size.
    pub fn measure(&mut self, clients: u64) -> Load {
        self.load(self.plan.operations, self.plan.within, clients)
    }

    /// Returns a measurement that normally ends by time rather than by count.
    pub fn turn(&mut self, clients: u64) -> Load {
        self.load(self.plan.turn_operations, self.plan.within, clients)
    }

    /// Returns the load that precedes a measurement.
    pub fn warm_up(&mut self, clients: u64) -> Load {
        let count = self.plan.warm_up.max(clients);
        self.load(count, self.plan.within, clients)
    }

    /// Returns a measurement that normally ends by count rather than by time.
    pub fn all(&mut self, count: u64, clients: u64) -> Load {
        self.load(count, Duration::from_secs(60), clients)
    }
}

/// Returns a path in this program's target directory, which is normally on a disk.
fn data_root() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    let target = program.parent().and_then(Path::parent);
    Ok(target
        .context("the program is not in a target directory")?
        .join("peers-data"))
}

/// Removes the data of runs that were killed.
fn sweep(root: &Path) -> Result<()> {
    for entry in std::fs::read_dir(root)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let pid = name.split('-').next().unwrap_or_default();
        if !Path::new("/proc").join(pid).exists() {
            std::fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn on_a_real_disk(directory: &Path) -> Result<()> {
    // Magic numbers of Linux: tmpfs and ramfs.
    const IN_MEMORY: [i64; 2] = [0x0102_1994, 0x8584_58f6];
    let kind = rustix::fs::statfs(directory)?.f_type;
    ensure!(
        !IN_MEMORY.contains(&kind),
        "{} is in memory, where fsync costs nothing: set CARGO_TARGET_DIR to a directory on a disk",
        directory.display()
    );
    Ok(())
}
