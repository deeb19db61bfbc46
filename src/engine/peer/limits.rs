//! Flow-control and memory limits, which bound the resources that peers can consume on this node.

use std::sync::Arc;

use crate::engine::transport::{Allowance, Budget, BytePool};

/// The concurrent streams and receive window granted to a voter.
const VOTER_ALLOWANCE: Allowance = Allowance {
    streams_max: 256,
    receive_window_bytes: 8 * 1024 * 1024,
};

/// How many of a voter's streams may carry client requests. The rest are reserved for Raft.
pub(super) const VOTER_CLIENT_REQUESTS_MAX: usize = 128;

/// Memory for a voter's partially received requests.
const VOTER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The concurrent streams granted to an observer.
pub(super) const OBSERVER_STREAMS_MAX: u32 = 64;

/// How many of an observer's streams may carry client requests. The rest are reserved for
/// heartbeats, pings and the long-lived streams.
const OBSERVER_CLIENT_REQUESTS_MAX: usize = 48;

const OBSERVER_ALLOWANCE: Allowance = Allowance {
    streams_max: OBSERVER_STREAMS_MAX,
    receive_window_bytes: 1024 * 1024,
};

/// How many further streams of a link may carry the heartbeats of leases, tasks and jobs.
pub(crate) const HEARTBEAT_STREAMS: usize = 8;

/// Extra links for admin tickets beyond `observer_links_max`.
pub(super) const OPERATOR_LINKS_MAX: usize = 16;

/// The memory that each observer is guaranteed for requests in progress and unsent responses.
pub(super) const OBSERVER_SHARE_BYTES: usize = 256 * 1024;

/// How much one observer may borrow from the shared pool beyond its share.
pub(super) const OBSERVER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The size of the pool that all observers share.
pub(super) const OBSERVER_POOL_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The largest response accepted from an observer, which has no reason to send a large one.
pub(super) const OBSERVER_REPLY_BYTES_MAX: usize = 4 * 1024;

/// Returns how many client requests a node may have open on one link.
pub(crate) fn client_requests_max(is_voter: bool) -> usize {
    if is_voter {
        VOTER_CLIENT_REQUESTS_MAX
    } else {
        OBSERVER_CLIENT_REQUESTS_MAX
    }
}

pub(super) fn allowance(is_voter: bool) -> Allowance {
    if is_voter {
        VOTER_ALLOWANCE
    } else {
        OBSERVER_ALLOWANCE
    }
}

/// Creates the memory budget for a new link.
pub(super) fn budget(is_voter: bool, observer_pool: &Arc<BytePool>) -> Arc<Budget> {
    if is_voter {
        Budget::fixed(VOTER_BYTES_MAX)
    } else {
        let pool = observer_pool.clone();
        Budget::with_burst(OBSERVER_SHARE_BYTES, OBSERVER_BYTES_MAX, pool)
    }
}
