//! The level of a network: what each of its voters must understand, for good.
//!
//! A build logs, stores and sends nothing above the level of its network. So voters of old and new
//! releases run together, and each voter can go back, until an operator raises the level.

use super::job::JobStep;
use super::rows::{self, LEVEL as TABLE, Rows, RowsMut};
use super::task::{Outcome, TaskStep};
use super::{Command, Op};
use crate::codec::{Decode, Encode, MalformedError};
use crate::id::GroupId;

/// The newest level that this build understands. Raise it by one in a release that logs, stores or
/// sends anything that older builds cannot read.
pub(crate) const LEVEL: u32 = 3;

/// The level of release 0.1.0, and of each network without a row that says another.
pub(crate) const FIRST: u32 = 1;

/// Raises the level. It is never lowered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Raise(pub(crate) u32);

impl Raise {
    /// A voter that applied a level above its own would misread all that follows.
    pub(super) fn check_known(self) -> Result<(), MalformedError> {
        let short = |level| u8::try_from(level).unwrap_or(u8::MAX);
        if self.0 <= LEVEL {
            Ok(())
        } else {
            Err(MalformedError::Version {
                found: short(self.0),
                known: short(LEVEL),
            })
        }
    }
}

/// The row of the level: it belongs to the network, and to no group of a program.
pub(crate) fn key() -> Vec<u8> {
    rows::key(TABLE, GroupId::NETWORK, &[])
}

/// Reads the value of that row.
pub(crate) fn of_row(value: &[u8]) -> Result<u32, MalformedError> {
    let Raise(level) = rows::unpack(value)?;
    Raise(level).check_known().map(|()| level)
}

pub(crate) fn get<R: Rows>(rows: &R) -> Result<u32, R::Error> {
    let row = rows.get(&key())?;
    Ok(row.map_or(Ok(FIRST), |value| of_row(&value))?)
}

pub(super) fn apply<R: RowsMut>(rows: &mut R, raise: Raise) -> Result<(), R::Error> {
    if raise.0 > get(rows)? {
        rows.put(key(), rows::pack(&raise));
    }
    Ok(())
}

/// The lowest level of a network that may log it. No `_` here: each new step must say it.
pub(crate) fn of(command: &Command) -> u32 {
    use super::{job, lease, task};
    match &command.op {
        Op::Set { .. } | Op::Touch { .. } => FIRST,
        // What older voters do with it is known: they stop.
        Op::Level(_) => FIRST,
        Op::Unused3(never) | Op::Unused4(never) => match *never {},
        Op::Task(command) => match &command.step {
            task::TaskStep::Create(_)
            | task::TaskStep::CreateWith(..)
            | task::TaskStep::Claim(_)
            | task::TaskStep::Finish(_)
            | task::TaskStep::Expire
            | task::TaskStep::Resolve(_)
            | task::TaskStep::Reset
            | task::TaskStep::Delete
            | task::TaskStep::Judge
            | task::TaskStep::SetMetadata(_) => FIRST,
            task::TaskStep::Release(_) => 2,
            task::TaskStep::Update(..) => 3,
        },
        Op::JobStep(command) => match &command.step {
            job::JobStep::Notify(_) => 3,
            step if step.on_failure().is_some_and(job::Action::has_url_file) => 3,
            job::JobStep::Create(_)
            | job::JobStep::Change(_)
            | job::JobStep::Delete
            | job::JobStep::Pause
            | job::JobStep::ResumeFrom { .. }
            | job::JobStep::RunNow
            | job::JobStep::Claim { .. }
            | job::JobStep::Finish { .. }
            | job::JobStep::Fail { .. }
            | job::JobStep::Expire { .. }
            | job::JobStep::Abandon { .. }
            | job::JobStep::Skip(_)
            | job::JobStep::KeepFailures => FIRST,
            job::JobStep::CreateWith(..)
            | job::JobStep::ChangeWith(..)
            | job::JobStep::SetOnFailure(_)
            | job::JobStep::TellFailure { .. }
            | job::JobStep::Succeed { .. } => 2,
            job::JobStep::Unused2(never) | job::JobStep::Unused8(never) => match *never {},
        },
        Op::Lease(command) => match &command.step {
            lease::LeaseStep::Acquire(_)
            | lease::LeaseStep::Release { .. }
            | lease::LeaseStep::End => FIRST,
        },
    }
}

/// What a network of this level logs in its place, if there is such a form.
pub(crate) fn known_form(mut command: Command, level: u32) -> Command {
    if level >= of(&command) {
        return command;
    }
    match &mut command.op {
        Op::Task(task) => {
            if let TaskStep::Release(outcome) = &task.step {
                task.step = TaskStep::Finish(outcome.clone());
            }
        }
        Op::JobStep(job) => {
            if let JobStep::Succeed { slot, code, .. } = job.step {
                let outcome = Outcome::Succeeded { code };
                job.step = JobStep::Finish { slot, outcome };
            }
        }
        _ => {}
    }
    command
}
