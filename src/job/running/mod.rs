//! How a worker runs the jobs of a namespace.
//!
//! `worker.rs` is the event loop. `job/plan.rs` decides what is due, and `executor.rs` claims and
//! runs it with the protocol in `job/tick.rs`.

pub(super) mod changes;
pub(super) mod executor;
pub(super) mod heartbeat;
pub(super) mod worker;
