//! Classifies failed notification deliveries and computes their retry backoff.

use std::time::Duration;

use reqwest::StatusCode;

/// The minimum time between two requests to one destination. Slack limits a webhook to one message
/// per second.
pub(super) const SEND_INTERVAL: Duration = Duration::from_secs(1);

const BACKOFF_MAX: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum DeliveryError {
    /// The destination was not reached, or refused the notification.
    #[error("{reason}")]
    Refused {
        reason: String,
        /// The response's `Retry-After`, or zero.
        retry_after: Duration,
    },
    /// The destination may have acted on the notification, so a retry could duplicate it.
    #[error("{0}")]
    Unconfirmed(String),
}

impl DeliveryError {
    pub(super) fn refused(reason: impl Into<String>) -> Self {
        Self::Refused {
            reason: reason.into(),
            retry_after: Duration::ZERO,
        }
    }

    /// Classifies a response that is not a success. A proxy responds with 502 while its server is
    /// down, whereas 500 and 504 come after the server has received the request.
    pub(super) fn from_response(status: StatusCode, reason: String, retry_after: Duration) -> Self {
        let is_down = [StatusCode::BAD_GATEWAY, StatusCode::SERVICE_UNAVAILABLE].contains(&status);
        if status.is_server_error() && !is_down {
            Self::Unconfirmed(reason)
        } else {
            Self::Refused {
                reason,
                retry_after,
            }
        }
    }

    pub(super) fn is_safe_to_retry(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }

    pub(super) fn retry_after(&self) -> Duration {
        match self {
            Self::Refused { retry_after, .. } => *retry_after,
            Self::Unconfirmed(_) => Duration::ZERO,
        }
    }
}

/// Returns the exponential backoff after a refused attempt. Attempts count from 1.
pub(super) fn backoff(attempt: u32) -> Duration {
    let factor = 2_u32.saturating_pow(attempt.saturating_sub(1));
    SEND_INTERVAL.saturating_mul(factor).min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_refusals_are_retried() {
        let is_retried = |status| {
            let status = StatusCode::from_u16(status).unwrap();
            DeliveryError::from_response(status, String::new(), Duration::ZERO).is_safe_to_retry()
        };
        assert!([302, 404, 408, 429, 502, 503].into_iter().all(is_retried));
        assert!(![500, 504].into_iter().any(is_retried));
    }

    #[test]
    fn backoff_doubles_up_to_five_minutes() {
        let seconds = [1, 2, 9, 10, u32::MAX].map(|attempt| backoff(attempt).as_secs());
        assert_eq!(seconds, [1, 2, 256, 300, 300]);
    }
}
