//! Failure detection: when a voter campaigns, how a leader shows that it is alive, and when it
//! steps down. These timers replace openraft's single election timeout.

pub(super) mod check_quorum;
pub(super) mod election;
pub(super) mod heartbeat;
pub(super) mod step_aside;
