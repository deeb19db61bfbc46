//! Failed notification deliveries and their retry backoff. Every failure is retried, even if the
//! destination may have acted on the attempt, because a duplicate is better than a lost alert.

use std::time::Duration;

/// The minimum time between two requests to one destination. Slack limits a webhook to one message
/// per second.
pub(super) const SEND_INTERVAL: Duration = Duration::from_secs(1);

const BACKOFF_MAX: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub(super) struct DeliveryError {
    pub(super) reason: String,
    /// The response's `Retry-After`, or zero.
    pub(super) retry_after: Duration,
}

impl DeliveryError {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            retry_after: Duration::ZERO,
        }
    }
}

/// Returns the exponential backoff after a failed attempt. Attempts count from 1.
pub(super) fn backoff(attempt: u32) -> Duration {
    let factor = 2_u32.saturating_pow(attempt.saturating_sub(1));
    SEND_INTERVAL.saturating_mul(factor).min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_five_minutes() {
        let seconds = [1, 2, 9, 10, u32::MAX].map(|attempt| backoff(attempt).as_secs());
        assert_eq!(seconds, [1, 2, 256, 300, 300]);
    }
}
