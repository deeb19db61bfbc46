//! The tickets of a network, as operators see them.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use super::Network;
use crate::engine::client::{
    CommitResponse, FromResponse, NoAnswer, SlotsResponse, from_no_answer,
};
use crate::engine::peer::{
    Denied, Links, Refusal, ScopeError, Ticket, TicketScope, check_shown_ticket,
};
use crate::engine::protocol::{AsOf, Ask, Response, StateQuery};
use crate::engine::server::tickets;
use crate::engine::state_machine::{Op, Proposal, Range};

/// Why the tickets are not known, or a ticket was not revoked.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketsError {
    /// No ticket can have this name.
    #[error(transparent)]
    Name(#[from] ScopeError),
    /// No majority of the voters answered within the network's write timeout. A ticket may be
    /// revoked all the same: ask again.
    #[error(
        "no majority of the voters answers; find the cause with `once status` or \
         Network::status, then try again"
    )]
    Offline,
    /// The ticket of this node does not allow it. Nothing was done.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The node was shut down.
    #[error("this node was shut down; start a new one")]
    NetworkDown,
}

debug_is_display!(TicketsError);

from_no_answer!(TicketsError);

/// A ticket that was used or revoked. See [`Network::tickets`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TicketStatus {
    /// Its name.
    pub name: String,
    /// What it allows, as of its first use. `None`: it was never used.
    pub scope: Option<TicketScope>,
    /// When it was used for the first time.
    pub used_at: Option<SystemTime>,
    /// When it was revoked.
    pub revoked_at: Option<SystemTime>,
}

/// Why a voter does not accept a ticket. See [`Network::check_ticket`].
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TicketRefused {
    /// It was not made with the secret and the name of this network.
    #[error("{}", Refusal::WrongSecret)]
    WrongSecret,
    /// Its time is over.
    #[error("{}", Refusal::Expired)]
    Expired,
    /// An operator has revoked the tickets of this name.
    #[error("the ticket {0} was revoked; make one with another name")]
    Revoked(String),
    /// This node is an observer, or a voter that has not started yet.
    #[error("this node cannot judge tickets; ask a voter that runs")]
    NotAVoter,
}

debug_is_display!(TicketRefused);

pub(super) fn check(links: &Links, ticket: &Ticket) -> Result<(), TicketRefused> {
    check_shown_ticket(links, ticket).map_err(|refusal| match refusal {
        Refusal::WrongSecret => TicketRefused::WrongSecret,
        Refusal::Expired => TicketRefused::Expired,
        Refusal::Revoked { name } => TicketRefused::Revoked(name),
        _ => TicketRefused::NotAVoter,
    })
}

pub(super) async fn list(network: &Network) -> Result<Vec<TicketStatus>, TicketsError> {
    let mut all = BTreeMap::new();
    let mut range = Some(Range::default());
    while let Some(from) = range.take() {
        let group = tickets::group();
        let query = StateQuery::Page { group, range: from };
        let as_of = AsOf::Now;
        let SlotsResponse { slots, next } = ask(network, Ask::Read { as_of, query }).await?;
        for (slot, record) in slots {
            let Some((name, is_revoked)) = tickets::ticket_of(&slot) else {
                continue;
            };
            let at = UNIX_EPOCH.checked_add(Duration::from_millis(record.proposal.proposed_at_ms));
            let ticket = all.entry(name.clone()).or_insert(TicketStatus {
                name,
                scope: None,
                used_at: None,
                revoked_at: None,
            });
            if is_revoked {
                ticket.revoked_at = at;
            } else {
                ticket.used_at = at;
                ticket.scope = TicketScope::decode(&record.proposal.value).ok();
            }
        }
        range = next;
    }
    Ok(all.into_values().collect())
}

pub(super) async fn revoke(network: &Network, name: &str) -> Result<(), TicketsError> {
    TicketScope::run().name(name).check()?;
    let value = Vec::new();
    let op = Op::Set {
        slot: tickets::revoked(name),
        proposal: Proposal {
            id: network.proposal_id(&value),
            value: value.into(),
            proposed_at_ms: network.clock().now_ms(),
        },
        name: None,
    };
    let deadline = Instant::now() + network.write_timeout();
    let proposed = network.client().propose(tickets::group(), op, deadline);
    let CommitResponse { .. } = answer(network, proposed).await?;
    Ok(())
}

async fn ask<R: FromResponse>(network: &Network, ask: Ask) -> Result<R, TicketsError> {
    let deadline = Instant::now() + network.write_timeout();
    answer(network, network.client().ask(ask, deadline)).await
}

async fn answer<R: FromResponse>(
    network: &Network,
    asked: impl Future<Output = Result<Response, NoAnswer>>,
) -> Result<R, TicketsError> {
    let answer = network.down().run_until_cancelled(asked).await;
    let response = answer.unwrap_or(Err(NoAnswer::NetworkDown))?;
    Ok(R::from_response(response)?)
}
