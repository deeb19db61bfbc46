//! Exponential backoff with jitter, which spreads the retries of calls that failed together.

use std::time::Duration;

use crate::engine::peer::Links;

pub(crate) struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// For a call that is repeated after a request has timed out.
    pub(crate) const AFTER_TIMEOUT: Self =
        Self::new(Duration::from_millis(100), Duration::from_secs(2));

    pub(super) const fn new(first: Duration, max: Duration) -> Self {
        Self { next: first, max }
    }

    /// Returns a delay between half the current limit and all of it, and doubles the limit.
    pub(crate) fn next(&mut self, links: &Links) -> Duration {
        let delay = links.jittered(self.next.as_millis() as u64 / 2);
        self.next = (2 * self.next).min(self.max);
        delay
    }
}
