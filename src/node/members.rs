//! How a node asks the leader about the members, and to change the voters.

use std::time::Duration;

use tokio::time::Instant;

use super::Network;
use crate::engine::client::{FromResponse, MembersResponse, NoAnswer, from_no_answer};
use crate::engine::peer::bootstrap::{MOST_LOST, have_most_lost};
use crate::engine::peer::{Denied, VoterListError};
use crate::engine::protocol::{Ask, MemberStatus, MembersAsk};
use crate::engine::raft::MembersRefused;
use crate::executor::sleep;

/// How long a new voter may take to answer after a start, the first or one while it catches up.
const START: Duration = Duration::from_secs(5);

const ASK_AGAIN: Duration = Duration::from_millis(100);

/// How often in a row most voters must seem to have lost their data.
const LOST_LOOKS: u32 = 10;

/// Why the members are not known, or not what was asked for.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembersError {
    /// The list of voters makes no sense.
    #[error(transparent)]
    VoterList(#[from] VoterListError),
    /// The leader refuses the change. The voters are the same as before.
    #[error(transparent)]
    Refused(#[from] MembersRefused),
    /// No leader answered within the network's write timeout. A change may still happen: ask for it
    /// again.
    #[error(
        "no majority of the voters answers; find the cause with `once status` or \
         Network::status, then try again"
    )]
    Offline,
    /// The ticket of this node does not allow it. Nothing was done.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The node was shut down.
    #[error("this node was shut down; start a new one")]
    NetworkDown,
    /// Most voters run with an empty disk. Nobody can be elected, so nobody can change the voters.
    #[error("{}", MOST_LOST)]
    MostLost,
}

debug_is_display!(MembersError);

from_no_answer!(MembersError);

/// Asks until the change has happened or is refused for good, or until nobody can make it.
pub(super) async fn change(
    network: &Network,
    ask: MembersAsk,
) -> Result<Vec<MemberStatus>, MembersError> {
    tokio::select! {
        biased;
        changed = ask_for_change(network, ask) => changed,
        () = until_most_lost(network) => Err(MembersError::MostLost),
    }
}

/// New members seem to be lost for a moment, until this node is linked to them anew.
async fn until_most_lost(network: &Network) {
    let mut seen = 0;
    while seen < LOST_LOOKS {
        sleep(ASK_AGAIN).await;
        seen = if have_most_lost(&network.node.links) {
            seen + 1
        } else {
            0
        };
    }
}

async fn ask_for_change(
    network: &Network,
    ask: MembersAsk,
) -> Result<Vec<MemberStatus>, MembersError> {
    let mut began_at = Instant::now();
    loop {
        let answer = self::ask(network, ask.clone()).await;
        let Err(MembersError::Refused(refused)) = &answer else {
            return answer;
        };
        let may_change = match refused {
            MembersRefused::NotCaughtUp => {
                began_at = Instant::now();
                true
            }
            MembersRefused::Busy
            | MembersRefused::NoAnswer { .. }
            | MembersRefused::NoNewDisk { .. } => began_at.elapsed() < START,
            _ => false,
        };
        if !may_change {
            return answer;
        }
        sleep(ASK_AGAIN).await;
    }
}

pub(super) async fn ask(
    network: &Network,
    ask: MembersAsk,
) -> Result<Vec<MemberStatus>, MembersError> {
    let deadline = Instant::now() + network.write_timeout();
    let asked = network.client().ask(Ask::Members(ask), deadline);
    let answer = network.down().run_until_cancelled(asked).await;
    let response = answer.unwrap_or(Err(NoAnswer::NetworkDown))?;
    let MembersResponse(members) = MembersResponse::from_response(response)?;
    Ok(members?)
}
