//! Decides whether the cluster has room for new data: whether the voters whose disks have some are
//! a quorum. `leader::new_data` says which commands need it. A voter whose data directory is
//! missing has none, because it stops when its log needs a new file, perhaps with the only copy.
//!
//! Writes can outrun any timer, so each assessment grants a *credit*, which is a small part of the
//! room. A command takes its size from that, at the cost of one atomic operation, and waits for the
//! next assessment only if the credit is used up. Nothing is stored, so writes resume as soon as an
//! assessment finds room.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::Server;
use super::health::{DiskHealthReport, DiskHealthRequest, HealthRequest};
use crate::engine::raft::{Members, Raft};
use crate::engine::storage::DiskSpace;
use crate::id::NodeId;

/// The bounds of the time between two assessments. The shorter one lets the commands of the last
/// credit reach the disks before those are measured again.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// How long an assessment waits for a voter, whose earlier report counts otherwise.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// The credit is the room divided by this. A value is stored twice, raises the reserve of a small
/// cluster by as much, and three voters may share one disk.
const ROOM_PER_CREDIT: u64 = 8;

/// The smallest credit, so that the last bytes of room are not handed out in ever smaller parts.
const CREDIT_MIN: u64 = 256 * 1024;

/// The room of a voter that reports none, because its platform does not measure it.
const UNLIMITED: u64 = u64::MAX;

/// What one voter can take.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Room {
    Bytes(u64),
    NoDirectory,
}

impl Room {
    /// Returns `None` if the voter does not measure its disk.
    fn of(space: Option<DiskSpace>, is_data_dir_missing: bool) -> Option<Self> {
        if is_data_dir_missing {
            return Some(Self::NoDirectory);
        }
        space.map(|space| Self::Bytes(space.room()))
    }

    fn bytes(self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::NoDirectory => 0,
        }
    }
}

#[derive(Default)]
pub(super) struct RoomGate {
    credit: AtomicU64,
    /// The result of each assessment.
    is_full: watch::Sender<bool>,
    /// Requests an assessment.
    exhausted: Arc<Notify>,
}

impl RoomGate {
    /// Takes `bytes` from the credit, unless none is left.
    pub(super) fn try_charge(&self, bytes: u64) -> bool {
        let charge = |credit: u64| (credit > 0).then(|| credit.saturating_sub(bytes));
        self.credit.try_update(Relaxed, Relaxed, charge).is_ok()
    }

    /// Waits until `bytes` are taken from the credit. Returns `false` if the cluster is full.
    pub(super) async fn charge(&self, bytes: u64) -> bool {
        let mut assessments = self.is_full.subscribe();
        loop {
            let is_full = *assessments.borrow_and_update();
            if self.try_charge(bytes) {
                return true;
            }
            if is_full {
                return false;
            }

            self.exhausted.notify_one();
            // This cannot fail, because `self` owns the sender.
            let _ = assessments.changed().await;
        }
    }

    fn publish(&self, room: u64, is_full: bool) {
        let credit = match room {
            0 => 0,
            _ => (room / ROOM_PER_CREDIT).max(CREDIT_MIN),
        };
        self.credit.store(credit, Relaxed);
        self.is_full.send_replace(is_full);
    }
}

/// Assesses the room for as long as the server exists.
pub(super) async fn run_room_monitor(server: Weak<Server>) {
    let mut rooms = BTreeMap::new();
    let mut was_full = false;

    while let Some(server) = server.upgrade() {
        let Some(raft) = server.raft() else { return };
        let own = Room::of(raft.measure_disk().await, raft.is_data_dir_missing());

        // A follower goes by its own disk, so that its first writes as the leader need not wait for
        // a dead voter's report. It refuses nothing without the others' reports.
        let mut of_quorum = None;
        if let Some(own) = own.filter(|_| raft.is_leader()) {
            rooms = collect_rooms(&server, raft, &rooms).await;
            rooms.insert(server.local_id, own);

            let bytes = rooms.iter().map(|(id, room)| (*id, room.bytes())).collect();
            of_quorum = room_of_quorum(&raft.members(), &bytes);
        }

        let is_full = of_quorum == Some(0);
        let room = of_quorum.or(own.map(Room::bytes)).unwrap_or(UNLIMITED);
        server.room.publish(room, is_full);
        if of_quorum.is_some() && std::mem::replace(&mut was_full, is_full) != is_full {
            log_change(is_full, &rooms);
        }

        let exhausted = server.room.exhausted.clone();
        drop(server);
        sleep(INTERVAL_MIN).await;
        let _ = timeout(INTERVAL_MAX - INTERVAL_MIN, exhausted.notified()).await;
    }
}

fn log_change(is_full: bool, rooms: &BTreeMap<NodeId, Room>) {
    if !is_full {
        tracing::warn!("the voters' disks have room again, so new data is accepted");
    } else if rooms.values().any(|room| *room == Room::NoDirectory) {
        tracing::error!(
            "too few voters have a data directory with room, so new data is refused; run `once \
             backup` now, and then `once status`"
        );
    } else {
        tracing::error!(
            "the voters' disks are nearly full, so new data is refused; enlarge those that \
             `once status` names"
        );
    }
}

/// Returns the room of each other voter that is connected.
async fn collect_rooms(
    server: &Server,
    raft: &Raft,
    earlier: &BTreeMap<NodeId, Room>,
) -> BTreeMap<NodeId, Room> {
    let members = raft.members();
    let voters = members.nodes.keys().filter(|id| members.is_voter(**id));
    let peers = voters.filter_map(|id| server.links.peer(*id));

    let rooms = peers.map(async |peer| {
        let reported = request_room(server, peer.id).await;
        let room = reported.or_else(|| earlier.get(&peer.id).copied())?;
        Some((peer.id, room))
    });
    join_all(rooms).await.into_iter().flatten().collect()
}

async fn request_room(server: &Server, voter: NodeId) -> Option<Room> {
    let base = HealthRequest {
        committed: 0,
        probe: false,
    };
    let request = DiskHealthRequest {
        base,
        measure: true,
    };

    let call = server.links.call(voter, request.encode());
    let response = timeout(REPORT_TIMEOUT, call).await.ok()?.ok()?;

    let report = DiskHealthReport::decode(&response).ok()?;
    let room = Room::of(report.space, report.is_data_dir_missing);
    Some(room.unwrap_or(Room::Bytes(UNLIMITED)))
}

/// Returns the most room that a whole quorum has, or `None` if `rooms` covers no quorum.
fn room_of_quorum(members: &Members, rooms: &BTreeMap<NodeId, u64>) -> Option<u64> {
    let has_quorum = |room: &u64| members.is_quorum(|id| rooms.get(id) >= Some(room));
    rooms.values().copied().filter(has_quorum).max()
}

#[cfg(test)]
mod tests;
