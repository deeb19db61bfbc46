//! What a client may do: everything with the token of the voter, or what its ticket allows.

use axum::extract::{Extension, Request};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use hyper::StatusCode;

use super::answer::ApiError;
use crate::id::GroupId;
use crate::network::{Denied, Permission, Ticket, TicketScope};
use crate::node::Network;

/// In a request that was let in. `None`: its client has the token of this voter.
#[derive(Clone)]
pub(super) struct Rights(Option<TicketScope>);

impl Rights {
    pub(super) const ALL: Self = Self(None);

    /// Of the holder of a ticket. `None`: the text is no ticket.
    pub(super) fn of_ticket(text: &str, network: &Network) -> Option<Result<Self, ApiError>> {
        let ticket: Ticket = text.parse().ok()?;
        Some(match network.check_ticket(&ticket) {
            Ok(()) => Ok(Self(Some(ticket.scope().clone()))),
            Err(why) => {
                let message = format!("the voter refuses this ticket: {why}");
                Err(ApiError::new(StatusCode::UNAUTHORIZED, message))
            }
        })
    }

    /// Refuses what the ticket does not allow with what a group holds.
    pub(super) fn check(&self, needs: Permission, group: GroupId) -> Result<(), ApiError> {
        let scope = self.0.as_ref();
        Ok(scope.map_or(Ok(()), |scope| scope.allows(needs, group))?)
    }

    fn check_operator(&self) -> Result<(), ApiError> {
        let scope = self.0.as_ref();
        let allowed = scope.map_or(Ok(()), |scope| scope.allows_everywhere(Permission::Admin));
        Ok(allowed?)
    }
}

/// Lets only operators in.
pub(super) async fn operators(
    Extension(rights): Extension<Rights>,
    request: Request,
    next: Next,
) -> Response {
    match rights.check_operator() {
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    }
}

impl From<Denied> for ApiError {
    fn from(denied: Denied) -> Self {
        Self::new(StatusCode::FORBIDDEN, denied.to_string())
    }
}
