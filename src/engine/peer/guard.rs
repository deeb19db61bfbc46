//! The guard against a second cluster: what a voter with an empty disk may do.
//!
//! If every voter has lost its disk, nothing on the machines remembers the cluster, so only the
//! configuration can. A bootstrap is unanimous, and one voter that refuses it is therefore enough.
//!
//! A guarded voter still joins a cluster whose proposal it accepted earlier, because the proposer
//! may have committed and would otherwise lack a quorum. It also accepts invitations.

use std::collections::BTreeSet;
use std::fmt;

use super::link::registry::Links;

/// What a voter does when it starts with an empty data directory. See
/// [`NetworkBuilder::empty_disk`](crate::NetworkBuilder::empty_disk).
///
/// | Value | All voters are empty | The others have a quorum |
/// |---|---|---|
/// | `Bootstrap` | A new cluster starts | It waits for an operator to replace it |
/// | `Wait` | No cluster starts | It waits for an operator to replace it |
/// | `Rejoin` | No cluster starts | It is replaced automatically |
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EmptyDisk {
    /// Bootstraps a new cluster if every listed voter is empty and has this value. The first start
    /// needs it. Later, the loss of all disks would start a second cluster, in which cells get new
    /// values and tasks run again.
    #[default]
    Bootstrap,
    /// Never bootstraps a cluster, and waits for
    /// [`Network::replace_voter`](crate::Network::replace_voter). Use it with volumes that outlive
    /// their machines.
    Wait,
    /// Never bootstraps a cluster, and asks to replace the lost disk of the voter with its name and
    /// address. The Raft leader does so once that disk has been unresponsive for a minute. Use it
    /// with disks that are lost with their machines.
    ///
    /// A wrong path or a volume that mounts late looks like a lost disk, and the real disk is then
    /// refused permanently. A voter whose data is in memory, on tmpfs or in a container's writable
    /// layer only waits.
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

/// A voter's setting, with what it knows about its storage.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Guard {
    pub(crate) setting: EmptyDisk,
    /// Describes the voter's file system if its contents are lost with the process, the container
    /// or on reboot.
    pub(crate) temporary_storage: Option<&'static str>,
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
                ". With `rejoin`, a Raft leader of 0.1.8 or later replaces a lost disk by itself \
                 after a minute, and `once members` shows what prevents that",
            ),
            Self::TemporaryStorage(kind) => write!(
                f,
                ". It does not rejoin by itself, because its data directory is on a temporary file \
                 system ({kind}): give it a persistent volume instead of running that command"
            ),
            Self::SeveralClusters => f.write_str(
                ". It does not rejoin by itself, because it reaches voters of different clusters",
            ),
        }
    }
}

fn local_guard(links: &Links) -> Guard {
    let voter = links.config.voter.as_ref();
    voter.map(|voter| voter.guard).unwrap_or_default()
}

/// Returns whether this voter refuses to bootstrap a cluster.
pub(super) fn is_guarded(links: &Links) -> bool {
    local_guard(links).setting != EmptyDisk::Bootstrap
}

/// Returns whether this voter wants to replace its old disk. The leader also asks a learner, whose
/// setting must still decide whether it is promoted.
pub(super) fn local_consent(links: &Links) -> Consent {
    let guard = local_guard(links);
    if guard.setting != EmptyDisk::Rejoin {
        return Consent::NotConfigured;
    }
    if let Some(kind) = guard.temporary_storage {
        return Consent::TemporaryStorage(kind);
    }

    // A voter that has not joined is linked to the voters of any cluster, whereas a learner only
    // records that it has refused the others.
    let peers = links.peers();
    let voters = peers.iter().filter(|peer| peer.is_voter());
    let clusters: BTreeSet<_> = voters.filter_map(|voter| voter.network).collect();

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
