//! Execution outcomes by job. Users can create any number of jobs, so the label cardinality is
//! capped.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::facade::{CounterPair, Key};
use crate::id::GroupId;
use crate::sync::lock;

/// Differs from the name of the aggregate metric, or else sums would count every execution twice.
pub(super) const NAME: &str = "raft_once_executions_by_job_total";

/// The maximum number of jobs per node with their own series. All later jobs share one.
const JOBS_MAX: usize = 1_000;

/// The label value of that shared series.
const OVERFLOW_LABEL: &str = "others";

pub(crate) struct JobMetrics {
    node_labels: [(&'static str, String); 2],
    tracked_jobs: Mutex<BTreeSet<(GroupId, u64)>>,
}

impl JobMetrics {
    pub(super) fn register(network: &str, node: &str) -> Self {
        CounterPair::describe(
            NAME,
            "Executions that this node ran or found missed, by job and outcome.",
        );

        Self {
            node_labels: [("network", network.into()), ("node", node.into())],
            tracked_jobs: Mutex::default(),
        }
    }

    /// Counts executions with the current recorders.
    pub(crate) fn add(&self, group: GroupId, job: u64, outcome: &'static str, amount: u64) {
        let mut labels = self.node_labels.to_vec();
        let (group, job) = if self.has_own_series(group, job) {
            (group.to_string(), job.to_string())
        } else {
            (OVERFLOW_LABEL.into(), OVERFLOW_LABEL.into())
        };
        labels.extend([("group", group), ("id", job), ("outcome", outcome.into())]);

        let key = Key {
            name: NAME,
            description: None,
            labels,
        };
        CounterPair::register(&key).increment(amount);
    }

    /// Returns whether a job has its own series, and gives it one if the limit permits.
    fn has_own_series(&self, group: GroupId, job: u64) -> bool {
        let mut tracked_jobs = lock(&self.tracked_jobs);
        if tracked_jobs.len() < JOBS_MAX {
            tracked_jobs.insert((group, job));
        }
        tracked_jobs.contains(&(group, job))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn per_job_series_are_capped() {
        let metrics = JobMetrics::register("", "");
        let group = GroupId::of_jobs("shop");
        for job in 0..JOBS_MAX as u64 {
            assert!(metrics.has_own_series(group, job));
        }
        assert!(!metrics.has_own_series(group, JOBS_MAX as u64));
        assert!(metrics.has_own_series(group, 7));
    }

    #[test]
    fn metric_is_documented() {
        let manual = include_str!("../../docs/monitoring.md");
        assert!(manual.contains(&format!("| `{NAME}` |")));
    }
}
