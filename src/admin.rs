//! Types for operating a cluster: status, metrics, membership, upgrades, permissions and limits.
//!
//! | You want to | Start with |
//! |---|---|
//! | see the health of a node and its voters | [`Network::status`], which returns a [`NetworkStatus`] |
//! | add, remove or replace voters | [`Network::set_voters`], [`Network::replace_voter`] |
//! | finish a rolling upgrade | [`Network::finalize_upgrade`] |
//! | restrict what a client may do | [`Network::ticket_for`], with a [`TicketScope`] |
//! | bound what clients can take from a voter | [`Limits`] |
//! | save and restore the data | [`backup`](crate::backup) |

#[cfg(doc)]
use crate::node::Network;

pub use crate::engine::peer::{
    BrokenLink, Denied, Permission, ScopeError, TicketScope, VoterListError,
};
pub use crate::id::{GroupId, NodeId, UniqueId};
pub use crate::limits::{JobRules, Limits};
pub use crate::metrics::{Histogram, Metrics};
pub use crate::node::{
    AdminError, CellStatus, MemberRole, MemberStatus, MembersRefused, NetworkStatus, Role,
    TicketRefused, TicketStatus, UpgradeStatus, VoterHealth, VoterStatus,
};
pub use crate::once::{DecidedCell, DecidedCells};
