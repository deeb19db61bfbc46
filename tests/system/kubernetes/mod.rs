//! Tasks behind a real Kubernetes control plane, with real clients.
//!
//! Starting a control plane takes longer than most checks, so each test has one and makes many.

mod comparison;
mod control_plane;
mod front_proxy;
mod lifecycle;
mod manifests;
