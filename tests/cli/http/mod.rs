//! The HTTP API for cells, maps, reservations and leases, and its server under load.

mod cells_and_leases;
mod certificate;
pub(crate) mod clients;
mod connections;
mod examples;
mod expiring_maps;
mod idempotency;
mod large_values;
mod lease_release;
mod openapi_tools;
mod parity;
mod plain;
mod reservations;
mod same_value;
mod semantics;
mod shedding;
