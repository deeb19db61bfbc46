//! What a client may do: everything with the token of the voter, or what its ticket allows.

use hyper::StatusCode;
use raft_once::internal::id::GroupKind;
use raft_once::{Denied, GroupId, Permission, Ticket, TicketScope};

use super::response::ApiError;

/// In a request that was let in. `None`: its client has the token of this voter.
#[derive(Clone)]
pub(super) struct Rights(Option<TicketScope>);

impl Rights {
    pub(super) const ALL: Self = Self(None);

    /// Returns the rights of a ticket that the voter has accepted.
    pub(super) fn of(ticket: &Ticket) -> Self {
        Self(Some(ticket.scope().clone()))
    }

    /// Returns the name for the audit trail, unless the client has the API token.
    pub(super) fn ticket_name(&self) -> Option<&str> {
        self.0.as_ref().map(TicketScope::ticket_name)
    }

    /// Refuses what the ticket does not allow with what a group holds.
    pub(super) fn check(&self, needs: Permission, group: GroupId) -> Result<(), ApiError> {
        let Some(scope) = &self.0 else { return Ok(()) };
        match (scope.allows(needs, group), scope.only_namespace()) {
            (Err(Denied::Namespace), Some(own)) => {
                let remedy = match group.kind() {
                    GroupKind::Cell | GroupKind::Map => {
                        "cells and maps need a ticket without --namespace"
                    }
                    _ => "select it with ?namespace=, or use a ticket without --namespace",
                };
                let message = format!("the ticket is for another namespace, {own:?}: {remedy}");
                Err(ApiError::new(StatusCode::FORBIDDEN, message))
            }
            (allowed, _) => Ok(allowed?),
        }
    }
}

impl From<Denied> for ApiError {
    fn from(denied: Denied) -> Self {
        Self::new(StatusCode::FORBIDDEN, denied.to_string())
    }
}
