//! The calls that a run with overload makes in large numbers, each on a key of its own.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::sleep;

use crate::lease::Leases;
use crate::task::Tasks;
use crate::{Network, Once, OnceMap};

/// How long an initializer, an action or the work under a lock takes.
const WORK: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallKind {
    ExclusiveCell,
    Lock,
    Ensure,
    ExclusiveEntry,
    Claim,
    Run,
    Init,
    /// An initializer that takes a lock, claims a cell and initializes another.
    Nested,
    Status,
}

impl CallKind {
    pub(super) const ALL: [Self; 9] = [
        Self::ExclusiveCell,
        Self::Lock,
        Self::Ensure,
        Self::ExclusiveEntry,
        Self::Claim,
        Self::Run,
        Self::Init,
        Self::Nested,
        Self::Status,
    ];

    /// Returns the most requests that one call should cost the leader.
    pub(super) fn requests(self) -> u32 {
        match self {
            Self::Claim | Self::Status => 1,
            Self::Lock => 2,
            Self::Run => 3,
            Self::Init | Self::ExclusiveCell | Self::ExclusiveEntry | Self::Ensure => 4,
            Self::Nested => 11,
        }
    }

    /// Returns whether the write timeout bounds the whole call, so that a large burst partly fails.
    pub(super) fn has_timeout(self) -> bool {
        matches!(self, Self::Claim | Self::Status | Self::Nested)
    }
}

/// The handles of one node, and how often the work of each key has started.
pub(super) struct Caller {
    network: Network,
    leases: Leases,
    tasks: Tasks,
    entries: OnceMap<u32, u32>,
    starts: Vec<AtomicU32>,
}

impl Caller {
    pub(super) fn new(network: &Network, keys: u32) -> Self {
        Self {
            network: network.clone(),
            leases: Leases::new(network, "burst"),
            tasks: Tasks::new(network, "burst"),
            entries: OnceMap::expiring(network, "burst", Duration::from_secs(3_600)),
            starts: (0..keys).map(|_| AtomicU32::new(0)).collect(),
        }
    }

    /// Returns a key whose work has started more than once.
    pub(super) fn repeated_key(&self) -> Option<usize> {
        let mut starts = self.starts.iter();
        starts.position(|starts| starts.load(Relaxed) > 1)
    }

    pub(super) async fn call(&self, kind: CallKind, key: u32) -> Result<(), String> {
        let name = format!("burst {key}");
        let cell = |suffix| Once::<u32>::writer(&self.network, format!("{name} {suffix}"));
        let work = || async {
            self.starts[key as usize].fetch_add(1, Relaxed);
            sleep(WORK).await;
            key
        };
        let action = |_| async { Ok::<_, !>(work().await) };
        match kind {
            CallKind::Claim => describe(cell("").claim(key).await),
            CallKind::Init => describe(cell("").get_or_init(work).await),
            CallKind::ExclusiveCell => describe(cell("").get_or_init_exclusive(work).await),
            CallKind::ExclusiveEntry => {
                describe(self.entries.get_or_init_exclusive(key, work).await)
            }
            CallKind::Lock => self.lock(&name, work()).await,
            CallKind::Run => describe(self.tasks.task(&*name).run(action).await),
            CallKind::Ensure => describe(self.tasks.task(&*name).ensure(action).await),
            CallKind::Status => describe(self.tasks.task(&*name).status().await),
            CallKind::Nested => {
                let init = || async {
                    self.lock(&name, work()).await?;
                    describe(cell("claimed").claim(key).await)?;
                    describe(cell("inner").get_or_init_exclusive(|| async { key }).await)?;
                    Ok::<_, String>(key)
                };
                describe(cell("").get_or_try_init_exclusive(init).await)
            }
        }
    }

    async fn lock(&self, name: &str, work: impl Future<Output = u32>) -> Result<(), String> {
        let lease = self.leases.acquire(name).await;
        let lease = lease.map_err(|error| error.to_string())?;
        work.await;
        if !lease.is_held() {
            return Err("the lock was lost".into());
        }
        describe(lease.release().await)
    }
}

fn describe<T>(result: Result<T, impl std::fmt::Debug>) -> Result<(), String> {
    result.map(drop).map_err(|error| format!("{error:?}"))
}
