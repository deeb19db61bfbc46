//! The guard against a second cluster: what a voter with an empty disk may do.
//!
//! If every voter has lost its disk, nothing on the machines remembers the cluster. An empty voter
//! is therefore *guarded*: it refuses to bootstrap unless it has a
//! [permit](super::control::permit). A bootstrap is unanimous, so one voter that refuses it is
//! enough.
//!
//! A guarded voter still joins a cluster whose proposal it accepted earlier, because the proposer
//! may have committed and would otherwise lack a quorum. It also accepts invitations.

use std::fmt;

use super::link::registry::Links;
use crate::id::NodeId;

/// What a voter does when it starts with an empty data directory. See
/// [`NetworkBuilder::empty_disk`](crate::NetworkBuilder::empty_disk).
///
/// | Value | All voters are empty | The others have a quorum |
/// |---|---|---|
/// | `Wait` | It waits for a restore or a [first start](crate::NetworkBuilder::bootstrap) | It waits for an operator to replace it |
/// | `Rejoin` | As with `Wait` | It is replaced automatically |
/// | `Bootstrap` | A new cluster starts | As with `Wait` |
///
/// A voter whose data is in memory, on tmpfs or in a container's writable layer on overlayfs founds
/// or joins a cluster only with `Bootstrap`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EmptyDisk {
    /// Bootstraps a new cluster if every listed voter is empty and has this value. That suits only
    /// disposable clusters, because the loss of all disks starts a second cluster, in which cells
    /// get new values and tasks run again.
    Bootstrap,
    /// Never bootstraps a cluster by itself, and waits for
    /// [`Network::replace_voter`](crate::Network::replace_voter). Use it with volumes that outlive
    /// their machines.
    #[default]
    Wait,
    /// Never bootstraps a cluster by itself, and asks to replace the lost disk of the voter with
    /// its name and address. The Raft leader does so once that disk has been unresponsive for a
    /// minute, if it reaches the empty voter directly at that address. Use it with disks that are
    /// lost with their machines.
    ///
    /// A wrong path or a volume that mounts late looks like a lost disk, and the real disk is then
    /// refused permanently.
    Rejoin,
}

impl EmptyDisk {
    /// The names of the values, as a message lists them.
    #[doc(hidden)]
    pub const NAMES: &str = "bootstrap, wait or rejoin";

    /// Returns the value that an environment variable or a flag names.
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "bootstrap" => Some(Self::Bootstrap),
            "wait" => Some(Self::Wait),
            "rejoin" => Some(Self::Rejoin),
            _ => None,
        }
    }
}

/// Where a voter's settings come from, so that its advice names one that it reads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ConfiguredBy {
    /// The methods of `NetworkBuilder`.
    #[default]
    Builder,
    /// The `RAFT_ONCE_*` environment variables.
    Environment,
    /// The flags and environment variables of `once serve`.
    Command,
}

/// A voter's settings, with what it knows about its storage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Guard {
    pub(crate) setting: EmptyDisk,
    /// The ID of the empty data directory with which a cluster may start.
    pub(crate) bootstrap_id: Option<NodeId>,
    pub(crate) configured_by: ConfiguredBy,
    /// Describes the voter's file system if its contents are lost with the process, the container
    /// or on reboot.
    pub(crate) temporary_storage: Option<&'static str>,
}

#[cfg(test)]
impl Guard {
    /// The guard of a voter that bootstraps by itself.
    pub(crate) const NONE: Self = Self {
        setting: EmptyDisk::Bootstrap,
        bootstrap_id: None,
        configured_by: ConfiguredBy::Builder,
        temporary_storage: None,
    };
}

/// Whether a voter wants to replace its old disk automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consent {
    Given,
    /// Its setting is not `rejoin`.
    NotConfigured,
    /// Every restart would lose the disk again, and a rollout would move all voters to such disks.
    TemporaryStorage(&'static str),
    /// It cannot know to which cluster it belongs.
    SeveralClusters,
}

/// Formats the end of the message of an empty voter, which has already named the commands.
impl fmt::Display for Consent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotConfigured => Ok(()),
            Self::Given => f.write_str(
                ". With `rejoin`, the Raft leader replaces a lost disk by itself after a minute, \
                 and `once members` shows what prevents that",
            ),
            Self::TemporaryStorage(kind) => write!(
                f,
                ". First give this voter a persistent volume, because it joins no cluster while \
                 its data is on temporary storage ({kind})"
            ),
            Self::SeveralClusters => f.write_str(
                ". It does not rejoin by itself, because it reaches voters of different clusters",
            ),
        }
    }
}

/// Returns this voter's guard, or `None` on an observer.
pub(super) fn local_guard(links: &Links) -> Option<Guard> {
    links.config.voter.as_ref().map(|voter| voter.guard)
}

/// Describes the temporary storage on which this voter neither founds nor joins a cluster.
pub(super) fn local_obstacle(links: &Links) -> Option<&'static str> {
    let guard = local_guard(links)?;
    let is_disposable = guard.setting == EmptyDisk::Bootstrap;
    guard.temporary_storage.filter(|_| !is_disposable)
}

/// Returns whether this voter refuses to bootstrap a cluster.
pub(super) fn is_guarded(links: &Links) -> bool {
    let needs_permit = |guard: Guard| guard.setting != EmptyDisk::Bootstrap;
    local_guard(links).is_some_and(needs_permit) && !links.permit.is_valid()
}

/// Returns whether this voter wants to replace its old disk. The leader also asks a learner, whose
/// setting must still decide whether it is promoted.
pub(super) fn local_consent(links: &Links) -> Consent {
    if let Some(kind) = local_obstacle(links) {
        return Consent::TemporaryStorage(kind);
    }
    if local_guard(links).is_none_or(|guard| guard.setting != EmptyDisk::Rejoin) {
        return Consent::NotConfigured;
    }

    // A voter that has not joined is linked to the voters of any cluster, whereas a learner only
    // records that it has refused the others.
    let peers = links.peers();
    let voters = peers.iter().filter(|peer| peer.is_voter());
    let mut clusters: Vec<_> = voters.filter_map(|voter| voter.network).collect();
    clusters.dedup();

    if clusters.len() > 1 || !links.foreign_voters().is_empty() {
        Consent::SeveralClusters
    } else {
        Consent::Given
    }
}

/// Returns whether this voter reaches every voter of its list, and no voter has a cluster.
pub(super) fn are_all_empty(links: &Links) -> bool {
    let local = links.local.identity().borrow().clone();
    let is_reached = |name: &String| *name == local.name || links.peer_named(name).is_some();

    let peers = links.peers();
    let mut voters = peers.iter().filter(|peer| peer.is_voter());

    local.network.is_none()
        && links.configured_names().iter().all(is_reached)
        && voters.all(|voter| voter.network.is_none())
}
