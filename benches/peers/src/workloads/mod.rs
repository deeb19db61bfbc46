//! The workloads. Each starts its own systems with empty data directories, and can fail without
//! affecting the others.

pub mod claims;
pub mod expiring;
pub mod failover;
pub mod footprint;
pub mod http;
pub mod idempotency;
pub mod native;
pub mod outage;
pub mod overload;
pub mod tails;
mod turns;

use std::time::Duration;

use crate::format;
use crate::systems::{ETCD, HIQLITE, ONCE, OURS, REDIS};

/// The names that `--only` takes, in the order in which they run, each with the systems it uses.
pub const ALL: [(&str, &[&str]); 11] = [
    ("loopback", &[OURS, ETCD, HIQLITE]),
    ("zone", &[OURS, ETCD, HIQLITE]),
    ("http", &[ONCE, ETCD]),
    ("footprint", &[OURS, ETCD, HIQLITE]),
    ("failover", &[OURS, ETCD, HIQLITE]),
    ("outage", &[OURS, ETCD]),
    ("overload", &[OURS, ETCD]),
    ("expiring", &[OURS, ETCD, REDIS]),
    ("idempotency", &[OURS, ONCE, ETCD, REDIS]),
    ("tails", &[ONCE, ETCD]),
    ("claims", &[OURS, ETCD, HIQLITE, REDIS]),
];

pub fn names() -> [&'static str; ALL.len()] {
    ALL.map(|(name, _)| name)
}

fn shown(duration: Option<Duration>) -> String {
    duration.map_or("-".into(), format::duration)
}
