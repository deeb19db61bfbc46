//! The client side of membership queries and changes. A change is idempotent, so it is polled until
//! the leader reports a final result.

use std::time::Duration;

use tokio::time::Instant;

use super::Network;
use crate::engine::client::{FromResponse, MembersResponse};
use crate::engine::node_state::{RequestError, impl_from_request_error};
use crate::engine::peer::bootstrap::wait_reason::{has_quorum_lost_data, quorum_loss_message};
use crate::engine::peer::{Denied, VoterListError};
use crate::engine::protocol::{MemberStatus, MembersRequest, RequestBody};
use crate::engine::raft::MembersRefused;
use crate::executor::sleep;

/// How long a new voter may take to respond after it starts, or restarts while catching up.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How many consecutive polls must indicate quorum loss before it is reported.
const QUORUM_LOSS_POLLS: u32 = 10;

/// Error returned when listing or changing the members.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembersError {
    /// The voter list is invalid.
    #[error(transparent)]
    VoterList(#[from] VoterListError),
    /// The leader rejected the change. The voters are unchanged.
    #[error(transparent)]
    Refused(#[from] MembersRefused),
    /// No leader responded within the write timeout. A change may still take effect, so retry it.
    #[error(
        "no quorum is reachable; find the cause with `once status` or \
         Network::status, then try again"
    )]
    Offline,
    /// This node's ticket does not permit the operation. Nothing was changed.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The node was shut down.
    #[error("this node was shut down or has failed; check its status, then start a new one")]
    NetworkDown,
    /// Quorum loss: most voters are running with an empty disk, so no leader can be elected to
    /// change the membership.
    #[error("{}", quorum_loss_message())]
    MostLost,
}

debug_is_display!(MembersError);

impl_from_request_error!(MembersError);

/// Requests a change until it completes or is rejected permanently, or quorum loss makes it
/// impossible.
pub(super) async fn change(
    network: &Network,
    request: MembersRequest,
) -> Result<Vec<MemberStatus>, MembersError> {
    tokio::select! {
        biased;
        result = request_with_retry(network, request) => result,
        () = wait_for_quorum_loss(network) => Err(MembersError::MostLost),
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
) -> Result<Vec<MemberStatus>, MembersError> {
    let mut last_progress_at = Instant::now();
    let mut has_begun = false;

    loop {
        let result = self::send_request(network, request.clone()).await;
        let Err(MembersError::Refused(refusal)) = &result else {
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
                return Err(MembersError::Offline);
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
) -> Result<Vec<MemberStatus>, MembersError> {
    let deadline = Instant::now() + network.write_timeout();
    let call = network
        .client()
        .request(RequestBody::Members(request), deadline);

    let result = network.stop_token().run_until_cancelled(call).await;
    let response = result.unwrap_or(Err(RequestError::NetworkDown))?;
    let MembersResponse(members) = MembersResponse::from_response(response)?;
    Ok(members?)
}
