//! What the holder of a ticket may ask. The voter that gets a request of an observer checks it; the
//! observer does, too, so that its program learns at once what is wrong.

use super::route::CheckedAsk;
use super::tickets;
use crate::engine::peer::{Denied, Permission, TicketScope};
use crate::engine::protocol::{Ask, LeasesQuery, MembersAsk, StateQuery, TasksQuery};
use crate::engine::state_machine::lease::SessionId;
use crate::engine::state_machine::{Command, Op, Place, task};
use crate::id::{GroupId, NodeId};

/// Whether a ticket with this scope allows it. `command`: the one in it.
pub(crate) fn check_ask(
    ask: &Ask,
    command: Option<&Command>,
    scope: &TicketScope,
) -> Result<(), Denied> {
    match ask {
        Ask::Commit(_) => command.map_or(Ok(()), |command| {
            scope_of_group(scope, permission_of(&command.op), command.group)
        }),
        Ask::ReadIndex | Ask::Clock => Ok(()),
        Ask::Tasks { group, query } => {
            let needs = match query {
                TasksQuery::Renew { .. } | TasksQuery::Report { .. } => Permission::Run,
                TasksQuery::Look { .. } | TasksQuery::Page { .. } | TasksQuery::History => {
                    Permission::Read
                }
            };
            scope.allows(needs, *group)
        }
        Ask::Jobs { group, .. } => scope.allows(Permission::Admin, *group),
        Ask::Leases { group, .. } => scope.allows(Permission::Run, *group),
        Ask::Read { query, .. } => match query {
            StateQuery::Place(place) => check_place(place, scope),
            StateQuery::Page { group, .. }
            | StateQuery::Changes { group, .. }
            | StateQuery::Count(group)
            | StateQuery::TaskChanges { group, .. }
            | StateQuery::Task { group, .. }
            | StateQuery::Leases { group, .. }
            | StateQuery::JobChanges { group, .. } => {
                scope_of_group(scope, Permission::Read, *group)
            }
            StateQuery::OtherTypes(name) => scope.allows(Permission::Read, name.group()),
            // Their names are part of what protects them.
            StateQuery::Cells { .. } => scope.allows_everywhere(Permission::Admin),
        },
        // Each ticket names the voters.
        Ask::Members(MembersAsk::List | MembersAsk::Levels) => Ok(()),
        Ask::Members(MembersAsk::Set(_) | MembersAsk::Replace(_) | MembersAsk::RaiseLevel) => {
            scope.allows_everywhere(Permission::Admin)
        }
    }
}

/// Refuses what the ticket of a node does not allow: also to speak for a session of another node,
/// since everybody who may read leases sees all sessions. In a command of an operator, replaces the
/// sender's name with the name of the ticket. So the history shows who really did it.
pub(super) fn limit(
    asked: &mut CheckedAsk,
    scope: &TicketScope,
    node: NodeId,
) -> Result<(), String> {
    let denied = check_ask(&asked.ask, asked.command.as_ref(), scope);
    denied.map_err(|denied| denied.to_string())?;
    let name = scope.ticket_name();
    let check_session = |session: &SessionId| {
        let reason = || "these leases belong to another node".to_string();
        (session.node == node).then_some(()).ok_or_else(reason)
    };
    match &asked.ask {
        Ask::Leases {
            query: LeasesQuery::Renew(session),
            ..
        } => check_session(session)?,
        Ask::Members(
            change @ (MembersAsk::Set(_) | MembersAsk::Replace(_) | MembersAsk::RaiseLevel),
        ) => tracing::info!(target: super::HISTORY, "{change} by {name:?}"),
        _ => {}
    }
    let Some(command) = &mut asked.command else {
        return Ok(());
    };
    match &mut command.op {
        Op::Lease(step) => return check_session(&step.session),
        Op::Task(step) if step.step.is_of_operator() => step.by = name.into(),
        Op::JobStep(step) if step.step.is_of_operator() => step.by = name.into(),
        Op::Set { slot, .. } if command.group == tickets::group() => {
            if let Some((revoked, true)) = tickets::ticket_of(slot) {
                tracing::info!(target: super::HISTORY, "revoke ticket {revoked:?} by {name:?}");
            }
            return Ok(());
        }
        _ => return Ok(()),
    }
    asked.ask = Ask::Commit(command.encode());
    Ok(())
}

/// Whether a ticket with this scope allows to follow it.
pub(crate) fn check_place(place: &Place, scope: &TicketScope) -> Result<(), Denied> {
    scope_of_group(scope, Permission::Read, place.group)
}

fn scope_of_group(scope: &TicketScope, needs: Permission, group: GroupId) -> Result<(), Denied> {
    if group == tickets::group() {
        scope.allows_everywhere(Permission::Admin)
    } else {
        scope.allows(needs, group)
    }
}

fn permission_of(op: &Op) -> Permission {
    match op {
        Op::Task(task::TaskCommand { step, .. }) if step.needs_admin() => Permission::Admin,
        Op::JobStep(_) | Op::Level(_) => Permission::Admin,
        Op::Set { .. } | Op::Touch { .. } | Op::Task(_) | Op::Lease(_) => Permission::Run,
        Op::Unused3(never) | Op::Unused4(never) => match *never {},
    }
}

#[cfg(test)]
mod tests;
