//! The library as programs see it, on a simulated network in paused time.
//!
//! Plain `cargo test` runs the quick scenarios of cells and maps, and the gate runs all.

mod cells;
mod claim_errors;
mod closures;
mod expiring;
mod failover;
mod gateways;
mod init;
mod key_types;
mod large_values;
mod losses;
mod map_misses;
mod maps;
mod moved_types;
mod node_state;
mod own_writes;
mod partitions;
mod redeployment;
mod refusals;
mod repeated_claims;
mod reservations;
mod spawn;
mod test_kit;
mod when;

cfg_select! {
    feature = "full" => {
        mod admission;
        mod cancellation;
        mod change_cost;
        mod claims;
        mod ensure;
        mod exclusive;
        mod first_write_cost;
        mod growth;
        mod idle_cost;
        mod initializer_cost;
        mod initializer_shutdown;
        mod joint_shutdown;
        mod lease_lists;
        mod lease_sessions;
        mod leases;
        mod lock_contention;
        mod lock_order;
        mod lock_queue_cost;
        mod one_voter;
        mod outage_cost;
        mod remote_release;
        mod reservation_load;
        mod shutdown_order;
        mod stopped_loops;
        mod task_lists;
        mod task_policies;
        mod tasks;
        mod ticket_lists;
        mod type_pairs;
        mod voter_lists;
        mod waiter_cost;
    }
    _ => {}
}
