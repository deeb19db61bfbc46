//! The timings and limits of consensus.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

/// The log entries that a voter keeps before its last snapshot, so that a follower that was away
/// for a moment gets entries, not rows. A snapshot is due after as many new ones.
pub(crate) const LOG_ENTRIES_KEPT: u64 = 50_000;

/// A snapshot is due after this many bytes of log, too.
pub(crate) const LOG_BYTES_KEPT: u64 = 64 * 1024 * 1024;

/// A snapshot is also due after this time without writes, so that a restart has nothing to apply.
pub(crate) const SNAPSHOT_AFTER_IDLE: Duration = Duration::from_secs(10);

/// Entries in one message to a follower, at most.
const ENTRIES_A_MESSAGE: u64 = 4_096;

/// The bytes of entries in one message, unless a single one is larger.
pub(super) const MESSAGE_BYTES_MAX: usize = 1024 * 1024;

/// A commit of the state takes no further command once it has so many bytes of them.
pub(super) const APPLY_BYTES: usize = 4 * 1024 * 1024;

/// A batch is applied on Raft's thread for so long. If it takes longer, redb reads the disk for it,
/// and the rest goes to another thread: heartbeats must not wait.
pub(super) const APPLY_HERE_MAX: Duration = Duration::from_millis(5);

/// Commands of openraft that wait for the state. With more, openraft would stop its heartbeats,
/// too.
const APPLIES_WAITING_MAX: u64 = 65_536;

/// Ticks of openraft, one each 20 ms, that wait while a vote waits for the disk. openraft never
/// goes on if there are more. So a disk may hang for five hours.
const TICKS_WAITING_MAX: u64 = 1 << 20;

/// Messages to one follower that wait for their answers at once. More only take memory: what comes
/// meanwhile travels together in the next one.
pub(super) const APPENDS_IN_FLIGHT_MAX: usize = 3;

/// How long the news that entries are committed waits for the next entries, to travel with them.
/// Without more writes, the other voters apply an entry so much later. Nobody waits for that: a
/// linearizable read brings the news with it.
pub(super) const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(2);

/// How long another voter may take to respond. This only bounds the wait: a dead peer is detected
/// sooner, by the election timer and by the link's idle timeout.
pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a follower that is far behind may take for one page of rows, in milliseconds.
pub(super) const PAGE_TIMEOUT_MS: u64 = 60_000;

/// The round trip that the timers are scaled to unless the user gives a hint.
const ROUND_TRIP_MS: u64 = 25;

/// The longest lease that a follower learns from pauses. It bounds the time to detect a failure.
const LEASE_MAX: Duration = Duration::from_secs(2);

/// How long an election may take at first, from one saved vote to the next step.
const ELECTION_DURATION: Duration = Duration::from_secs(1);

/// The initial values of the timers, which [`election`](super::election) adapts.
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
    /// Voters of earlier releases derive fixed timeouts from the same setting, so these ratios are
    /// part of the protocol: they expect a heartbeat every 4 round trips, and those of 0.1.0 refuse
    /// candidates for 12.
    pub(crate) fn for_round_trip_ms(round_trip_ms: u64) -> Self {
        let round_trip_ms = round_trip_ms.max(15);
        Self {
            heartbeat_ms: round_trip_ms.saturating_mul(4),
            lease_ms: round_trip_ms.saturating_mul(10),
        }
    }

    pub(super) fn heartbeat_interval(self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// Returns how long a follower refuses candidates after a heartbeat, unless pauses have taught
    /// it otherwise. It campaigns itself after one and a half to two leases.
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

    pub(super) fn openraft(self) -> Config {
        // openraft's election timeout also limits votes, reads and the age of the leader's quorum.
        let timeout_ms = self.rpc_timeout().as_millis() as u64;
        Config {
            cluster_name: "raft-once".into(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: timeout_ms - 1,
            election_timeout_max: timeout_ms,
            enable_pre_vote: Some(true),
            // A leader that restarts may have lost entries that it had not synced: it must not go
            // on as if it had them.
            enable_leader_restore: Some(false),
            allow_log_reversion: Some(false),
            max_payload_entries: ENTRIES_A_MESSAGE,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(LOG_ENTRIES_KEPT),
            max_in_snapshot_log_to_keep: LOG_ENTRIES_KEPT,
            state_machine_channel_size: Some(APPLIES_WAITING_MAX),
            notification_channel_size: Some(TICKS_WAITING_MAX),
            purge_batch_size: 256,
            replication_lag_threshold: 2 * LOG_ENTRIES_KEPT,
            install_snapshot_timeout: PAGE_TIMEOUT_MS,
            backoff: "20ms 40ms ..500ms".into(),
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
            assert!(timing.openraft().validate().is_ok(), "{timing:?}");
        }
    }
}
