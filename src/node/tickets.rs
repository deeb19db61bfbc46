//! Listing, checking and revoking tickets. First uses and revocations are write-once slots of an
//! internal map.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{AdminError, Network};
use crate::engine::client::{CommitResponse, SlotsResponse};
use crate::engine::peer::{Links, Refusal, Ticket, TicketScope, check_presented_ticket};
use crate::engine::protocol::{AsOf, RequestBody, StateQuery};
use crate::engine::server::tickets;
use crate::engine::state_machine::{Op, Proposal, Range};

/// A ticket that was used or revoked. See [`Network::tickets`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TicketStatus {
    /// The ticket's name.
    pub name: String,
    /// Its scope at its first use, or `None` if it was never used.
    pub scope: Option<TicketScope>,
    /// When it was first used.
    pub used_at: Option<SystemTime>,
    /// When it was revoked.
    pub revoked_at: Option<SystemTime>,
}

/// Error returned by [`Network::check_ticket`].
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketRefused {
    /// The ticket was not created with this cluster's secret and name.
    #[error("{}", Refusal::WrongSecret)]
    WrongSecret,
    /// The ticket has expired.
    #[error("{}", Refusal::Expired)]
    Expired,
    /// An operator has revoked the tickets with this name.
    #[error("the ticket {0} was revoked; make one with another name")]
    Revoked(String),
    /// This node is an observer, or a voter that is starting or stopping. The ticket may be valid.
    #[error("this node cannot verify tickets; use a running voter")]
    NotAVoter,
}

debug_is_display!(TicketRefused);

pub(super) fn check(links: &Links, ticket: &Ticket) -> Result<(), TicketRefused> {
    check_presented_ticket(links, ticket).map_err(|refusal| match refusal {
        Refusal::WrongSecret => TicketRefused::WrongSecret,
        Refusal::Expired => TicketRefused::Expired,
        Refusal::Revoked { name } => TicketRefused::Revoked(name),
        _ => TicketRefused::NotAVoter,
    })
}

pub(super) async fn list(network: &Network) -> Result<Vec<TicketStatus>, AdminError> {
    let mut by_name = BTreeMap::new();
    let mut range = Some(Range::default());
    while let Some(unread) = range.take() {
        let group = tickets::group();
        let query = StateQuery::Page {
            group,
            range: unread,
        };
        let as_of = AsOf::Now;
        let read = RequestBody::Read { as_of, query };
        let SlotsResponse { slots, next } = network.admin_request(read).await?;

        for (slot, record) in slots {
            let Some((name, is_revoked)) = tickets::parse_slot(&slot) else {
                continue;
            };

            let recorded_at =
                UNIX_EPOCH.checked_add(Duration::from_millis(record.proposal.proposed_at_ms));
            let ticket = by_name.entry(name.clone()).or_insert(TicketStatus {
                name,
                scope: None,
                used_at: None,
                revoked_at: None,
            });

            if is_revoked {
                ticket.revoked_at = recorded_at;
            } else {
                ticket.used_at = recorded_at;
                ticket.scope = TicketScope::decode(&record.proposal.value).ok();
            }
        }
        range = next;
    }
    Ok(by_name.into_values().collect())
}

pub(super) async fn revoke(network: &Network, name: &str) -> Result<(), AdminError> {
    TicketScope::run().name(name).check()?;

    let value = Vec::new();
    let op = Op::Set {
        slot: tickets::revoked_slot(name),
        proposal: Proposal {
            id: network.proposal_id(&value),
            value: value.into(),
            proposed_at_ms: network.clock().now_ms(),
        },
        name: None,
    };

    let deadline = network.deadline();
    let request = network.client().propose(tickets::group(), op, deadline);
    let CommitResponse { .. } = network.unless_shutdown(request).await?;
    Ok(())
}
