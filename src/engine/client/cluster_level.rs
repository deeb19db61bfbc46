//! What this node knows about the cluster's feature level. The level never decreases, so a cached
//! value is a lower bound.
//!
//! Every cluster starts at level 1, and its first leader raises that to the level of its founders.
//! A level that is too low is therefore final only if the bootstrap will not raise it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::{Client, FromResponse};
use crate::backoff::Backoff;
use crate::engine::node_state::{OfflineCause, RequestError};
use crate::engine::protocol::{Levels, MembersRequest, RequestBody};
use crate::executor::boxed_in_runtime;

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// How long a bootstrap normally takes to raise the level. A cluster that was founded before 0.1.4
/// does not show whether it is new, so its level must stay too low for this long.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct ClusterLevel {
    /// The highest level that a leader has reported.
    reported: watch::Sender<u32>,
    /// When this node first found the level too low.
    too_low_since: OnceLock<Instant>,
    /// Set once the log has named the voters that the bootstrap waits for.
    warning: OnceLock<()>,
}

/// Returns a lower bound of the cluster's feature level.
pub(crate) fn known_level(client: &Client) -> u32 {
    let reported = *client.level.reported.borrow();
    reported.max(client.links.required_level())
}

/// Returns whether the cluster has reached `level`, or an error if that is still undecided at
/// `deadline`.
pub(crate) async fn has_level(
    client: &Arc<Client>,
    level: u32,
    deadline: Instant,
) -> Result<bool, RequestError> {
    boxed_in_runtime(async {
        // The first response serves all the calls of a burst.
        let mut reported = client.level.reported.subscribe();
        tokio::select! {
            biased;
            _ = reported.wait_for(|reported| *reported >= level) => Ok(true),
            result = poll_level(client, level, deadline) => result,
        }
    })
    .await
}

/// Polls the leader until the cluster has reached `level`, or is known to stay below it.
async fn poll_level(
    client: &Arc<Client>,
    level: u32,
    deadline: Instant,
) -> Result<bool, RequestError> {
    let mut backoff = POLL_BACKOFF;
    loop {
        let levels = request_levels(client, deadline).await;
        if known_level(client) >= level {
            return Ok(true);
        }

        // A leader of the first release does not understand the request.
        let is_too_low = levels.is_ok() || client.min_voter_level() < level;
        let too_low_since = || client.level.too_low_since.get_or_init(Instant::now);
        let is_overdue = is_too_low && too_low_since().elapsed() >= BOOTSTRAP_TIMEOUT;

        // A level that is too low is final only if no bootstrap is about to raise it.
        let pending_bootstrap = match &levels {
            Ok(levels) if will_reach(client, levels, level) => Some(describe_bootstrap(levels)),
            _ => None,
        };
        if is_overdue {
            let Some(reason) = &pending_bootstrap else {
                return Ok(false);
            };
            let is_first_warning = client.level.warning.set(()).is_ok();
            if is_first_warning {
                tracing::warn!(reason, "expiring maps are not available yet");
            }
        }

        sleep_until(deadline.min(Instant::now() + backoff.next_delay())).await;
        if Instant::now() >= deadline {
            return Err(match (client.timeout_error(), pending_bootstrap) {
                (RequestError::Offline(OfflineCause::NoResponse), Some(reason)) => {
                    RequestError::Offline(OfflineCause::Bootstrapping(reason.into()))
                }
                (error, _) => error,
            });
        }
    }
}

/// Requests the feature levels from the leader, and caches the cluster's level.
async fn request_levels(client: &Arc<Client>, deadline: Instant) -> Result<Levels, RequestError> {
    let request = RequestBody::Members(MembersRequest::Levels);
    let levels = Levels::from_response(client.request(request, deadline).await?)?;

    client.level.reported.send_if_modified(|highest| {
        let is_higher = levels.network > *highest;
        *highest = levels.network.max(*highest);
        is_higher
    });
    Ok(levels)
}

/// Returns whether the bootstrap will raise the cluster to `level` without an operator.
fn will_reach(client: &Client, levels: &Levels, level: u32) -> bool {
    let network = client.links.local.identity().borrow().network;
    let founding_level = network.and_then(|network| network.founding_level());
    founding_level.is_some_and(|founding| founding >= level && levels.awaits_bootstrap(founding))
}

/// Describes what the bootstrap is waiting for.
fn describe_bootstrap(levels: &Levels) -> String {
    let missing = levels.members.iter().filter(|(_, level)| level.is_none());
    let missing: Vec<&str> = missing.map(|(name, _)| name.as_str()).collect();

    if missing.is_empty() {
        "the new cluster has not finished its bootstrap; if that persists, run `once upgrade \
         --finalize`"
            .into()
    } else {
        let names = missing.join(", ");
        format!("the new cluster needs these voters to finish its bootstrap: {names}")
    }
}
