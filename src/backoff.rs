//! Capped exponential backoff. It only computes the delays: each caller waits in its own way, and
//! adds jitter if many callers can fail together.

use std::time::Duration;

/// Delays that double up to a maximum. To start over, assign the initial value again.
#[derive(Debug, Clone)]
pub struct Backoff {
    delay: Duration,
    max: Duration,
}

impl Backoff {
    /// For a call that is retried after a request has timed out.
    pub(crate) const AFTER_TIMEOUT: Self =
        Self::new(Duration::from_millis(100), Duration::from_secs(2));

    /// Creates a backoff that starts at `first`, which must not exceed `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { delay: first, max }
    }

    /// Returns the current delay, and doubles it for the next call.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay;
        self.raise_to(delay.saturating_mul(2));
        delay
    }

    /// Lengthens the current delay to `delay`, within the maximum.
    pub(crate) fn raise_to(&mut self, delay: Duration) {
        self.delay = self.delay.max(delay).min(self.max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_from_the_raised_value_up_to_the_maximum() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
        let seconds = [0, 0, 1, 5, 0, 60].map(|at_least| {
            backoff.raise_to(Duration::from_secs(at_least));
            backoff.next_delay().as_secs()
        });
        assert_eq!(seconds, [1, 2, 4, 8, 15, 15]);

        let mut raised = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
        raised.raise_to(Duration::from_secs(3));
        assert_eq!([(); 2].map(|()| raised.next_delay().as_secs()), [3, 6]);
    }
}
