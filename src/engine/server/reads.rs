//! Executes read queries against the state. Any voter that has applied enough of the log can serve
//! them.

use crate::engine::protocol::{
    JobsResponse, KeyState, LeasesResponse, ObservedTask, Presence, Response, StateQuery,
    TasksResponse,
};
use crate::engine::state_machine::lease::{LeaseName, LeaseRow};
use crate::engine::state_machine::task::ClaimId;
use crate::engine::state_machine::{
    RecentChanges, Rows, WatchKey, cells, expiring, job, lease, names, slots, task,
};
use crate::id::{GroupId, Version};

pub(super) fn execute<R: Rows>(
    rows: &R,
    recent: &RecentChanges,
    query: StateQuery,
) -> Result<Response, R::Error> {
    Ok(match query {
        StateQuery::Key(key) => Response::Key(key_state(rows, &key)?),
        StateQuery::Entry(key) => Response::Entry(expiring::entry(rows, &key)?),
        StateQuery::Presence(key) => Response::Presence(presence(rows, &key)?),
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
        StateQuery::ChangedKeys { group, after } => {
            let (slots, upto) = slots::changed_keys(rows, group, after)?;
            Response::ChangedKeys { slots, upto }
        }
        StateQuery::Count(group) if group.is_leases() => {
            Response::Count(lease::held_count(rows, group)?)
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
        StateQuery::TaskRemovals { group, after } => {
            match task::removals(rows, recent, group, after)? {
                Some(names) => Response::Tasks(TasksResponse::Removals(names)),
                None => Response::Unavailable,
            }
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
            let (leases, next) = lease_page(rows, group, from)?;
            Response::Leases(LeasesResponse::Page {
                version: slots::version(rows, group)?,
                leases: redacted(leases),
                next,
            })
        }
        StateQuery::LeaseChanges { group, after } => {
            let version = slots::version(rows, group)?;
            let Some(names) = recent.names(after, version) else {
                return Ok(Response::Unavailable);
            };

            let leases = redacted(lease::get_all(rows, group, names)?);
            Response::Leases(LeasesResponse::Changes { version, leases })
        }
    })
}

/// Reads whether a slot is decided, without loading its value.
fn presence<R: Rows>(rows: &R, key: &WatchKey) -> Result<Presence, R::Error> {
    let deadline_ms = if key.group.is_expiring_map() {
        let stored = expiring::lifetime(rows, key.group, &key.slot)?;
        let live = stored.filter(|lifetime| lifetime.decided.is_some());
        live.map(|lifetime| lifetime.deadline_ms)
    } else {
        slots::is_decided(rows, key)?.then_some(u64::MAX)
    };

    Ok(Presence {
        version: slots::version(rows, key.group)?,
        deadline_ms,
    })
}

/// Removes the claim IDs, because anyone who knows one can release its lease.
fn redacted(mut leases: Vec<(LeaseName, LeaseRow)>) -> Vec<(LeaseName, LeaseRow)> {
    for held in leases
        .iter_mut()
        .filter_map(|(_, lease)| lease.held.as_mut())
    {
        held.claim = ClaimId::default();
    }
    leases
}

/// Held leases, and the cursor of the next page.
type LeasePage = (Vec<(LeaseName, LeaseRow)>, Option<LeaseName>);

/// Returns the page of leases that starts at `from`.
///
/// The protocol has no query for one lease, so every release reads the page that starts at its
/// name. If `from` is a valid name, the page therefore holds at most that one lease.
///
/// A listing starts at the empty name, which is not valid, and so gets a full page. It gets a short
/// page only between two full ones, because the cursor of a short page is not a valid name either.
fn lease_page<R: Rows>(rows: &R, group: GroupId, from: LeaseName) -> Result<LeasePage, R::Error> {
    if lease::check_lease_name(&from).is_err() {
        return lease::page(rows, group, &from);
    }

    // This is the first string that sorts after `from`.
    let next = format!("{from}\0");
    let row = lease::get(rows, group, &from)?;
    let leases = if row.held.is_some() {
        vec![(from, row)]
    } else {
        Vec::new()
    };
    Ok((leases, Some(next)))
}

/// Reads the version of a watch key, and its record if it is a permanently decided cell or slot.
pub(super) fn key_state<R: Rows>(rows: &R, key: &WatchKey) -> Result<KeyState, R::Error> {
    let WatchKey { group, slot } = key;

    // A single lease or task has only a version.
    if let Some(name) = key.name() {
        let version = if group.is_leases() {
            lease::get(rows, *group, name)?.changed
        } else {
            task::changed_at(rows, *group, name)?
        };
        return Ok(KeyState {
            version,
            record: None,
        });
    }

    // An empty slot stands for the whole group: a cell, a map or a namespace.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::state_machine::expiring::{ExpiringClaim, ExpiringCommand, ExpiringStep};
    use crate::engine::state_machine::tests::counting::CountingRows;
    use crate::engine::state_machine::{Command, Op, Proposal, apply};
    use crate::id::{NodeId, ProposalId};
    use crate::lease::Leases;
    use crate::node::tests::tuned::TunedCluster;

    #[test]
    fn presence_loads_no_value() {
        let value = vec![7; 10_000];
        let proposal = Proposal {
            id: ProposalId::new([7; 16], NodeId::from_u64(1), [0; 16], &value),
            value: value.into(),
            proposed_at_ms: 0,
        };
        let set = Op::Set {
            slot: vec![1],
            proposal: proposal.clone(),
            name: None,
        };
        let claim = Op::Expiring(ExpiringCommand {
            now: Default::default(),
            step: ExpiringStep::Claim(ExpiringClaim {
                slot: vec![1],
                proposal,
                ttl_ms: 60_000,
                read_version: Version::ZERO,
            }),
        });

        for (group, op, deadline_ms) in [
            (GroupId::of_map("map", "type"), set, u64::MAX),
            (GroupId::of_expiring_map("map", "type"), claim, 60_000),
        ] {
            let (mut state, version) = (CountingRows::default(), Version::new(5));
            apply(&mut state.rows, version, &Command { group, op }).unwrap();

            for (slot, deadline_ms) in [(1, Some(deadline_ms)), (2, None)] {
                let query = StateQuery::Presence(WatchKey::new(group, vec![slot]));
                let response = execute(&state, &RecentChanges::default(), query).unwrap();
                let expected = Presence {
                    version,
                    deadline_ms,
                };
                assert_eq!(response, Response::Presence(expected));
            }
            assert!(state.bytes.get() < 100, "{} bytes", state.bytes.get());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn page_from_the_name_of_a_lease_has_no_other_lease() {
        let voters = TunedCluster::voters("a").await;
        let leases = Leases::new(voters.node('a'), "tests");
        let _held = futures::future::join_all(["a", "b", "c"].map(|it| leases.acquire(it))).await;
        let rows = voters.server('a').state.read().unwrap();
        let read = |from: &str| {
            let (page, next) = lease_page(&rows, leases.group_id(), from.into()).unwrap();
            (
                String::from_iter(page.into_iter().map(|(name, _)| name)),
                next,
            )
        };
        assert_eq!(read(""), ("abc".into(), None));
        let (page, next) = read("a");
        assert_eq!((&*page, read(&next.unwrap())), ("a", ("bc".into(), None)));
        assert_eq!(read("absent").0, "");
    }
}
