//! Raft timeouts, batch sizes and log retention.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

/// How many log entries are retained behind the last snapshot, so that a briefly absent follower
/// catches up from the log. About as many new entries trigger a snapshot.
pub(crate) const LOG_ENTRIES_KEPT: u64 = 50_000;

/// The most entries after the last snapshot, which applies while a large state is in the cooldown
/// between two flushes. It bounds the replay at the next start.
const LOG_ENTRIES_MAX: u64 = 5 * LOG_ENTRIES_KEPT;

/// The most entries that are retained before the last snapshot while a follower catches up. Each
/// takes 32 bytes of memory.
const CATCH_UP_ENTRIES_MAX: u64 = 2_000_000;

/// The log size that triggers a snapshot and compaction, regardless of the number of entries.
pub(crate) const LOG_BYTES_KEPT: u64 = 64 * 1024 * 1024;

/// The idle time that triggers a snapshot, so that a restart has nothing to replay.
pub(crate) const IDLE_SNAPSHOT_DELAY: Duration = Duration::from_secs(10);

/// The maximum number of entries in one AppendEntries request.
const MESSAGE_ENTRIES_MAX: u64 = 4_096;

/// The maximum size of the entries in one AppendEntries request. A single entry may exceed it. A
/// follower acknowledges only whole requests, so on a slow link this is the unit of progress.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// The lowest bandwidth that the timeouts of commands allow for, in bytes per second: 128 kbit/s for
/// all copies of a command together. About that much remains of a shared link of 300 kbit/s.
pub(crate) const BANDWIDTH_MIN: u32 = 16_000;

/// An apply batch is committed once its commands reach this size.
pub(super) const APPLY_BATCH_BYTES: usize = 4 * 1024 * 1024;

/// How long a batch may be applied on the Raft thread. A slower batch is waiting for disk reads, so
/// its remainder moves to a blocking thread, where it cannot delay heartbeats.
pub(super) const INLINE_APPLY_TIMEOUT: Duration = Duration::from_millis(5);

/// Capacity of openraft's channel to the state machine. When it is full, openraft also stops
/// sending heartbeats.
const QUEUED_APPLIES_MAX: u64 = 65_536;

/// The pipeline depth per follower, counting only requests that are less than half full. More of
/// those would only cost CPU, because entries that arrive meanwhile are batched into the next one.
pub(super) const APPENDS_IN_FLIGHT_MAX: usize = 3;

/// The size of all requests in flight to one follower, which the last of them may exceed.
pub(super) const APPEND_BYTES_IN_FLIGHT_MAX: usize = 3 * 1024 * 1024;

/// The longest that a proposal waits for an earlier, small batch to commit. On slower links and
/// disks, batches follow each other at this interval and are pipelined.
pub(super) const BATCH_DELAY_MAX: Duration = Duration::from_millis(2);

/// How long a commit notification is delayed so that it can piggyback on the next entries. Without
/// further writes, followers apply an entry this much later. Linearizable reads are not delayed,
/// because they carry the commit index themselves.
///
/// Without the delay, a lone client commits 18% fewer claims (`peers --baseline`).
pub(super) const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(2);

/// How long another voter may take to respond. This only bounds the wait: a dead peer is detected
/// sooner, by the election timer and by the link's idle timeout.
pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a follower may take to store one snapshot page, in milliseconds.
pub(super) const PAGE_TIMEOUT_MS: u64 = 60_000;

/// The round trip that the timers are scaled to unless the user gives a hint.
const ROUND_TRIP_MS: u64 = 25;

/// A hint below this is raised to it.
const ROUND_TRIP_MS_MIN: u64 = 15;

/// The heartbeat interval and the lease, as multiples of the round trip.
const HEARTBEAT_ROUND_TRIPS: u64 = 4;
const LEASE_ROUND_TRIPS: u64 = 10;

/// The limit to which a follower extends its leader's lease after the leader has paused. It bounds
/// the time to detect a failure.
const LEASE_MAX: Duration = Duration::from_secs(2);

/// How long a voter waits for a running election before it campaigns again, counted from its last
/// saved vote. It doubles as further terms fail.
pub(crate) const ELECTION_DURATION: Duration = Duration::from_secs(1);

/// The initial values of the timers, which [`election`](super::leadership::election) adapts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timing {
    heartbeat_ms: u64,
    lease_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self::for_round_trip_ms(ROUND_TRIP_MS)
    }
}

impl Timing {
    /// Scales the timers to a round trip.
    ///
    /// Every voter derives its timeouts from the same setting, so these ratios are part of the
    /// protocol.
    pub(crate) fn for_round_trip_ms(round_trip_ms: u64) -> Self {
        let round_trip_ms = round_trip_ms.max(ROUND_TRIP_MS_MIN);
        Self {
            heartbeat_ms: round_trip_ms.saturating_mul(HEARTBEAT_ROUND_TRIPS),
            lease_ms: round_trip_ms.saturating_mul(LEASE_ROUND_TRIPS),
        }
    }

    pub(super) fn heartbeat_interval(self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// Returns how long a follower refuses candidates after a heartbeat, unless it has extended the
    /// lease because the leader paused. It campaigns itself after one and a half to two leases.
    pub(crate) fn lease(self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    pub(super) fn lease_max(self) -> Duration {
        self.lease().max(LEASE_MAX)
    }

    pub(super) fn election_duration(self) -> Duration {
        self.lease().max(ELECTION_DURATION)
    }

    pub(super) fn rpc_timeout(self) -> Duration {
        self.lease().max(RPC_TIMEOUT)
    }

    pub(super) fn to_openraft_config(self) -> Config {
        // openraft's election timeout also limits votes, reads and the age of the leader's quorum,
        // so it is as long as an RPC may take. `election.rs` detects a failed leader sooner.
        let timeout_ms = self.rpc_timeout().as_millis() as u64;

        Config {
            cluster_name: "raft-once".into(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: timeout_ms - 1,
            election_timeout_max: timeout_ms,
            enable_pre_vote: Some(true),
            // A restarted leader would campaign without a pre-vote, and depose its successor.
            enable_leader_restore: Some(false),
            allow_log_reversion: Some(false),
            max_payload_entries: MESSAGE_ENTRIES_MAX,
            // These two are only upper bounds: `snapshots.rs` usually triggers a snapshot and
            // purges the log earlier.
            snapshot_policy: SnapshotPolicy::LogsSinceLast(LOG_ENTRIES_MAX),
            max_in_snapshot_log_to_keep: CATCH_UP_ENTRIES_MAX,
            state_machine_channel_size: Some(QUEUED_APPLIES_MAX),
            purge_batch_size: 256,
            replication_lag_threshold: 2 * LOG_ENTRIES_KEPT,
            install_snapshot_timeout: PAGE_TIMEOUT_MS,
            // A follower that returns can wait for the longest delay twice, because openraft also
            // sleeps before its second request if the first has no response yet.
            backoff: Some("20ms 40ms ..100ms".into()),
            ..Config::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openraft_accepts_the_timings() {
        for timing in [
            Timing::default(),
            Timing::for_round_trip_ms(0),
            Timing::for_round_trip_ms(150),
            Timing::for_round_trip_ms(2_500),
        ] {
            assert!(timing.to_openraft_config().validate().is_ok(), "{timing:?}");
        }
    }

    /// Voters of other releases expect this rate.
    #[test]
    fn openraft_sends_a_heartbeat_every_four_round_trips() {
        let config = Timing::for_round_trip_ms(150).to_openraft_config();
        assert_eq!(config.heartbeat_interval, 600);
    }
}
