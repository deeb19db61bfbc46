//! A deterministic simulated network, for testing many nodes in one process.
//!
//! It uses tokio's clock, so paused time works. It opens no socket and draws all its randomness
//! from the seed. tokio makes random choices too, as in `select!`, so a seed produces the same
//! history only on a current-thread runtime that also has a seed (`Builder::rng_seed`).
//!
//! `net` has the public handle and the faults, and `node` implements `Transport` and `Connection`.
//! Messages are delivered by `sim_wire`.

mod net;
mod node;
#[cfg(test)]
mod tests;

#[cfg(test)]
pub(crate) use super::sim_wire::LargeLoss;
pub use super::sim_wire::SimCounts;
pub use net::SimNet;
#[cfg(test)]
pub(crate) use node::SimTransport;
