//! Replaces `command` on systems other than Unix, where every attempt to run a command fails.

use std::time::Duration;

use super::output_log::OutputLog;
use crate::job::outcome::ActionResult;

pub(crate) const TERMINATION_TIMEOUT: Duration = Duration::ZERO;

pub(crate) async fn terminate_leftovers(_: u64) {}

pub(crate) async fn command(
    _: &[String],
    _: &str,
    _: &[(&str, &str)],
    _: Option<&str>,
    _: u64,
    _: Option<OutputLog>,
    _: impl Future<Output = ActionResult>,
) -> ActionResult {
    ActionResult::failed("jobs can run commands only on Unix; use `api` instead of `command`")
}
