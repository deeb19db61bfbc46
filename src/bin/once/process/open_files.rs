//! The budget of file descriptors of `once serve`.
//!
//! A voter stops if its storage cannot open a file, so everything whose use of descriptors depends
//! on clients gets a fixed share of the limit, and the rest is reserved.

use std::fs;

use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use raft_once::internal::BEFORE_SPAWN;

/// The soft limits to try. The first covers all shares. macOS may refuse more than the second,
/// although its hard limit is infinite.
const WANTED_LIMITS: [rlim_t; 2] = [32_768, 10_240];

/// The descriptors that are reserved for the log's segments, the state, snapshots, backups, Raft's
/// sockets, DNS and the runtimes. An idle voter uses about 30.
const RESERVED: usize = 128;

const HEALTH_CONNECTIONS_MAX: usize = 256;

/// This bounds the memory of the connections' buffers.
const API_CONNECTIONS_MAX: usize = 16_384;

/// A command takes a pipe and a process handle, and so may the notification of its failure.
const FILES_PER_EXECUTION: usize = 4;

/// A worker never runs more executions concurrently.
const EXECUTIONS_MAX: usize = 1_024;

/// With fewer connections than this, the operator is advised to raise the limit.
const API_CONNECTIONS_ADVISED: usize = 1_024;

/// The shares into which the limit on open files is divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileBudget {
    pub(crate) health_connections: usize,
    pub(crate) api_connections: usize,
    /// Concurrent executions of jobs.
    pub(crate) executions: usize,

    /// The soft limit that was divided.
    limit: usize,
    /// Whether the operator should be advised to raise the limit.
    is_scarce: bool,
}

impl FileBudget {
    /// Raises this process's soft limit, and divides it.
    pub(crate) fn claim(has_api: bool, has_jobs: bool) -> Self {
        let limit = usize::try_from(raise_soft_limit()).unwrap_or(usize::MAX);
        // The parent process may have leaked descriptors, which count toward the limit.
        let inherited = fs::read_dir("/dev/fd").map_or(0, Iterator::count);
        Self::divide(limit, inherited, has_api, has_jobs)
    }

    fn divide(limit: usize, inherited: usize, has_api: bool, has_jobs: bool) -> Self {
        let mut free = limit.saturating_sub(inherited + RESERVED);

        // Every share has a small minimum, so that an absurd limit still leaves a usable voter.
        let health_connections = (free / 16).clamp(4, HEALTH_CONNECTIONS_MAX);
        free = free.saturating_sub(health_connections);

        // Jobs may take half of the remainder if the API needs a share too. The API gets the rest.
        let for_jobs = if has_api { free / 2 } else { free };
        let executions = (for_jobs / FILES_PER_EXECUTION).clamp(2, EXECUTIONS_MAX);
        if has_jobs {
            free = free.saturating_sub(executions * FILES_PER_EXECUTION);
        }
        let api_connections = free.clamp(8, API_CONNECTIONS_MAX);

        let is_api_scarce = has_api && api_connections < API_CONNECTIONS_ADVISED;
        let are_jobs_scarce = has_jobs && executions < EXECUTIONS_MAX;
        Self {
            health_connections,
            api_connections,
            executions,
            limit,
            is_scarce: is_api_scarce || are_jobs_scarce,
        }
    }

    pub(crate) fn warn_if_scarce(&self) {
        if self.is_scarce {
            tracing::warn!(
                limit = self.limit,
                http_connections = self.api_connections,
                job_executions = self.executions,
                "the limit on open files is low: raise the hard limit to {}, with LimitNOFILE or \
                 `ulimit -Hn`",
                WANTED_LIMITS[0]
            );
        }
    }
}

/// Raises the soft limit on open files if possible, and returns the resulting limit.
fn raise_soft_limit() -> rlim_t {
    // This fails only for an invalid resource.
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1_024, 1_024));

    for wanted in WANTED_LIMITS {
        let limit = wanted.min(hard);
        if limit > soft && setrlimit(Resource::RLIMIT_NOFILE, limit, hard).is_ok() {
            restore_in_commands(soft, hard);
            return limit;
        }
    }
    soft
}

/// Gives jobs' commands the original limit, because programs that use `select` break on descriptors
/// above 1,023.
#[allow(unsafe_code)]
fn restore_in_commands(soft: rlim_t, hard: rlim_t) {
    let restore = move || Ok(setrlimit(Resource::RLIMIT_NOFILE, soft, hard)?);
    let _ = BEFORE_SPAWN.set(Box::new(move |command| {
        // SAFETY: between `fork` and `exec`, the closure makes one system call, and neither
        // allocates nor takes a lock.
        unsafe { command.pre_exec(restore) };
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_leave_the_reserve_untouched() {
        for limit in [256, 1_024, 4_096, 32_768, usize::MAX] {
            for (has_api, has_jobs) in [(true, true), (true, false), (false, true)] {
                let budget = FileBudget::divide(limit, 20, has_api, has_jobs);
                let used = budget.health_connections
                    + usize::from(has_api) * budget.api_connections
                    + usize::from(has_jobs) * budget.executions * FILES_PER_EXECUTION;
                assert!(20 + used + RESERVED <= limit, "{budget:?}");
            }
        }
    }

    #[test]
    fn wanted_limit_covers_every_share() {
        let budget = FileBudget::divide(WANTED_LIMITS[0] as usize, 20, true, true);
        assert_eq!(budget.api_connections, API_CONNECTIONS_MAX);
        assert_eq!(budget.executions, EXECUTIONS_MAX);
        assert!(!budget.is_scarce);
    }
}
