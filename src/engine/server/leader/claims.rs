//! Decides whether a claim of a task or of a job's execution may enter the log.

use std::time::Duration;

use super::LeaderError;

/// What the leader's applied state implies for a claim, once overdue attempts have been ended.
pub(super) struct ClaimCheck {
    /// How long the claim must still wait, if it is too early.
    pub(super) wait: Option<Duration>,
    /// Whether the claimant is known to have read a later state than this one.
    pub(super) is_behind: bool,
}

/// Returns after how many milliseconds the claim should be retried, or `None` if it may be logged.
///
/// The usual claim passes `check` and costs no read barrier. A refusal does need one, because a new
/// leader may not have applied everything that its predecessor acknowledged. That may include this
/// very claim, whose sender would then wait out a backoff for an attempt that it already holds.
pub(super) async fn decide<C, B, T>(
    check: impl Fn() -> C,
    read_barrier: impl FnOnce() -> B,
) -> Result<Option<u64>, LeaderError>
where
    C: Future<Output = Result<ClaimCheck, LeaderError>>,
    B: Future<Output = Result<T, LeaderError>>,
{
    let first = check().await?;
    if first.wait.is_none() && !first.is_behind {
        return Ok(None);
    }

    read_barrier().await?;
    let wait = check().await?.wait;
    Ok(wait.map(|wait| wait.as_millis().try_into().unwrap_or(u64::MAX)))
}
