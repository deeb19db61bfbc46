//! The Kubernetes and systemd files of `examples/deploy`. Containers emulate the pods and hosts.

mod kubernetes;
mod manifest;
mod pods;
mod systemd;
mod systemd_host;
