//! Joining a cluster as a short-lived process.

use std::time::Duration;

use super::{Network, NetworkBuilder, NetworkError};
use crate::engine::peer::Ticket;
use crate::engine::transport::{LinkConfig, RelayUrl};

/// The bounds of the write timeout of [`briefly`].
const WRITE_TIMEOUT_MIN: Duration = Duration::from_millis(500);
const WRITE_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// The command waits for its own child before it shuts down, so only commits remain.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Joins as an observer that is tuned for the command `once`, hundreds of which may start
/// concurrently: it waits longer for a busy voter before redialing. `total_timeout` is how long the
/// process will try, and a quarter of it becomes the write timeout.
pub async fn briefly(
    ticket: &Ticket,
    total_timeout: Duration,
    relay: Option<RelayUrl>,
) -> Result<Network, NetworkError> {
    let write_timeout = (total_timeout / 4).clamp(WRITE_TIMEOUT_MIN, WRITE_TIMEOUT_MAX);

    let mut builder = NetworkBuilder::from_ticket(ticket)
        .write_timeout_ms(write_timeout.as_millis() as u64)
        .shutdown_grace(SHUTDOWN_GRACE);
    builder.link_config = LinkConfig::short_lived();
    builder.relay = relay.map(Ok);
    builder.start().await
}
