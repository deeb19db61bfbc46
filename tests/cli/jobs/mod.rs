//! Scheduled jobs: their files, workers, notifications, API and dashboard.

pub(crate) mod api;
mod cluster;
mod dashboard;
mod documents;
mod exports;
mod failures;
mod files;
mod killed_voters;
mod notifications;
mod output_log;
mod proxies;
mod recurrence;
mod redirects;
mod renames;
mod responses;
mod retries;
mod screenshot;
mod termination;
mod yaml;
