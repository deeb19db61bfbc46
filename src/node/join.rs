//! Joining a cluster with a ticket.

use std::time::Duration;

use super::{Network, NetworkBuilder, NetworkError};
use crate::engine::peer::Ticket;
use crate::engine::transport::{LinkConfig, RelayUrl};

/// Implements [`Network::join`].
pub(super) async fn from_env(ticket: &Ticket) -> Result<Network, NetworkError> {
    let mut base = NetworkBuilder::from_ticket(ticket);
    base.relay = NetworkBuilder::relay_from_env()?.map(Ok);
    base.start().await
}

/// Implements [`Network::join_briefly`]. The command `once` has its own setting for the relay.
pub async fn briefly(
    ticket: &Ticket,
    patience: Duration,
    relay: Option<RelayUrl>,
) -> Result<Network, NetworkError> {
    let request = (patience / 4).clamp(Duration::from_millis(500), Duration::from_secs(5));
    let mut base = NetworkBuilder::from_ticket(ticket).write_timeout_ms(request.as_millis() as u64);
    base.link_config = LinkConfig::patient();
    base.relay = relay.map(Ok);
    base.start().await
}
