//! Periodically rebinds a voter's socket to release memory.
//!
//! The transport keeps state for every node that it has ever seen, and thousands of short-lived
//! processes may connect every hour. Rebinding discards that state. It closes all links, which
//! reconnect immediately. Observers spread evenly over the voters, so all are due at about the same
//! time, and must take turns.

use std::sync::Arc;
use std::time::Duration;

use super::code;
use super::registry::Links;
use crate::engine::transport::RebindDue;

/// How often a voter checks whether a rebind is due. Jitter keeps two voters from rebinding
/// together.
const CHECK_INTERVAL_MS: u64 = 2_000;

/// How old the link to every other voter must be. A voter that has just returned may not have
/// linked the rest yet, so the quorum may still need this one. This allows for a handshake that
/// times out, and for its retry.
const LINK_AGE_MIN: Duration = Duration::from_secs(5);

/// Rebinds whenever the transport requests it, until shutdown.
pub(crate) async fn run_rebind_loop(links: Arc<Links>) {
    let transport = &links.config.transport;
    loop {
        tokio::time::sleep(links.context.jittered(CHECK_INTERVAL_MS)).await;
        match transport.rebind_due() {
            RebindDue::No => continue,
            RebindDue::WhenIdle if !is_idle(&links) => continue,
            RebindDue::WhenIdle | RebindDue::Now => {}
        }

        let is_prepared = match links.handler() {
            Some(handler) => handler.prepare_rebind().await,
            None => true,
        };

        // Check again after the leadership transfer: the new leader may itself have just rebound.
        let is_urgent = transport.rebind_due() == RebindDue::Now;
        if is_urgent || (is_prepared && is_idle(&links)) {
            links.close_where(code::REPLACED, |_| {
                Some("this voter is rebinding its socket".into())
            });
            transport.rebind().await;
        }
    }
}

/// Returns whether every other voter has been linked for a while, so that the cluster can spare
/// this one, and no handshake is in progress.
fn is_idle(links: &Links) -> bool {
    let local_name = links.local.name();
    let has_old_link = |name: &str| {
        let link = links.peer_named(name).and_then(|peer| links.link(peer.id));
        link.is_some_and(|link| link.opened_at.elapsed() >= LINK_AGE_MIN)
    };

    let mut voters = links.voter_names().into_iter();
    let can_be_spared = voters.all(|name| name == local_name || has_old_link(&name));
    can_be_spared && links.handshake_pools.iter().all(|pool| pool.len() == 0)
}
