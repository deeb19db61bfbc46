//! What the state says: any voter that has applied enough of the log may answer.

use crate::engine::protocol::{
    JobsAnswer, LeasesAnswer, PlaceState, Response, Seen, StateQuery, TasksAnswer,
};
use crate::engine::state_machine::task::ClaimId;
use crate::engine::state_machine::{Place, Rows, cells, job, lease, names, slots, task};
use crate::id::Version;

pub(super) fn answer<R: Rows>(rows: &R, query: StateQuery) -> Result<Response, R::Error> {
    Ok(match query {
        StateQuery::Place(place) => Response::Place(standing(rows, &place)?),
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
            Response::Tasks(TasksAnswer::Changes(changes))
        }
        StateQuery::Task { group, name } => {
            let task = task::get(rows, group, &name)?;
            Response::Tasks(TasksAnswer::Seen {
                version: slots::version(rows, group)?,
                seen: task.map(|task| Seen::now(task).into()),
            })
        }
        StateQuery::JobChanges { group, after } => {
            let changes = job::changes(rows, group, after)?;
            Response::Jobs(JobsAnswer::Changes(changes))
        }
        StateQuery::Leases { group, from } => {
            let (mut leases, next) = lease::page(rows, group, &from)?;
            // A node that knows the claim of a lease can release it.
            for held in leases
                .iter_mut()
                .filter_map(|(_, lease)| lease.held.as_mut())
            {
                held.claim = ClaimId::default();
            }
            Response::Leases(LeasesAnswer::Page {
                version: slots::version(rows, group)?,
                leases,
                next,
            })
        }
    })
}

pub(super) fn standing<R: Rows>(rows: &R, place: &Place) -> Result<PlaceState, R::Error> {
    let Place { group, slot } = place;
    if let Some(name) = place.lease_name() {
        let version = lease::get(rows, *group, name)?.changed;
        return Ok(PlaceState {
            version,
            record: None,
        });
    }
    let (version, record) = match (slot.is_empty(), group.is_cell()) {
        (true, true) => slots::cell(rows, *group)?,
        (true, false) => (slots::version(rows, *group)?, None),
        (false, _) => {
            let record = slots::record(rows, *group, slot)?;
            let version = record
                .as_ref()
                .map_or(Version::ZERO, |record| record.version);
            (version, record)
        }
    };
    Ok(PlaceState { version, record })
}
