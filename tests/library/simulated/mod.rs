//! The library as programs see it, on a simulated network in paused time.
//!
//! The modules that need `full` are slow, and left to the gate.

#[cfg(feature = "full")]
mod admission;
#[cfg(feature = "full")]
mod cancellation;
mod cells;
#[cfg(feature = "full")]
mod change_cost;
mod claim_errors;
#[cfg(feature = "full")]
mod claims;
mod closures;
mod ensure;
mod exclusive;
mod expiring;
mod failover;
mod gateways;
#[cfg(feature = "full")]
mod growth;
mod idle_cost;
mod init;
#[cfg(feature = "full")]
mod initializer_cost;
mod initializer_shutdown;
mod joint_shutdown;
mod large_values;
mod lease_lists;
mod lease_sessions;
mod leases;
#[cfg(feature = "full")]
mod lock_contention;
mod lock_order;
#[cfg(feature = "full")]
mod lock_queue_cost;
mod losses;
mod map_misses;
mod maps;
mod moved_types;
mod node_state;
mod one_voter;
mod outage_cost;
mod own_writes;
mod partitions;
mod redeployment;
mod refusals;
mod remote_release;
mod repeated_claims;
#[cfg(feature = "full")]
mod reservation_load;
mod reservations;
mod shutdown_order;
mod spawn;
mod stopped_loops;
mod task_lists;
mod task_policies;
mod tasks;
mod test_kit;
mod ticket_lists;
#[cfg(feature = "full")]
mod type_pairs;
mod voter_lists;
#[cfg(feature = "full")]
mod waiter_cost;
mod when;
