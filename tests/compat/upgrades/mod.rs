//! Processes of the latest release and of the current build in one cluster.

mod client;
mod empty_disks;
mod exclusive;
mod finalization;
mod jobs;
mod load;
mod locks;
mod nesting;
mod outage;
mod rolling;
mod shutdown;
mod status;
mod steps;
