//! Authorization: the API token permits everything, and a ticket permits what its scope allows.

use std::sync::Arc;

use hyper::StatusCode;
use raft_once::Ticket;
use raft_once::admin::{Denied, GroupId, Permission};
use raft_once::internal::RawSlot;

use crate::http::response::ApiError;

/// Request extension with an authenticated client's ticket, or `None` for the API token.
#[derive(Clone)]
pub(crate) struct Permissions(pub(crate) Option<Arc<Ticket>>);

impl Permissions {
    /// Returns the name for the audit trail, unless the client has the API token.
    pub(crate) fn ticket_name(&self) -> Option<&str> {
        Some(self.0.as_ref()?.scope().ticket_name())
    }

    /// Fails unless the client has the `required` permission on the namespace of `group`.
    pub(crate) fn check(&self, required: Permission, group: GroupId) -> Result<(), ApiError> {
        let remedy = "select it with ?namespace=, or use a ticket without --namespace";
        self.check_group(required, group, remedy)
    }

    /// Fails unless the client has the `required` permission on the cell or map of `slot`.
    pub(crate) fn check_slot(&self, required: Permission, slot: &RawSlot) -> Result<(), ApiError> {
        let remedy = "cells and maps need a ticket without --namespace";
        self.check_group(required, slot.group_id(), remedy)
    }

    /// Checks the permission on `group`. `remedy` is the advice for a client whose ticket is
    /// limited to another namespace.
    fn check_group(
        &self,
        required: Permission,
        group: GroupId,
        remedy: &str,
    ) -> Result<(), ApiError> {
        let Some(ticket) = &self.0 else { return Ok(()) };
        let scope = ticket.scope();

        match (scope.allows(required, group), scope.only_namespace()) {
            (Err(Denied::Namespace), Some(ticket_namespace)) => {
                let message =
                    format!("the ticket is for another namespace, {ticket_namespace:?}: {remedy}");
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
