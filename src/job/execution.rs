//! One execution of a job, as callers see it.

use std::time::{Duration, SystemTime};

use serde_json::Value;

use super::view::{ExecutionView, time, to_json};
use crate::engine::state_machine::job::{JobId, Slot};
use crate::id::Version;

/// The state of an execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// A worker runs it.
    Running,
    /// An attempt has failed, and another one follows.
    Retrying,
    /// It has succeeded.
    Succeeded,
    /// It has failed, and has no retries left.
    Failed,
    /// It did not run: no worker was there in time, or the job was still running.
    Missed,
    /// Its worker has stopped reporting, and nobody else may run it.
    Abandoned,
}

impl State {
    /// The name of the state in answers of the API.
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

/// One execution of a job, in its last attempt.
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
    /// The worker that ran it, or that found it missed.
    pub worker: String,
    /// When the last attempt began, by the leader's clock.
    pub at: SystemTime,
    /// How long it took, once it has ended.
    pub duration: Option<Duration>,
    /// Why it failed.
    pub error: Option<String>,
    /// The end of what it has said, if it has succeeded.
    pub output: Option<String>,
    /// If this tick was missed: how many ticks in a row, this one included. 1,000 means 1,000 or
    /// more.
    pub missed: u32,
    /// The fencing token of this execution.
    pub version: Version,
}

impl Execution {
    /// As JSON.
    pub fn to_json(&self) -> Value {
        to_json(&self.view())
    }

    #[doc(hidden)]
    pub fn view(&self) -> ExecutionView {
        ExecutionView {
            id: self.job.as_u64(),
            status: self.state.as_str(),
            retry_count: self.retries,
            execution_time: time(self.at),
            error: self.error.clone(),
            output: self.output.clone(),
            worker: self.worker.clone(),
            tick: self.slot.to_string(),
            duration_ms: self.duration.map(|took| took.as_millis() as u64),
            version: self.version.as_u64(),
        }
    }
}
