//! The client side of membership queries and changes. A change is idempotent, so it is polled until
//! the leader reports a final result.

use std::time::Duration;

use tokio::time::Instant;

use super::{AdminError, Network};
use crate::engine::client::MembersResponse;
use crate::engine::peer::bootstrap::wait_reason::has_quorum_lost_data;
use crate::engine::protocol::{MemberStatus, MembersRequest, RequestBody};
use crate::engine::raft::MembersRefused;
use crate::executor::sleep;

/// How long a new voter may take to respond after it starts, or restarts while catching up.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How many consecutive polls must indicate quorum loss before it is reported.
const QUORUM_LOSS_POLLS: u32 = 10;

/// Requests a change until it completes or is rejected permanently, or quorum loss makes it
/// impossible.
pub(super) async fn change(
    network: &Network,
    request: MembersRequest,
) -> Result<Vec<MemberStatus>, AdminError> {
    tokio::select! {
        biased;
        result = request_with_retry(network, request) => result,
        () = wait_for_quorum_loss(network) => Err(AdminError::MostLost),
    }
}

/// Waits until quorum loss has persisted for several polls. New members briefly look empty until
/// this node reconnects to them.
async fn wait_for_quorum_loss(network: &Network) {
    let mut consecutive = 0;
    while consecutive < QUORUM_LOSS_POLLS {
        sleep(POLL_INTERVAL).await;
        if has_quorum_lost_data(&network.node.links) {
            consecutive += 1;
        } else {
            consecutive = 0;
        }
    }
}

/// Repeats the request while new voters catch up. A busy leader or a missing voter is retried only
/// for `STARTUP_TIMEOUT` after the last progress.
async fn request_with_retry(
    network: &Network,
    request: MembersRequest,
) -> Result<Vec<MemberStatus>, AdminError> {
    let mut last_progress_at = Instant::now();
    let mut has_begun = false;

    loop {
        let result = self::send_request(network, request.clone()).await;
        let Err(AdminError::Members(refusal)) = &result else {
            return result;
        };

        let is_transient = match refusal {
            MembersRefused::NotCaughtUp => {
                last_progress_at = Instant::now();
                has_begun = true;
                true
            }
            // The change that keeps the leader busy may be this one, so report an unknown outcome
            // instead of a refusal.
            MembersRefused::Busy if has_begun && last_progress_at.elapsed() >= STARTUP_TIMEOUT => {
                return Err(AdminError::NO_RESPONSE);
            }
            MembersRefused::Busy
            | MembersRefused::NoAnswer { .. }
            | MembersRefused::NoNewDisk { .. } => last_progress_at.elapsed() < STARTUP_TIMEOUT,
            _ => false,
        };

        if !is_transient {
            return result;
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn send_request(
    network: &Network,
    request: MembersRequest,
) -> Result<Vec<MemberStatus>, AdminError> {
    let MembersResponse(members) = network.admin_request(RequestBody::Members(request)).await?;
    Ok(members?)
}
