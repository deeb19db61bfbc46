//! Authorization of requests against a ticket's scope. The receiving voter enforces it; the
//! observer runs the same checks first, so that it can fail immediately.

use super::route::ValidatedRequest;
use super::tickets;
use crate::engine::peer::{Denied, Permission, TicketScope};
use crate::engine::protocol::{LeasesQuery, MembersRequest, RequestBody, StateQuery, TasksQuery};
use crate::engine::state_machine::lease::SessionId;
use crate::engine::state_machine::{Command, Op, WatchKey, task};
use crate::id::{GroupId, NodeId};

/// Checks that `scope` permits a request. `command` is the request's decoded command, if it is a
/// commit.
pub(crate) fn authorize_request(
    body: &RequestBody,
    command: Option<&Command>,
    scope: &TicketScope,
) -> Result<(), Denied> {
    match body {
        RequestBody::Commit(_) => command.map_or(Ok(()), |command| {
            authorize_group(scope, required_permission(&command.op), command.group)
        }),
        RequestBody::ReadIndex | RequestBody::Clock => Ok(()),
        RequestBody::Tasks { group, query } => {
            let required = match query {
                TasksQuery::Renew { .. } | TasksQuery::Report { .. } => Permission::Run,
                TasksQuery::Get { .. }
                | TasksQuery::Page { .. }
                | TasksQuery::ShortPage { .. }
                | TasksQuery::History
                | TasksQuery::Time => Permission::Read,
            };
            scope.allows(required, *group)
        }
        RequestBody::Jobs { group, .. } => scope.allows(Permission::Admin, *group),
        RequestBody::Leases { group, .. } => scope.allows(Permission::Run, *group),
        // This only hastens what the leader would do anyway, so read permission suffices.
        RequestBody::ExpireIfDue(key) => authorize_key(key, scope),
        RequestBody::Read { query, .. } => match query {
            StateQuery::Key(key) | StateQuery::Entry(key) | StateQuery::Presence(key) => {
                authorize_key(key, scope)
            }
            StateQuery::Page { group, .. }
            | StateQuery::Changes { group, .. }
            | StateQuery::ChangedKeys { group, .. }
            | StateQuery::Count(group)
            | StateQuery::TaskChanges { group, .. }
            | StateQuery::TaskRemovals { group, .. }
            | StateQuery::Task { group, .. }
            | StateQuery::Leases { group, .. }
            | StateQuery::LeaseChanges { group, .. }
            | StateQuery::JobChanges { group, .. } => {
                authorize_group(scope, Permission::Read, *group)
            }
            StateQuery::OtherTypes(name) => scope.allows(Permission::Read, name.group()),
            // Cell names are confidential, because they are part of what protects the cells.
            StateQuery::Cells { .. } => scope.allows_everywhere(Permission::Admin),
        },
        // Every ticket already lists the voters.
        RequestBody::Members(MembersRequest::List | MembersRequest::Levels) => Ok(()),
        RequestBody::Members(
            MembersRequest::Set(_) | MembersRequest::Replace(_) | MembersRequest::RaiseLevel,
        ) => scope.allows_everywhere(Permission::Admin),
    }
}

/// Authorizes a ticket holder's request and attributes it to the ticket.
///
/// It also rejects acting for another node's lease session, because anyone who may read leases can
/// see all session IDs. In an operator command it replaces the sender's name with the ticket name,
/// so that the audit history cannot be forged.
pub(super) fn enforce_scope(
    request: &mut ValidatedRequest,
    scope: &TicketScope,
    node: NodeId,
) -> Result<(), String> {
    let authorization = authorize_request(&request.body, request.command.as_ref(), scope);
    authorization.map_err(|denied| denied.to_string())?;

    let name = scope.ticket_name();
    let check_session = |session: &SessionId| {
        (session.node == node).ok_or_else(|| "these leases belong to another node".to_string())
    };

    match &request.body {
        RequestBody::Leases {
            query: LeasesQuery::Renew(session),
            ..
        } => check_session(session)?,
        RequestBody::Members(
            change @ (MembersRequest::Set(_)
            | MembersRequest::Replace(_)
            | MembersRequest::RaiseLevel),
        ) => tracing::info!(target: super::AUDIT_TARGET, "{change} by {name:?}"),
        _ => {}
    }

    let Some(command) = &mut request.command else {
        return Ok(());
    };
    match &mut command.op {
        Op::Lease(step) => return check_session(&step.session),
        Op::Task(step) if step.step.is_operator_action() => step.by = name.into(),
        Op::JobStep(step) if step.step.is_operator_action() => step.by = name.into(),
        Op::Set { slot, .. } if command.group == tickets::group() => {
            if let Some((revoked, true)) = tickets::parse_slot(slot) {
                tracing::info!(
                    target: super::AUDIT_TARGET,
                    "revoke ticket {revoked:?} by {name:?}"
                );
            }
            return Ok(());
        }
        _ => return Ok(()),
    }

    // Only an operator command gets here. Its sender has changed, so encode it again.
    request.body = RequestBody::Commit(command.encode());
    Ok(())
}

/// Checks that `scope` permits reading and watching `key`.
pub(crate) fn authorize_key(key: &WatchKey, scope: &TicketScope) -> Result<(), Denied> {
    authorize_group(scope, Permission::Read, key.group)
}

/// Checks a permission for `group`. The ticket registry needs an admin ticket for any access.
fn authorize_group(
    scope: &TicketScope,
    required: Permission,
    group: GroupId,
) -> Result<(), Denied> {
    if group == tickets::group() {
        scope.allows_everywhere(Permission::Admin)
    } else {
        scope.allows(required, group)
    }
}

fn required_permission(op: &Op) -> Permission {
    match op {
        Op::Task(task::TaskCommand { step, .. }) if step.needs_admin() => Permission::Admin,
        Op::JobStep(_) | Op::Level(_) => Permission::Admin,
        Op::Set { .. } | Op::SetChecked { .. } | Op::Touch { .. } => Permission::Run,
        Op::Expiring(_) | Op::Task(_) | Op::Lease(_) => Permission::Run,
        Op::Unused3(never) | Op::Unused4(never) => match *never {},
    }
}

#[cfg(test)]
mod tests;
