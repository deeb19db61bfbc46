//! Processes of an earlier release and of the current build in one cluster.
//!
//! The gate builds only the latest release, and leaves the tests whose names contain
//! `older_releases` to the long tier.

mod client;
mod empty_disks;
mod exclusive;
mod finalize;
mod jobs;
mod load;
mod locks;
mod nesting;
mod rolling;
mod shutdown;
mod status;
mod steps;
