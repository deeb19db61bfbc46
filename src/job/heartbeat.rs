//! A worker tells the leader that it is there, and learns the leader's time. So all workers agree
//! when a tick is due, whatever their own clocks say.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::leader::JobsLeader;
use super::plan::LATE_MS_MAX;
use crate::clock::Clock;
use crate::engine::protocol::{JobWorkers, JobsAnswer, JobsQuery};
use crate::engine::server::RENEW_MS;

/// The pause after the leader could not be asked.
const AGAIN: Duration = Duration::from_millis(200);

/// What time it was at the leader, and when that was told.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderTime {
    told: Instant,
    ms: u64,
    /// What the own clock said then.
    own_ms: u64,
}

impl LeaderTime {
    /// What time it was then, in milliseconds since 1970.
    pub(super) fn ms_at(&self, at: Instant) -> u64 {
        let since_ms = at.saturating_duration_since(self.told).as_millis() as u64;
        let before_ms = self.told.saturating_duration_since(at).as_millis() as u64;
        (self.ms + since_ms).saturating_sub(before_ms)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.ms_at(Instant::now())
    }

    /// `false` if the own clock has jumped since. The machine may have slept, and [`Instant`]
    /// stands still then.
    pub(super) fn is_known(&self, clock: &Clock) -> bool {
        let since_ms = self.told.elapsed().as_millis() as u64;
        clock.now_ms().abs_diff(self.own_ms + since_ms) <= LATE_MS_MAX
    }

    /// Asks until there is an answer.
    pub(super) async fn ask(leader: &JobsLeader) -> Self {
        let rules = leader.hold.network().job_rules();
        let programs = JobWorkers::told(rules.programs_allowed());
        loop {
            let attend = JobsQuery::Attend {
                worker: leader.who.clone(),
                programs: programs.clone(),
            };
            match leader.query(attend).await {
                Ok(JobsAnswer::Time(ms)) => {
                    let told = Instant::now();
                    let own_ms = leader.hold.network().clock().now_ms();
                    return Self { told, ms, own_ms };
                }
                _ => sleep(AGAIN).await,
            }
        }
    }

    /// Waits until the next report is due, then reports to the leader and returns the leader's
    /// time.
    pub(super) async fn next(leader: &JobsLeader) -> Self {
        sleep(Duration::from_millis(RENEW_MS)).await;
        Self::ask(leader).await
    }
}
