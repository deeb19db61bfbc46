//! The observer's side of `once init`: it keeps the voters' permits valid until they
//! have a cluster.

use futures::future::join_all;
use tokio::time::timeout;

use super::RESPONSE_TIMEOUT;
use crate::codec::AtMost;
use crate::engine::peer::control::permit::{RENEW_INTERVAL, describe_unreachable, find_obstacle};
use crate::engine::peer::control::{self, ControlRequest};
use crate::engine::peer::link::registry::Links;
use crate::id::NetworkId;

/// The cluster that [`run`] has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Initialized {
    /// The cluster's ID.
    pub id: NetworkId,
    /// Whether it has started during the call.
    pub is_new: bool,
}

/// Lets the voters of this observer's list start a cluster, unless they have one, and waits for
/// that cluster. Passes what prevents it to `report`.
///
/// # Cancel safety
///
/// The cluster may still start after the future is dropped, until the permits expire.
pub(crate) async fn run(links: &Links, report: impl Fn(String)) -> Initialized {
    let mut changes = links.changes();
    let mut were_all_empty = false;

    loop {
        changes.mark_unchanged();
        let peers = links.peers();
        if let Some(id) = peers.iter().find_map(|peer| peer.network) {
            let is_new = were_all_empty;
            return Initialized { id, is_new };
        }

        // Ask this first, because a voter that joins closes its links, and may lose its response.
        were_all_empty = were_all_empty || control::request_all_empty(links).await;

        match request_init(links).await {
            Ok(()) => {
                were_all_empty = true;
                report("the voters have not agreed on a cluster; see their logs".into());
            }
            Err(obstacle) => report(obstacle),
        }
        let _ = timeout(RENEW_INTERVAL, changes.changed()).await;
    }
}

/// Asks every linked voter to hand out permits. Fails with an obstacle unless one has done so.
///
/// One voter is enough, which matters in a pod that cannot reach itself through its Service.
async fn request_init(links: &Links) -> Result<(), String> {
    if let Some(id) = links.config.network_id {
        return Err(format!(
            "this ticket was issued by the cluster {id}, and no voter with its data responds; to \
             start a new cluster instead, use the secret"
        ));
    }

    let peers = links.peers();
    if peers.is_empty() {
        let missing = describe_unreachable(links);
        return Err(format!("no voter responds: {missing}"));
    }

    let requests = peers.iter().map(|peer| {
        let voters = AtMost::new(links.configured_names());
        find_obstacle(
            links,
            peer,
            ControlRequest::Init { voters },
            RESPONSE_TIMEOUT,
        )
    });
    let obstacles: Option<Vec<String>> = join_all(requests).await.into_iter().collect();
    match obstacles.into_iter().flatten().next() {
        Some(obstacle) => Err(obstacle),
        None => Ok(()),
    }
}
