//! Whole clusters in one thread: their real code on a simulated network, simulated disks and a
//! paused clock, with one seed for everything that is random. The same seed gives the same history.
//!
//!     plan.rs   what a seed stands for
//!     world.rs  the nodes, and how they start and crash      faults.rs  what goes wrong, and when
//!     disks.rs  disks that are lost or put back               polls.rs  deaths between two polls
//!     members.rs  operators who change the voters             slow.rs   lasting slowness
//!     client.rs, tasks.rs, leases.rs, jobs.rs  what programs do
//!     records.rs  what the workloads record                   lease_check.rs  lease liveness
//!     run.rs    one seed to its verdict
//!
//! Start reading at [`run::run`].

mod client;
mod disks;
mod faults;
mod handle;
#[cfg(feature = "jobs")]
mod jobs;
mod lease_check;
mod leases;
mod members;
mod plan;
mod polls;
mod records;
mod run;
mod slow;
mod subscriber;
mod tasks;
mod tests;
mod world;
