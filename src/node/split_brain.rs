//! The split-brain guard for a voter whose stored membership contains only itself.
//!
//! Such a voter is its own quorum, so Raft cannot stop it from leading while another cluster
//! decides the same cells. The guard queries the other listed voters, and handles two cases:
//!
//! - Its disk was rolled back, and the cluster has grown since. The voter stops.
//! - Other listed voters belong to another cluster, because each bootstrapped separately or a
//!   backup was restored on each machine. The voter waits until an operator has chosen one cluster.

use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::peer::bootstrap::wait_reason::WaitReason;
use crate::engine::peer::{
    Links, set_closed_to_observers, wait_for_rollback_detection, wait_for_split_brain,
    wait_for_split_brain_resolution,
};
use crate::engine::raft::{Members, Raft};
use crate::id::NodeId;

const ROLLED_BACK: &str = "another voter reports that the disk of this voter was rolled back; if \
    the cluster has grown since, empty the data directory, start the voter, and run `once members \
    replace`";

/// How long a sole voter waits for the other listed voters before it leads.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);

fn is_sole_voter(members: &Members, local_id: NodeId) -> bool {
    let mut configs = members.voters.iter();
    !members.voters.is_empty()
        && configs.all(|voters| voters.len() == 1 && voters.contains(&local_id))
}

/// Gives the other listed voters time to respond before a sole voter starts Raft. Returns a reason
/// if it must stop instead.
///
/// This must run before the voter writes anything, because new log records would make a rolled-back
/// disk look current.
pub(super) async fn check_before_start(
    links: &Links,
    members: &Members,
    wait_tx: &watch::Sender<WaitReason>,
) -> Option<String> {
    let local_name = links.local_member().map(|member| member.name);
    let mut others = links.configured_names();
    others.retain(|name| Some(name) != local_name.as_ref());
    if others.is_empty() || !is_sole_voter(members, links.local_id()) {
        return None;
    }
    set_closed_to_observers(links, true);
    loop {
        let all_connected = async {
            let mut changes = links.changes();
            let is_connected = |name: &String| links.peer_named(name).is_some();
            while !others.iter().all(is_connected) && changes.changed().await.is_ok() {}
        };
        let conflict = tokio::select! {
            biased;
            () = wait_for_rollback_detection(links) => return Some(ROLLED_BACK.into()),
            foreign_voters = wait_for_split_brain(links) => WaitReason::SplitBrain(foreign_voters),
            _ = timeout(DISCOVERY_TIMEOUT, all_connected) => break,
        };
        tracing::error!("{conflict}");
        tokio::select! {
            biased;
            () = wait_for_rollback_detection(links) => return Some(ROLLED_BACK.into()),
            () = wait_for_split_brain_resolution(links, wait_tx) => {}
        }
        wait_tx.send_replace(WaitReason::Nothing);
    }
    set_closed_to_observers(links, false);
    None
}

/// Waits until a peer that connects after the start reveals a rollback or a split brain, and
/// returns why this voter must stop.
pub(super) async fn wait_for_fatal_conflict(links: &Links, raft: &Raft) -> String {
    // A voter with other members needs their votes, so Raft already protects it.
    let wait_until_sole_voter = async || {
        let mut status = raft.status();
        let sole_voter = status.wait_for(|status| is_sole_voter(&status.members, links.local_id()));
        if sole_voter.await.is_err() {
            // The Raft core has stopped, and the caller reports its error instead.
            std::future::pending::<()>().await;
        }
    };
    let rollback = async {
        wait_for_rollback_detection(links).await;
        wait_until_sole_voter().await;
    };
    let split_brain = async {
        loop {
            wait_for_split_brain(links).await;
            wait_until_sole_voter().await;
            // The foreign voters may have joined this cluster in the meantime.
            if let Some(others) = wait_for_split_brain(links).now_or_never() {
                return WaitReason::SplitBrain(others).to_string();
            }
        }
    };
    tokio::select! {
        biased;
        () = rollback => ROLLED_BACK.into(),
        reason = split_brain => reason,
    }
}
