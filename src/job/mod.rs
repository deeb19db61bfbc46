//! Jobs: HTTP calls and commands on a schedule. Requires the `jobs` feature.
//!
//! A job is a JSON document. Its cron schedule has six fields, **seconds first**. Each scheduled
//! run is a *tick*. Before a tick runs, one worker claims it and a quorum of the voters commits the
//! claim.
//!
//! ```
//! use raft_once::Network;
//! use raft_once::job::Jobs;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! let jobs = Jobs::new(&network, "shop");
//! let report = jobs.create(r#"{
//!     "schedule": "0 0 12 * * MON-FRI",
//!     "api": "https://example.com/daily-report",
//!     "type": "AT_MOST_ONCE",
//!     "isRecurring": true
//! }"#).await?;
//! jobs.pause(report.id()).await?;
//! assert!(jobs.get(report.id()).await?.is_some_and(|job| job.is_paused()));
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```

pub(crate) mod action;
mod blocked;
mod client;
mod delivery;
pub(crate) mod document;
pub(crate) mod duration;
mod error;
mod execution;
pub(crate) mod explain;
mod export;
mod failure_report;
mod handle;
mod headers;
pub(crate) mod json;
mod miss;
pub(crate) mod new_job;
mod notification;
mod outcome;
mod plan;
mod running;
mod schedule;
mod status;
mod stop;
#[cfg(test)]
mod tests;
mod tick;
#[allow(missing_docs)]
pub(crate) mod view;
mod webhook;

pub use document::check;
pub use error::JobsError;
pub use execution::{Execution, State};
pub use explain::explain;
pub use handle::{Applied, Jobs};
pub use new_job::JobError;
pub use status::{NextRun, Status};
pub use stop::StopError;
#[cfg(test)]
pub(crate) use tick::ClaimResult;

pub use crate::engine::state_machine::job::{JobId, Slot, Tick, TickError};
