//! The content of a failure notification: a small JSON object that Slack and Mattermost display.

use serde_json::json;

use super::Slot;
use super::miss::Miss;
use super::outcome::one_line;
use super::tick::idempotency_key;
use crate::engine::state_machine::job::{FailureKind, JobRow, SHUTDOWN_REASON, stopped_by};

/// An execution that failed after its retries, was missed or was abandoned.
pub(super) struct Incident {
    pub(super) kind: FailureKind,
    pub(super) slot: Slot,
    pub(super) reason: String,
    pub(super) worker: String,
}

impl Incident {
    /// Returns whether an operator's stop or the worker's shutdown is the cause. Neither says that
    /// the job is broken, so its notification starts no quiet period.
    pub(super) fn is_stop(&self) -> bool {
        self.reason.starts_with(&stopped_by("").to_string())
            || self.reason.starts_with(SHUTDOWN_REASON)
    }
}

pub(super) struct FailureReport {
    /// The idempotency key, which is the same in all attempts.
    pub(super) key: String,
    pub(super) text: String,
    /// The request body, which contains the text.
    pub(super) json: String,
}

impl FailureReport {
    pub(super) fn new(namespace: &str, job: &JobRow, incident: &Incident) -> Self {
        let Incident {
            kind,
            slot,
            reason,
            worker,
        } = incident;
        let status = match kind {
            FailureKind::Failed => "failed",
            FailureKind::Missed => "missed",
            FailureKind::Abandoned => "abandoned",
        };

        // The queue stores only the number of missed ticks, so take their cause from the job's row.
        let miss = job.execution(*slot).and_then(Miss::of);
        let reason = miss.map_or_else(|| one_line(reason), Miss::summary);

        Self::with_status(status, namespace, job, *slot, &reason, worker)
    }

    /// Creates a report whose `status` is a word such as "failed" or "blocked".
    pub(super) fn with_status(
        status: &str,
        namespace: &str,
        job: &JobRow,
        slot: Slot,
        reason: &str,
        worker: &str,
    ) -> Self {
        let name = job.name_or_id();
        let when = match slot {
            Slot::Tick(tick) => format!("{tick} {}", job.spec.zone),
            Slot::Now(_) => slot.to_string(),
        };

        // Quote the reason as code and replace angle brackets, so that a target's response cannot
        // inject chat mentions.
        let quoted = reason.replace('`', "'").replace('<', "(").replace('>', ")");
        let text =
            format!("Job {name} {status}: `{quoted}` ({when}, namespace {namespace}, on {worker})");

        let message = json!({
            "text": text,
            "namespace": namespace,
            "job": name,
            "id": job.id.as_u64(),
            "tick": slot.to_string(),
            "status": status.to_uppercase(),
            "error": reason,
            "worker": worker,
        });

        Self {
            key: format!("{}-{status}", idempotency_key(job, slot)),
            text,
            json: message.to_string(),
        }
    }
}
