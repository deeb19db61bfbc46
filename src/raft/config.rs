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

/// How long a follower may take to answer one message before the leader dials anew.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_000);

/// How long a follower that is far behind may take for one page of rows, in milliseconds.
pub(super) const PAGE_TIMEOUT_MS: u64 = 60_000;

/// How long messages between voters take at most, there and back, if the user sets nothing.
const ROUND_TRIP_MS: u64 = 25;

/// How quickly the voters notice that their leader is gone.
///
/// The next leader is elected after `election_timeout_max_ms` and a random timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timing {
    /// How often a leader that has nothing to write tells that it is there.
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_timeout_min_ms: u64,
    pub(crate) election_timeout_max_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self::for_round_trip_ms(ROUND_TRIP_MS)
    }
}

impl Timing {
    /// The timings for voters whose messages take up to `round_trip_ms` there and back.
    ///
    /// A follower misses 3 or 4 heartbeats before it asks for votes. More heartbeats would only
    /// cost more: a network at rest does little else. Followers of 0.1.0 refuse candidates for
    /// 6 × `two_trips_ms`: the two timeouts together must stay longer than that.
    pub(crate) fn for_round_trip_ms(round_trip_ms: u64) -> Self {
        let two_trips_ms = (2 * round_trip_ms).max(30);
        Self {
            heartbeat_ms: 2 * two_trips_ms,
            election_timeout_min_ms: 5 * two_trips_ms / 2,
            election_timeout_max_ms: 5 * two_trips_ms,
        }
    }

    /// How long followers that have heard from their leader refuse other candidates.
    pub(crate) fn lease(self) -> Duration {
        Duration::from_millis(self.election_timeout_max_ms)
    }

    pub(super) fn openraft(self) -> Config {
        Config {
            cluster_name: "raft-once".into(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_timeout_min_ms,
            election_timeout_max: self.election_timeout_max_ms,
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
        ] {
            assert!(timing.openraft().validate().is_ok(), "{timing:?}");
        }
    }

    #[test]
    fn follower_misses_three_or_four_heartbeats_before_it_asks_for_votes() {
        for round_trip_ms in [0, 25, 150, 1_000] {
            let config = Timing::for_round_trip_ms(round_trip_ms).openraft();
            // The lease, then the shortest timeout.
            let waits_ms = config.election_timeout_max + config.election_timeout_min;
            let missed = waits_ms / config.heartbeat_interval;
            assert!((3..=4).contains(&missed), "{missed} at {round_trip_ms} ms");
            let refused_by_0_1_0_ms = 12 * round_trip_ms;
            assert!(waits_ms > refused_by_0_1_0_ms, "at {round_trip_ms} ms");
        }
    }
}
