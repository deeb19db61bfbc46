//! A workload in which the library's features meet: each seed selects some kinds of call, nests and
//! cancels them, and adds bursts, graceful shutdowns and callers that stop polling.
//!
//! - `script`: what a seed selects, as plain data
//! - `caller`: makes those calls on one node
//! - `ledger`: what all callers have seen, and the checks that need it
//! - `episode`: one burst, with whatever happens during it
//! - `stops`: the shutdowns that can end it
//!
//! Nothing here depends on simulated time, so `mixed_run` plays it in the simulator and `threads`
//! on real threads and sockets.
//!
//! Every third run has the usual faults too. Without a fault, no computed value or lock may be
//! lost, and at the end of every run nothing may be held, subscribed or queued.
//!
//! This workload neither rolls back disks nor changes the voters, and it does not reach the limit
//! of reservations.

mod caller;
mod episode;
mod ledger;
mod script;
mod stops;
mod threads;

pub(super) use caller::Caller;
pub(super) use episode::play;
pub(super) use ledger::Ledger;
pub(super) use script::Mix;
