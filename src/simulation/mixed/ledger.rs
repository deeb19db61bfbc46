//! What the callers of all nodes have seen and hold, and the checks that compare it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep};

use super::script::Store;
use crate::lease::Leases;
use crate::sync::lock;
use crate::task::{State, Tasks};
use crate::{Network, Once, OnceConfig, OnceMap};

/// The namespace of the locks and tasks, and the store ID of the maps.
pub(super) const NAME: &str = "mixed";

/// The prefix of the lease that each node holds throughout. It keeps the session of the node's
/// locks alive, so that a leaked lock does not expire.
pub(super) const ANCHOR: &str = "anchor";

/// Each node may keep a subscription for each of its maps and namespaces.
const SUBSCRIPTIONS_PER_NODE: u64 = 8;

/// Covers the TTL of a lease and of a task, which each new leader restarts.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(35);

pub(super) type Slot = (Store, String);

/// Returns whether a holder may still rely on what it holds.
pub(super) type Validity = dyn Fn() -> bool + Send + Sync;

pub(in crate::simulation) struct Ledger {
    /// Whether the run has no fault, in which case nothing may be lost.
    pub(in crate::simulation) is_calm: bool,
    records: Mutex<Records>,
}

#[derive(Default)]
pub(super) struct Records {
    values: BTreeMap<Slot, u64>,
    holders: BTreeMap<String, Vec<Weak<Validity>>>,
    /// The slots whose value was computed in time to be committed.
    pub(super) computed: BTreeSet<Slot>,
    pub(super) started_tasks: BTreeSet<String>,
    /// How many log entries the calls so far may have cost.
    pub(super) entries_max: u64,
    pub(super) last_value: u64,
    pub(super) is_stopped: bool,
    /// Whether work has outlasted the grace period of a shutdown, or a lock the moment after it.
    pub(super) may_need_timeouts: bool,
    counts: BTreeMap<&'static str, u64>,
    /// The first example of each kind of violation.
    violations: BTreeMap<&'static str, String>,
}

/// The permanent and the expiring map share their store ID.
pub(super) fn config() -> OnceConfig {
    OnceConfig::new().type_name("u64").beside("u64")
}

pub(super) fn open_cell(network: &Network, key: &str) -> Once<u64> {
    Once::writer_with_config(network, key, config())
}

pub(super) const ENTRY_TTL: Duration = Duration::from_secs(30 * 24 * 3_600);

pub(super) fn open_map(network: &Network, store: Store) -> OnceMap<String, u64> {
    match store {
        Store::ExpiringMap => OnceMap::expiring_with_config(network, NAME, ENTRY_TTL, config()),
        Store::Cell | Store::Map => OnceMap::writer_with_config(network, NAME, config()),
    }
}

impl Ledger {
    pub(in crate::simulation) fn new(is_calm: bool) -> Arc<Self> {
        let records = Mutex::default();
        Arc::new(Self { is_calm, records })
    }

    pub(super) fn records(&self) -> MutexGuard<'_, Records> {
        lock(&self.records)
    }

    pub(super) fn count(&self, label: &'static str) {
        *self.records().counts.entry(label).or_default() += 1;
    }

    pub(super) fn report(&self, violation: &'static str, example: impl std::fmt::Debug) {
        let example = format!("{violation}: {example:?}");
        self.records()
            .violations
            .entry(violation)
            .or_insert(example);
    }

    pub(super) fn observe(&self, slot: Slot, value: u64) {
        let earlier = self.records().values.insert(slot.clone(), value);
        if earlier.is_some_and(|earlier| earlier != value) {
            self.report("a slot has two values", slot);
        }
    }

    /// Records a holder of `name` until `validity` is dropped.
    pub(super) fn hold(&self, name: String, validity: &Arc<Validity>) {
        // Another thread may release meanwhile, which only makes its check fail sooner.
        let others = {
            let mut records = self.records();
            let holders = records.holders.entry(name.clone()).or_default();
            holders.retain(|holder| holder.strong_count() > 0);
            let others = holders.clone();
            holders.push(Arc::downgrade(validity));
            others
        };
        let mut others = others.iter().filter_map(Weak::upgrade);
        if others.any(|is_valid| is_valid()) && validity() {
            self.report("two holders overlap", name);
        }
    }

    /// Makes the callers stop after their current call.
    pub(in crate::simulation) fn stop(&self) {
        self.records().is_stopped = true;
    }

    /// Returns the violations and the counts of events.
    pub(in crate::simulation) fn take_results(&self) -> (Vec<String>, BTreeMap<&'static str, u64>) {
        let records = std::mem::take(&mut *self.records());
        (records.violations.into_values().collect(), records.counts)
    }

    /// Checks, after all calls have ended, that no value is lost and that nothing is left behind
    /// for longer than `timeout`, or than its TTL where the manual says so.
    pub(in crate::simulation) async fn check_end(&self, nodes: &[Network], timeout: Duration) {
        let has_excuse = !self.is_calm || self.records().may_need_timeouts;
        let deadline = Instant::now() + timeout + EXPIRY_TIMEOUT * u32::from(has_excuse);
        while let Some(leftover) = self.find_leftover(nodes).await {
            if Instant::now() > deadline {
                self.report("something is left at the end", leftover);
                break;
            }
            sleep(Duration::from_millis(500)).await;
        }
        let computed = std::mem::take(&mut self.records().computed);
        let check = async |slot: Slot| {
            let value = match slot.0 {
                Store::Cell => open_cell(&nodes[0], &slot.1).read_linearizable().await,
                store => open_map(&nodes[0], store).get(&slot.1).await,
            };
            match value {
                Ok(Some(value)) => self.observe(slot, value),
                other => self.report("a computed value is lost", (slot, other)),
            }
        };
        stream::iter(computed).for_each_concurrent(16, check).await;
    }

    async fn find_leftover(&self, nodes: &[Network]) -> Option<String> {
        for namespace in [NAME, "raft-once.init"] {
            let holders = match Leases::new(&nodes[0], namespace).holders().await {
                Ok(holders) => holders,
                Err(error) => return Some(error.to_string()),
            };
            if let Some(holder) = holders.iter().find(|it| !it.lease.starts_with(ANCHOR)) {
                return Some(format!("{holder:?}"));
            }
        }
        let tasks = Tasks::new(&nodes[0], NAME).list().await.unwrap_or_default();
        if let Some(task) = tasks.iter().find(|task| task.state == State::Running) {
            return Some(format!("the task {}", task.name));
        }
        let queued: u64 = (nodes.iter().map(|it| it.status().metrics.admission_queued)).sum();
        let subscriptions = subscriptions(nodes);
        (queued > 0 || subscriptions > SUBSCRIPTIONS_PER_NODE * nodes.len() as u64)
            .then(|| format!("{queued} queued requests and {subscriptions} subscriptions"))
    }
}

pub(super) fn subscriptions(nodes: &[Network]) -> u64 {
    let metrics = nodes.iter().map(|node| node.status().metrics);
    metrics.map(|metrics| metrics.subscriptions).sum()
}
