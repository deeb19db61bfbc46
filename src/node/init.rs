//! What `once init` does on its observer.
//!
//! This is not part of the API, because a service that called it at every start would start a
//! second cluster after the loss of all disks.

use super::Network;
use crate::engine::peer::bootstrap::init::{self, Initialized};
use crate::engine::peer::{Denied, Permission};

/// Lets the voters start a cluster unless they have one, and waits for that cluster. Passes what
/// prevents it to `report`. Call it on an observer, within a tokio runtime.
///
/// # Errors
///
/// Fails if the node has neither the secret nor an admin ticket for all namespaces.
///
/// # Cancel safety
///
/// The cluster may still start within two seconds after the future is dropped.
pub async fn init_cluster(
    network: &Network,
    report: impl Fn(String),
) -> Result<Initialized, Denied> {
    let links = &network.node.links;
    if let Some(scope) = links.access().scope() {
        scope.allows_everywhere(Permission::Admin)?;
    }

    Ok(init::run(links, report).await)
}
