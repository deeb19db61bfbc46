//! The client side of rolling upgrades: querying and raising the cluster's feature level.

use std::collections::BTreeMap;

use super::{AdminError, Network};
use crate::engine::protocol::{Levels, MembersRequest, RequestBody};
use crate::engine::state_machine::level::LEVEL;

/// The progress of a rolling upgrade.
///
/// Each release supports feature levels up to some maximum. The cluster's own level, which never
/// decreases, is what all its voters must support. Until it is raised, any voter can be rolled back
/// to the old release.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeStatus {
    /// The cluster's feature level.
    pub level: u32,
    /// The highest feature level that each voter supports, by name, or `None` if it is not
    /// connected.
    pub voters: BTreeMap<String, Option<u32>>,
}

impl UpgradeStatus {
    /// Returns the voters that are unreachable.
    pub fn missing(&self) -> Vec<&str> {
        self.names_where(|level| level.is_none())
    }

    /// Returns the voters that run an older release than another voter or this node.
    pub fn outdated(&self) -> Vec<&str> {
        let levels = self.voters.values().flatten().copied();
        let newest = levels.fold(LEVEL, u32::max);
        self.names_where(|level| level.is_some_and(|level| level < newest))
    }

    /// Returns `true` if [`Network::finalize_upgrade`] would raise the feature level.
    pub fn can_finalize(&self) -> bool {
        let is_ready = self.missing().is_empty() && self.outdated().is_empty();
        let mut levels = self.voters.values().flatten();
        is_ready && levels.any(|level| *level > self.level)
    }

    fn names_where(&self, predicate: impl Fn(Option<u32>) -> bool) -> Vec<&str> {
        let voters = self.voters.iter().filter(|(_, level)| predicate(**level));
        voters.map(|(name, _)| name.as_str()).collect()
    }
}

pub(super) async fn status(network: &Network) -> Result<UpgradeStatus, AdminError> {
    request(network, MembersRequest::Levels).await
}

pub(super) async fn finalize(network: &Network) -> Result<UpgradeStatus, AdminError> {
    let before = require_all_upgraded(status(network).await?)?;
    if !before.can_finalize() {
        return Ok(before);
    }

    let after = request(network, MembersRequest::RaiseLevel).await?;
    // The leader raises nothing if a voter has disconnected or been rolled back in the meantime.
    if after.level > before.level {
        Ok(after)
    } else {
        require_all_upgraded(after)
    }
}

/// Fails if a voter is unreachable or runs an older release.
fn require_all_upgraded(status: UpgradeStatus) -> Result<UpgradeStatus, AdminError> {
    let owned = |names: Vec<&str>| names.into_iter().map(String::from).collect();
    if !status.missing().is_empty() {
        return Err(AdminError::Missing(owned(status.missing())));
    }
    if !status.outdated().is_empty() {
        return Err(AdminError::Outdated(owned(status.outdated())));
    }
    Ok(status)
}

async fn request(network: &Network, request: MembersRequest) -> Result<UpgradeStatus, AdminError> {
    let levels: Levels = network.admin_request(RequestBody::Members(request)).await?;

    Ok(UpgradeStatus {
        level: levels.network,
        voters: levels.members.into_iter().collect(),
    })
}
