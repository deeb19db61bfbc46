//! The library as programs see it, on a simulated network in paused time.

mod cancellation;
mod cells;
mod claims;
mod closures;
mod ensure;
mod exclusive;
mod failover;
mod gateways;
mod growth;
mod init;
mod lease_lists;
mod leases;
mod lock_order;
mod maps;
mod moved_types;
mod own_writes;
mod partitions;
mod quiet;
mod redeployment;
mod remote_release;
mod task_lists;
mod tasks;
mod test_kit;
mod ticket_lists;
mod voter_lists;
mod when;
