//! Commands of jobs on systems that are no Unix: there are none.

use std::time::Duration;

use super::outcome::AttemptResult;

pub(super) const TERMINATION_TIMEOUT: Duration = Duration::ZERO;

pub(super) async fn command(
    _: &[String],
    _: &str,
    _: &[(&str, &str)],
    _: Option<&str>,
    _: impl Future<Output = AttemptResult>,
) -> AttemptResult {
    AttemptResult::failed("jobs run commands only on Unix systems: use an api")
}
