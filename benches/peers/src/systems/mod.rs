//! The systems under comparison: how to start, load and kill each.

pub mod etcd;
pub mod hiqlite;
#[cfg(feature = "hiqlite")]
pub mod hiqlite_node;
pub mod once_serve;
pub mod raft_once;
pub mod redis;
pub mod voter;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::child::find;

/// The names of the systems in the report.
pub const OURS: &str = "raft-once";
pub const ONCE: &str = "`once serve`";
pub const ETCD: &str = "etcd";
pub const HIQLITE: &str = "hiqlite";
pub const REDIS: &str = "Redis";

/// The systems that can run on this machine.
pub struct Available {
    pub etcd: Option<PathBuf>,
    pub redis: Option<PathBuf>,
    pub once: Option<PathBuf>,
    pub hiqlite: bool,
    /// Whether this process has its own network namespace.
    pub isolated: bool,
    /// Each system that is missing, with the reason.
    pub missing: Vec<(&'static str, String)>,
}

impl Available {
    /// Finds the installed systems. `isolated` means that only loopback is reachable.
    pub fn detect(isolated: bool) -> Result<Self> {
        let mut missing = Vec::new();
        let mut program = |system, name: &str, variable: &str| {
            let found = locate(name, variable)?;
            if found.is_none() {
                let reason = format!("`{name}` is not in `PATH`, and `{variable}` is not set");
                missing.push((system, format!("{system} was skipped: {reason}.")));
            }
            anyhow::Ok(found)
        };
        let etcd = program(ETCD, "etcd", "ETCD")?;
        let redis = program(REDIS, "redis-server", "REDIS")?;
        let once = program(ONCE, "once", "ONCE")?;
        let hiqlite = cfg!(feature = "hiqlite");
        if !hiqlite {
            let reason = "hiqlite was skipped: this was built without the feature `hiqlite`.";
            missing.push((HIQLITE, reason.into()));
        }
        Ok(Self {
            etcd,
            redis,
            once,
            hiqlite,
            isolated,
            missing,
        })
    }
}

/// Returns the program that the environment variable names, or else the one in `PATH`.
fn locate(name: &str, variable: &str) -> Result<Option<PathBuf>> {
    let Some(path) = std::env::var_os(variable).filter(|path| !path.is_empty()) else {
        return Ok(find(name));
    };
    let path = std::path::absolute(path).with_context(|| format!("invalid {variable}"))?;
    ensure!(
        path.is_file(),
        "{variable} names {}, which is not a file; set it to the path of `{name}`",
        path.display()
    );
    Ok(Some(path))
}
