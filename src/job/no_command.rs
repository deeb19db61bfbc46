//! Commands of jobs on systems that are no Unix: there are none.

use super::outcome::OutputTail;
use crate::engine::state_machine::task::Outcome;

pub(super) async fn command(
    _: &[String],
    _: &str,
    _: &[(&str, &str)],
    _: Option<&str>,
    _: &mut OutputTail,
) -> Outcome {
    Outcome::failed("jobs run commands only on Unix systems: use an api")
}
