//! Failure notifications and the alerts for blocked jobs.
//!
//! The state machine queues a notification together with its failure. `dispatcher.rs` drains that
//! queue, and `notifier.rs` sends each one.

pub(super) mod dispatcher;
pub(super) mod notifier;
pub(super) mod watchdog;
