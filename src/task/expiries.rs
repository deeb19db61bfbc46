//! Finds the watched tasks whose TTL has passed.
//!
//! Expiry leaves no trace in the log until a command touches the task, so a watch compares the
//! deadlines with the leader's time. It does not have the leader remove the tasks, because each
//! removal makes the concurrent creations in its namespace retry.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::{TaskService, Tasks};
use crate::engine::protocol::{TasksQuery, TasksResponse};
use crate::id::Version;

/// The shortest time between two requests for the leader's time, however many tasks expire.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The longest time between two such requests while any task has a deadline, because the leader's
/// clock may be stepped, or this machine suspended.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Expiries {
    /// The tasks that have ended and have a TTL, by their deadline in Unix milliseconds.
    pub(super) deadlines: BTreeSet<(u64, String)>,
    /// When the last check ended, and the leader's time if it succeeded.
    last_check: Option<(Instant, Option<u64>)>,
    /// A time of the leader that has yet to be applied, and the namespace's version at that time.
    pending: Option<(u64, Version)>,
}

impl Expiries {
    /// Returns how long it is until the next check is due, or `None` if none is needed.
    pub(super) fn until_check(&self) -> Option<Duration> {
        let (deadline_ms, _) = self.deadlines.first()?;
        if self.pending.is_some() {
            return None;
        }
        let Some((checked_at, now_ms)) = self.last_check else {
            return Some(Duration::ZERO);
        };

        let remaining_ms = now_ms.map_or(0, |now_ms| deadline_ms.saturating_sub(now_ms));
        let interval =
            Duration::from_millis(remaining_ms).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
        Some(interval.saturating_sub(checked_at.elapsed()))
    }

    /// Requests the leader's time if a check is due. A failure only postpones the check, because
    /// the watch's own reads report every error that lasts.
    pub(super) async fn check_if_due(&mut self, tasks: &Tasks) {
        if self.until_check() != Some(Duration::ZERO) {
            return;
        }

        // Without a quorum, the request would delay the changes that a single voter can serve.
        let subscription = tasks.subscription();
        if subscription.network().state_cell().get().has_quorum()
            && let Ok(TasksResponse::Time { now_ms, version }) = tasks.query(TasksQuery::Time).await
        {
            subscription.observe_version(version, None);
            self.pending = Some((now_ms, version));
        }
        self.last_check = Some((Instant::now(), self.pending.map(|(now_ms, _)| now_ms)));
    }

    /// Returns the tasks that had expired at the last check, once. It returns none until the
    /// watch's `cursor` has reached that check, because a task may have been reset before its
    /// deadline.
    pub(super) fn take_expired(&mut self, cursor: Version) -> Vec<String> {
        let Some((now_ms, _)) = self.pending.take_if(|(_, version)| *version <= cursor) else {
            return Vec::new();
        };

        let deadlines = self.deadlines.iter();
        let expired = deadlines.take_while(|(deadline_ms, _)| *deadline_ms <= now_ms);
        expired.map(|(_, name)| name.clone()).collect()
    }
}
