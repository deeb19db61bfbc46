//! What this node knows about the cluster's feature level. The level never decreases, so a cached
//! value is a lower bound.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Client, FromResponse, RequestError};
use crate::engine::protocol::{Levels, MembersRequest, RequestBody};
use crate::executor::boxed_in_runtime;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Client {
    /// Returns a lower bound of the cluster's feature level.
    pub(crate) fn known_level(&self) -> u32 {
        let reported = self.reported_level.load(Ordering::Relaxed);
        reported.max(self.links.required_level())
    }

    /// Waits until the cluster has reached `level`. Returns `false` if it was still lower when
    /// `deadline` passed, and an error if that is unknown.
    pub(crate) async fn wait_for_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> Result<bool, RequestError> {
        boxed_in_runtime(async {
            let mut result = Err(RequestError::Offline);
            while Instant::now() < deadline {
                let request = self.request(RequestBody::Members(MembersRequest::Levels), deadline);
                if let Ok(levels) = request.await.and_then(Levels::from_response) {
                    self.reported_level
                        .fetch_max(levels.network, Ordering::Relaxed);
                    result = Ok(false);
                } else if self.min_voter_level() < level {
                    // A leader of the first release does not understand the request.
                    result = Ok(false);
                }
                if self.known_level() >= level {
                    return Ok(true);
                }
                sleep(POLL_INTERVAL).await;
            }
            result
        })
        .await
    }
}
