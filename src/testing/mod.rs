//! Test support for services built on this crate. Requires the `testing` feature.
//!
//! Start with [`Cluster`]: real voters on a simulated network, which a test can kill, restart and
//! partition. [`SimNet`] offers finer faults, and [`History`] checks what clients saw against the
//! guarantees.

mod cell;
mod check;
mod cluster;
#[cfg(test)]
mod cross_check;
#[cfg(test)]
pub(crate) mod expiring;
mod history;
mod linearizability;
mod lines;
mod operation;
pub(crate) mod sim_cluster;
#[cfg(test)]
mod tests;
mod versions;
mod violation;

pub use self::check::Checked;
pub use self::cluster::Cluster;
pub use self::history::{History, OpId};
pub use self::lines::LineError;
pub use self::operation::{Call, Outcome};
pub use self::violation::Violation;
pub use crate::engine::transport::sim::{SimCounts, SimNet};
