//! Executes read queries against the state. Any voter that has applied enough of the log can serve
//! them.

use crate::engine::protocol::{
    JobsResponse, KeyState, LeasesResponse, ObservedTask, Response, StateQuery, TasksResponse,
};
use crate::engine::state_machine::task::ClaimId;
use crate::engine::state_machine::{
    Rows, WatchKey, cells, expiring, job, lease, names, slots, task,
};
use crate::id::Version;

pub(super) fn execute<R: Rows>(rows: &R, query: StateQuery) -> Result<Response, R::Error> {
    Ok(match query {
        StateQuery::Key(key) => Response::Key(key_state(rows, &key)?),
        StateQuery::Entry(key) => Response::Entry(expiring::entry(rows, &key)?),
        StateQuery::Page { group, range } => {
            let (slots, next) = slots::page(rows, group, &range)?;
            Response::Page { slots, next }
        }
        StateQuery::Changes {
            group,
            after,
            range,
        } => {
            let (slots, upto) = slots::changes(rows, group, after, &range)?;
            Response::Changes { slots, upto }
        }
        StateQuery::Count(group) => Response::Count(slots::count(rows, group)?),
        StateQuery::OtherTypes(name) => Response::OtherTypes(names::other_types(rows, &name)?),
        StateQuery::Cells { from } => {
            let (cells, next) = cells::page(rows, &from)?;
            Response::Cells { cells, next }
        }
        StateQuery::TaskChanges { group, after } => {
            let changes = task::changes(rows, group, after)?;
            Response::Tasks(TasksResponse::Changes(changes))
        }
        StateQuery::Task { group, name } => {
            let task = task::get(rows, group, &name)?;
            Response::Tasks(TasksResponse::Task {
                version: slots::version(rows, group)?,
                observed: task.map(|task| ObservedTask::from_row(task).into()),
            })
        }
        StateQuery::JobChanges { group, after } => {
            let changes = job::changes(rows, group, after)?;
            Response::Jobs(JobsResponse::Changes(changes))
        }
        StateQuery::Leases { group, from } => {
            let (mut leases, next) = lease::page(rows, group, &from)?;
            // Redact the claim IDs, because anyone who knows one can release its lease.
            for held in leases
                .iter_mut()
                .filter_map(|(_, lease)| lease.held.as_mut())
            {
                held.claim = ClaimId::default();
            }
            Response::Leases(LeasesResponse::Page {
                version: slots::version(rows, group)?,
                leases,
                next,
            })
        }
    })
}

/// Reads the version of a watch key, and its record if it is a permanently decided cell or slot.
pub(super) fn key_state<R: Rows>(rows: &R, key: &WatchKey) -> Result<KeyState, R::Error> {
    let WatchKey { group, slot } = key;
    if let Some(name) = key.lease_name() {
        let version = lease::get(rows, *group, name)?.changed;
        return Ok(KeyState {
            version,
            record: None,
        });
    }
    let (version, record) = match (slot.is_empty(), group.is_cell()) {
        (true, true) => slots::cell(rows, *group)?,
        (true, false) => (slots::version(rows, *group)?, None),
        // Views keep a record permanently, so a subscriber gets only the version of an entry.
        (false, _) if group.is_expiring_map() => {
            let lifetime = expiring::lifetime(rows, *group, slot)?;
            let decided = lifetime.and_then(|lifetime| lifetime.decided);
            (decided.unwrap_or_default(), None)
        }
        (false, _) => {
            let record = slots::record(rows, *group, slot)?;
            let version = record
                .as_ref()
                .map_or(Version::ZERO, |record| record.version);
            (version, record)
        }
    };
    Ok(KeyState { version, record })
}
