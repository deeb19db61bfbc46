//! Worker heartbeats. Each response carries the leader's time, so all workers agree on when a tick
//! is due regardless of their own clock skew.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::clock::Clock;
use crate::engine::peer::Denied;
use crate::engine::protocol::{JobWorkers, JobsQuery, JobsResponse};
use crate::engine::server::HEARTBEAT_INTERVAL_MS;
use crate::job::JobsError;
use crate::job::client::JobsClient;
use crate::job::plan::DEFAULT_START_WITHIN_MS;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A sample of the leader's wall clock, extrapolated with the local monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaderTime {
    received_at: Instant,
    leader_ms: u64,
    /// The local wall clock at `received_at`.
    local_ms: u64,
}

impl LeaderTime {
    /// Returns the leader's time at the instant `at`, in Unix milliseconds.
    pub(crate) fn ms_at(&self, at: Instant) -> u64 {
        // `at` may be before or after the sample, so at most one of these is nonzero.
        let since_ms = at.saturating_duration_since(self.received_at).as_millis() as u64;
        let before_ms = self.received_at.saturating_duration_since(at).as_millis() as u64;
        (self.leader_ms + since_ms).saturating_sub(before_ms)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.ms_at(Instant::now())
    }

    /// Returns `false` if the local wall clock has jumped since the sample. The machine may have
    /// been suspended, during which [`Instant`] does not advance.
    pub(crate) fn is_valid(&self, clock: &Clock) -> bool {
        let since_ms = self.received_at.elapsed().as_millis() as u64;
        let expected_ms = self.local_ms + since_ms;
        clock.now_ms().abs_diff(expected_ms) <= DEFAULT_START_WITHIN_MS
    }

    /// Sends a heartbeat, retrying until the leader responds with its time. Fails if this node's
    /// ticket may not run jobs.
    pub(crate) async fn fetch(client: &JobsClient) -> Result<Self, Denied> {
        let rules = client.network().job_rules();
        let programs = JobWorkers::advertised_programs(rules.programs_allowed());

        loop {
            let heartbeat = JobsQuery::WorkerHeartbeat {
                worker: client.identity.clone(),
                programs: programs.clone(),
            };
            match client.query(heartbeat).await {
                Ok(JobsResponse::Time(leader_ms)) => {
                    return Ok(Self {
                        received_at: Instant::now(),
                        leader_ms,
                        local_ms: client.network().clock().now_ms(),
                    });
                }
                Err(JobsError::Denied(denied)) => return Err(denied),
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Waits for one heartbeat interval, then sends a heartbeat and returns the leader's time.
    pub(crate) async fn next_heartbeat(client: &JobsClient) -> Result<Self, Denied> {
        sleep(Duration::from_millis(HEARTBEAT_INTERVAL_MS)).await;
        Self::fetch(client).await
    }
}
