//! What this node knows about the cluster's feature level. The level never decreases, so a cached
//! value is a lower bound.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Client, FromResponse, RequestError};
use crate::engine::protocol::{Levels, MembersRequest, RequestBody};
use crate::executor::boxed_in_runtime;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a level must stay too low before that is reported, because a new cluster raises its
/// level only after it has started.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct ClusterLevel {
    /// The highest level that a leader has reported.
    reported: watch::Sender<u32>,
    /// When this node first found the level too low.
    too_low_since: OnceLock<Instant>,
}

/// Returns a lower bound of the cluster's feature level.
pub(crate) fn known_level(client: &Client) -> u32 {
    let reported = *client.level.reported.borrow();
    reported.max(client.links.required_level())
}

/// Returns whether the cluster has reached `level`, or an error if that is unknown at `deadline`.
pub(crate) async fn has_level(
    client: &Arc<Client>,
    level: u32,
    deadline: Instant,
) -> Result<bool, RequestError> {
    boxed_in_runtime(async {
        while Instant::now() < deadline {
            let request = client.request(RequestBody::Members(MembersRequest::Levels), deadline);
            let mut reported = client.level.reported.subscribe();
            // The first response serves all the calls of a burst.
            let response = tokio::select! {
                biased;
                _ = reported.wait_for(|reported| *reported >= level) => return Ok(true),
                response = request => response,
            };
            let is_known = match response.and_then(Levels::from_response) {
                Ok(levels) => {
                    let raise = |highest: &mut u32| *highest = levels.network.max(*highest);
                    client.level.reported.send_modify(raise);
                    true
                }
                // A leader of the first release does not understand the request.
                Err(_) => client.min_voter_level() < level,
            };
            if known_level(client) >= level {
                return Ok(true);
            }
            let too_low_since = || client.level.too_low_since.get_or_init(Instant::now);
            if is_known && too_low_since().elapsed() >= BOOTSTRAP_TIMEOUT {
                return Ok(false);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(RequestError::Offline)
    })
    .await
}
