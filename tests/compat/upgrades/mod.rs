//! Processes of the latest release and of the current build in one cluster.

mod changelog_steps;
mod client;
mod exclusive;
mod first_start;
mod jobs;
mod load;
mod locks;
mod nesting;
mod outage;
mod rolling;
mod shutdown;
mod status;
mod steps;
mod types;
