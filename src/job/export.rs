//! Reads back a job that `once jobs get` or the HTTP API has printed.
//!
//! Such an *export* adds the job's status to its document. The status is never applied, so an
//! export is refused where ignoring it would run a job again or lose a setting.

use serde_json::{Map, Value};

use super::new_job::{Result, invalid};

/// The fields of a `JobView` that a document does not have.
const STATUS_FIELDS: [&str; 12] = [
    "id",
    "createdBy",
    "createdAt",
    "state",
    "note",
    "isBlocked",
    "notificationError",
    "explained",
    "next",
    "failures",
    "last",
    "recent",
];

/// The job to which a document is applied.
#[derive(Clone, Copy)]
pub(super) struct CurrentJob {
    /// The value of its field `state`.
    pub(super) state: &'static str,
    pub(super) has_on_failure: bool,
}

impl CurrentJob {
    /// A job that is about to be created.
    pub(super) const NEW: Self = Self {
        state: "SCHEDULED",
        has_on_failure: false,
    };
}

/// What an export says about the job that it was taken from.
#[derive(Debug, Clone)]
pub(super) struct Export {
    /// The `state`, unless it is the one in which a new job starts.
    halted_state: Option<String>,
    /// Whether it has `onFailure`, which lists and the results of changes omit.
    has_on_failure: bool,
}

impl Export {
    /// Removes the status from `document` if it is an export. Other documents keep such fields, so
    /// that one which a user has written, such as `state`, is refused instead of being ignored.
    pub(super) fn take_from(document: &mut Map<String, Value>) -> Option<Self> {
        if !document.contains_key("createdBy") {
            return None;
        }

        let state = document.get("state").and_then(Value::as_str);
        let state = state.filter(|state| *state != CurrentJob::NEW.state);
        let export = Self {
            halted_state: state.map(String::from),
            has_on_failure: document.contains_key("onFailure"),
        };
        document.retain(|field, _| !STATUS_FIELDS.contains(&field.as_str()));
        Some(export)
    }

    /// Fails if the export must not be applied to `job`.
    pub(super) fn check(&self, job: CurrentJob) -> Result<()> {
        if let Some(state) = &self.halted_state
            && job.state != state
        {
            let message = format!(
                "a document cannot make a job {state:?}, so this job would run: remove this field \
                 to let it run, and use `once jobs pause` to pause it"
            );
            return invalid("state", message);
        }

        if job.has_on_failure && !self.has_on_failure {
            let message = "the job has a notification that this output omits: write it here, or \
                           write \"onFailure\": null to remove it";
            return invalid("onFailure", message);
        }
        Ok(())
    }
}
