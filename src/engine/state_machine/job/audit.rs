//! The audit trail of jobs: which operator did what.

use super::on_failure::ALL_JOBS;
use super::record::JobRow;
use super::{JobCommand, JobStep};
use crate::engine::state_machine::groups::has_level;
use crate::engine::state_machine::rows::{self, RowsMut, TASK_HISTORY};
use crate::engine::state_machine::task::{HistoryRow, append_history, history};
use crate::id::{GroupId, Version};

/// From this feature level on, entries store the job's name, which thus outlives the job. Below it
/// they store the ID, and the leader looks up the name.
const NAMES_LEVEL: u32 = 3;

/// Records the command if an operator sent it. Without a job, the entry covers the whole namespace.
pub(super) fn record<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &JobCommand,
    job: Option<&JobRow>,
) -> Result<(), R::Error> {
    let Some(kind) = command.step.history_action() else {
        return Ok(());
    };

    let id = job.map_or(ALL_JOBS, |job| job.id).to_string();
    let subject = match job.map(|job| job.spec.name()) {
        None => "all jobs",
        Some(Some(name)) if has_level(rows, NAMES_LEVEL)? => name,
        Some(_) => &id,
    };

    // Entries from before the upgrade was finalized have only the ID, which cannot be resolved once
    // the job is deleted. Replace it with the name while that is still known.
    if command.step == JobStep::Delete && subject != id {
        let mut earlier = history(rows, group)?;
        earlier.retain(|entry| entry.task == id);
        for mut entry in earlier {
            entry.task = subject.into();
            let version_key = entry.version.as_u64().to_be_bytes();
            rows.put(
                rows::key(TASK_HISTORY, group, &version_key),
                rows::pack(&entry),
            );
        }
    }

    let entry = HistoryRow {
        version,
        at_ms: command.at_ms,
        by: command.by.clone(),
        task: subject.into(),
        generation: Version::ZERO,
        kind,
        id: command.id,
        origin_id: command.id,
    };
    append_history(rows, group, &entry)
}
