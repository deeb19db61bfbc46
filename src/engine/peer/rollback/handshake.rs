//! Refuses an old copy in the handshake, and sends it the record number that it lacks.
//!
//! An acceptor sends the number in `Refusal::RolledBack`. A dialer has no further message in the
//! handshake, so it sends the number as the reason for closing the connection.

use super::own_disk::is_own_disk_current;
use crate::engine::peer::link::handshake::VoterInfo;
use crate::engine::peer::link::registry::Links;
use crate::engine::peer::link::{Link, code};
use crate::engine::peer::refusal::Refusal;
use crate::engine::transport::{Closed, Connection};

/// The reason that goes with [`code::STALE_DISK`], followed by the number. It is part of the
/// protocol.
pub(crate) const STALE_DISK_REASON: &str =
    "the refused voter's disk is an old copy, which lacks record ";

/// Refuses a voter that presents a lower record number than this one remembers of it.
pub(crate) fn check_peer_disk(
    links: &Links,
    voter: &VoterInfo,
    incarnation: u64,
) -> Result<(), Refusal> {
    let store = links.local.store();
    let expected = store.map_or(0, |store| store.peer_synced(voter.id));

    // The same process may have reported a higher number on the link that this one replaces, which
    // is no rollback. A VM restored from a memory snapshot also keeps its incarnation, but loses
    // that link first.
    let old_link = links.link(voter.id);
    let is_same_process = old_link.is_some_and(|link| link.peer.incarnation == incarnation);

    if voter.synced < expected && !is_same_process {
        return Err(Refusal::RolledBack {
            actual: voter.synced,
            expected,
        });
    }
    Ok(())
}

/// Closes a connection to a voter whose log lacks record `expected`, and sends it that number.
///
/// The refused voter may have no other way to learn the number, because it may never dial this
/// voter. A copy from before the cluster grew is an example.
pub(crate) fn refuse_stale_disk(connection: &dyn Connection, expected: u64) {
    connection.close(code::STALE_DISK, &format!("{STALE_DISK_REASON}{expected}"));
}

/// Retires this voter if the peer has closed `link` by [`refuse_stale_disk`], and its own log
/// confirms the refusal.
pub(crate) fn check_refusal(links: &Links, link: &Link, closed: &Closed) {
    let is_refused_as_stale = closed.by_peer && closed.code == Some(code::STALE_DISK);
    if !link.is_between_voters() || !is_refused_as_stale {
        return;
    }

    if let Some(number) = closed.reason.strip_prefix(STALE_DISK_REASON)
        && let Ok(expected) = number.parse()
    {
        // This retires the voter if its log lacks the record.
        is_own_disk_current(links, expected);
    }
}
