//! The split-brain guard for a voter whose stored membership contains only itself.
//!
//! Such a voter is its own quorum, so Raft cannot stop it from leading while another cluster
//! decides the same cells. The guard queries the other listed voters, and handles two cases:
//!
//! - Its disk was rolled back, and the cluster has grown since. The voter retires.
//! - Other listed voters belong to another cluster, because each bootstrapped separately or a
//!   backup was restored on each machine. The voter waits until an operator has chosen one cluster.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;

use crate::engine::node_state::{Event, StateCell};
use crate::engine::peer::bootstrap::wait_reason::WaitReason;
use crate::engine::peer::{
    Links, set_closed_to_observers, vet_own_disk, wait_for_split_brain,
    wait_for_split_brain_resolution,
};
use crate::engine::raft::{Members, Raft};

/// How long a sole voter waits for the other listed voters before it leads, at the default timing.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Gives the other listed voters time to respond before a sole voter starts Raft.
///
/// This must run before the voter writes anything, because new log records would make a rolled-back
/// disk look current.
pub(super) async fn check_before_start(links: &Arc<Links>, members: &Members, state: &StateCell) {
    let local_name = links.local.member().map(|member| member.name);
    let mut others = links.configured_names();
    others.retain(|name| Some(name) != local_name.as_ref());
    if others.is_empty() || !members.is_sole_voter(links.local.id()) {
        return;
    }

    // An observer that is admitted now would stay with this cluster permanently.
    set_closed_to_observers(links, true);
    loop {
        let conflict = tokio::select! {
            biased;
            foreign_voters = wait_for_split_brain(links) => WaitReason::SplitBrain(foreign_voters),
            () = vet_own_disk(links, &others, DISCOVERY_TIMEOUT) => break,
        };

        // Wait until an operator has chosen one cluster, and then check again.
        tracing::error!("{conflict}");
        let report = |reason| _ = state.report(Event::Startup(reason));
        wait_for_split_brain_resolution(links, report).await;
        report(WaitReason::Nothing);
    }
    set_closed_to_observers(links, false);
}

/// Waits until a peer that connects after the start reveals a split brain, and returns why this
/// voter must stop.
pub(super) async fn wait_for_fatal_conflict(links: &Links, raft: &Raft) -> String {
    loop {
        wait_for_split_brain(links).await;

        // A voter with other members needs their votes, so Raft already protects it.
        let mut status = raft.status();
        let sole_voter = status.wait_for(|status| status.members.is_sole_voter(links.local.id()));
        if sole_voter.await.is_err() {
            // The Raft core has stopped, and the caller reports its error instead.
            std::future::pending::<()>().await;
        }

        // The foreign voters may have joined this cluster in the meantime.
        if let Some(others) = wait_for_split_brain(links).now_or_never() {
            return WaitReason::SplitBrain(others).to_string();
        }
    }
}
