//! The public view of one execution of a job.

use std::time::{Duration, SystemTime};

use serde_json::Value;

use super::view::{ExecutionView, format_time, to_json};
use crate::engine::state_machine::job::{JobId, Slot};
use crate::id::Version;

/// The state of an execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// A worker is running it.
    Running,
    /// An attempt has failed and will be retried.
    Retrying,
    /// The last attempt succeeded.
    Succeeded,
    /// The last attempt failed, and no retries are left.
    Failed,
    /// It did not run, because no worker was available in time or the job was still running.
    Missed,
    /// Its worker stopped sending heartbeats, and no other worker may run it.
    Abandoned,
}

impl State {
    /// Returns the name of the state in API responses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "RUNNING",
            Self::Retrying => "RETRYING",
            Self::Succeeded => "SUCCESS",
            Self::Failed => "FAILED",
            Self::Missed => "MISSED",
            Self::Abandoned => "ABANDONED",
        }
    }
}

/// One execution of a job, as of its latest attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Execution {
    /// The job.
    pub job: JobId,
    /// The tick, or the request to run the job now.
    pub slot: Slot,
    /// The state of the execution.
    pub state: State,
    /// The number of retries.
    pub retries: u32,
    /// The worker that ran it or recorded it as missed.
    pub worker: String,
    /// When the last attempt began, by the leader's clock.
    pub at: SystemTime,
    /// How long it took, once it has ended.
    pub duration: Option<Duration>,
    /// Why it failed, on one line.
    pub error: Option<String>,
    /// The lines of `error` if the output had several, such as a traceback. Otherwise empty.
    pub error_lines: Vec<String>,
    /// The end of the response body or command output, if it succeeded.
    pub output: Option<String>,
    /// For a missed tick, the number of consecutive missed ticks including this one. Saturates at
    /// 1,000.
    pub missed: u32,
    /// The fencing token of this execution.
    pub version: Version,
}

impl Execution {
    /// Returns the execution as JSON, in the format of the HTTP API.
    pub fn to_json(&self) -> Value {
        to_json(&self.view())
    }

    #[doc(hidden)]
    pub fn view(&self) -> ExecutionView {
        ExecutionView {
            id: self.job.as_u64(),
            status: self.state.as_str(),
            retry_count: self.retries,
            execution_time: format_time(self.at),
            error: self.error.clone(),
            error_lines: self.error_lines.clone(),
            output: self.output.clone(),
            worker: self.worker.clone(),
            tick: self.slot.to_string(),
            duration_ms: self.duration.map(|duration| duration.as_millis() as u64),
            version: self.version.as_u64(),
        }
    }
}
