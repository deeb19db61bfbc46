//! Collects each voter's view of its connectivity, to diagnose partial partitions.

use std::time::Duration;

use tokio::time::timeout;

use super::bootstrap::send_request;
use super::control::{ControlRequest, ControlResponse, unreachable_voters};
use super::link::registry::Links;
use super::reported_fault::ReportedFault;
use crate::few;

/// A report that one voter cannot reach another.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokenLink {
    /// The name of the reporting voter.
    pub from: String,
    /// The name of the unreachable voter.
    pub to: String,
    /// A human-readable reason.
    pub reason: String,
}

impl BrokenLink {
    #[doc(hidden)]
    pub fn fault(&self) -> ReportedFault {
        ReportedFault::parse(&self.reason)
    }
}

/// How long each voter has to respond. It is short because a killed voter stays linked for a while,
/// and must not delay the report.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Collects the broken links reported by every linked voter, and by this node if it is a voter.
pub(crate) async fn broken_links(links: &Links) -> Vec<BrokenLink> {
    let local_report = links
        .local
        .member()
        .map(|local| (local.name, unreachable_voters(links)));

    let peers = links.peers().into_iter();
    let requests = peers.filter_map(|peer| {
        let name = peer.name()?.to_owned();
        let response = send_request(links, peer.id, ControlRequest::Unreachable);
        Some(async move {
            match timeout(RESPONSE_TIMEOUT, response).await.ok()? {
                Some(ControlResponse::Unreachable(unreachable)) => {
                    Some((name, unreachable.into_vec()))
                }
                _ => None,
            }
        })
    });
    let peer_reports = few::join_all(requests).await.into_iter().flatten();
    let reports = peer_reports.chain(local_report);

    let broken = reports.flat_map(|(from, unreachable)| {
        unreachable.into_iter().map(move |(to, reason)| BrokenLink {
            from: from.clone(),
            to,
            reason,
        })
    });
    broken.collect()
}
