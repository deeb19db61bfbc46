//! Makes the machine busy, and confines processes to cores.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::child::{self, Child};

pub const LOOPS: usize = 16;

/// Processes that spin until this is dropped.
pub struct BusyLoops(Vec<Child>);

impl BusyLoops {
    pub fn start(directory: &Path) -> Result<Self> {
        std::fs::create_dir_all(directory)?;
        let shell = child::find("sh").context("sh is not in PATH")?;
        let args = ["-c".into(), "while :; do :; done".into()];
        let loops = (0..LOOPS).map(|_| Child::start("busy", &shell, &args, directory));
        Ok(Self(loops.collect::<Result<_>>()?))
    }

    pub fn ids(&self) -> Vec<u32> {
        self.0.iter().map(Child::id).collect()
    }
}

/// Keeps some processes on one core and this one on the others, until it is dropped.
pub struct Confinement {
    /// This process's cores before, in the list format of `taskset`.
    cores: String,
}

impl Confinement {
    pub fn new(ids: &[u32]) -> Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status")?;
        let mut lines = status.lines();
        let cores = lines.find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
        let cores = cores.context("a process without cores")?.trim().to_owned();
        let range = cores.split(',').next().and_then(|it| it.split_once('-'));
        let (first, last) = range.context("this workload needs two adjacent cores")?;
        for id in ids {
            set_cores(*id, first)?;
        }
        let others = format!("{}-{last}", first.parse::<u32>()? + 1);
        set_cores(std::process::id(), &others)?;
        Ok(Self { cores })
    }
}

impl Drop for Confinement {
    fn drop(&mut self) {
        if let Err(error) = set_cores(std::process::id(), &self.cores) {
            eprintln!("later workloads lack a core: {error:#}");
        }
    }
}

fn set_cores(id: u32, cores: &str) -> Result<()> {
    let args = ["--all-tasks", "--cpu-list", "--pid", cores, &id.to_string()];
    let output = Command::new("taskset").args(args).output();
    let output = output.context("taskset, of util-linux")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "taskset: {error}");
    Ok(())
}
