//! How an operator ends an upgrade of the voters.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Network;
use crate::engine::client::{FromResponse, NoAnswer, from_no_answer};
use crate::engine::peer::Denied;
use crate::engine::protocol::{Ask, Levels, MembersAsk};
use crate::engine::state_machine::level::{FIRST, LEVEL};
use crate::executor::{sleep, timeout};

/// How long a new observer may need to meet all voters.
const MEET_WITHIN: Duration = Duration::from_secs(2);

const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// How far the voters are upgraded.
///
/// Each release understands a level. The network has one, too: what all its voters must understand,
/// for good. While the network has the old level, each voter can go back to the old release.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeStatus {
    /// The level of the network.
    pub level: u32,
    /// The newest level that each voter understands, by its name. `None`: it is not linked.
    pub voters: BTreeMap<String, Option<u32>>,
}

impl UpgradeStatus {
    /// The voters that do not answer.
    pub fn missing(&self) -> Vec<&str> {
        self.names(|level| level.is_none())
    }

    /// The voters that run an older release than others, or than this node.
    pub fn outdated(&self) -> Vec<&str> {
        let levels = self.voters.values().flatten().copied();
        let newest = levels.fold(LEVEL, u32::max);
        self.names(|level| level.is_some_and(|level| level < newest))
    }

    /// Whether [`Network::finalize_upgrade`] would raise the level.
    pub fn can_finalize(&self) -> bool {
        let is_ready = self.missing().is_empty() && self.outdated().is_empty();
        is_ready
            && self
                .voters
                .values()
                .flatten()
                .any(|level| *level > self.level)
    }

    fn names(&self, is_meant: impl Fn(Option<u32>) -> bool) -> Vec<&str> {
        let voters = self.voters.iter().filter(|(_, level)| is_meant(**level));
        voters.map(|(name, _)| name.as_str()).collect()
    }
}

/// Why an upgrade is not finalized, or how far it is cannot be told.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpgradeError {
    /// These voters do not answer. They could run an older release, which would stop for good.
    #[error(
        "these voters do not answer: {}. Start them, or replace them: see `once status`",
        .0.join(", ")
    )]
    Missing(Vec<String>),
    /// These voters run an older release. Nothing was done.
    #[error("these voters run an older release: {}. Upgrade them first", .0.join(", "))]
    Outdated(Vec<String>),
    /// No leader answered in time. The upgrade may be finalized all the same: ask again, and do not
    /// go back to an older release before you have an answer.
    #[error(
        "no majority of the voters answers; try again, and keep the new release on all voters until \
         there is an answer"
    )]
    Offline,
    /// The ticket of this node does not allow it. Nothing was done.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The node was shut down.
    #[error("this node was shut down; start a new one")]
    NetworkDown,
}

debug_is_display!(UpgradeError);

from_no_answer!(UpgradeError);

pub(super) async fn status(network: &Network) -> Result<UpgradeStatus, UpgradeError> {
    let answer = ask(network, MembersAsk::Levels).await;
    if answer != Err(UpgradeError::Offline) {
        return answer;
    }
    // A leader of the first release does not know the question. Then the network has this level.
    let all_known = async {
        while !has_met_all(network) {
            sleep(LOOK_AGAIN).await;
        }
    };
    let _ = timeout(MEET_WITHIN, all_known).await;
    let seen = seen_from_here(network);
    if seen.voters.values().any(|level| *level == Some(FIRST)) {
        Ok(seen)
    } else {
        answer
    }
}

/// Each voter is linked, or it is known why not.
fn has_met_all(network: &Network) -> bool {
    let voters = network.status().voters;
    voters
        .iter()
        .all(|voter| voter.linked || voter.error.is_some())
}

pub(super) async fn finalize(network: &Network) -> Result<UpgradeStatus, UpgradeError> {
    let status = status(network).await?;
    let owned = |names: Vec<&str>| names.into_iter().map(String::from).collect();
    if !status.missing().is_empty() {
        return Err(UpgradeError::Missing(owned(status.missing())));
    }
    if !status.outdated().is_empty() {
        return Err(UpgradeError::Outdated(owned(status.outdated())));
    }
    if status.can_finalize() {
        ask(network, MembersAsk::RaiseLevel).await
    } else {
        Ok(status)
    }
}

async fn ask(network: &Network, ask: MembersAsk) -> Result<UpgradeStatus, UpgradeError> {
    let deadline = Instant::now() + network.write_timeout();
    let asked = network.client().ask(Ask::Members(ask), deadline);
    let answer = network.down().run_until_cancelled(asked).await;
    let levels = Levels::from_response(answer.unwrap_or(Err(NoAnswer::NetworkDown))?)?;
    Ok(UpgradeStatus {
        level: levels.network,
        voters: levels.members.into_iter().collect(),
    })
}

/// What the voters have told this node when they were linked.
fn seen_from_here(network: &Network) -> UpgradeStatus {
    let links = &network.node.links;
    let own = links.own_member().map(|own| own.name);
    let voters = links.voters().into_iter().map(|voter| {
        let level = if own.as_ref() == Some(&voter.name) {
            Some(LEVEL)
        } else {
            let peer = links.peer_named(&voter.name);
            let member = peer.filter(|found| found.network.is_some());
            member.map(|found| found.level)
        };
        (voter.name, level)
    });
    UpgradeStatus {
        level: FIRST,
        voters: voters.collect(),
    }
}
