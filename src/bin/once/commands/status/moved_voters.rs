//! Lets `once status` test the voters that are up at an address that its ticket lacks.
//!
//! A node dials a voter's addresses in turn, and a wrong one takes longer to fail than this command
//! waits. A voter whose disk hangs would then pass as healthy, so the command dials it itself.

use std::time::Duration;

use futures::future::join_all;
use raft_once::admin::MemberStatus;
use tokio::time::{sleep, timeout};

use crate::commands::members::is_voter;
use crate::store::cluster::Cluster;

/// How long the dials may take.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

fn has_moved(cluster: &Cluster, member: &MemberStatus) -> bool {
    let contact = (member.name.clone(), member.addr.clone());
    member.error.is_none() && !cluster.ticket_voters.contains(&contact)
}

/// Connects to the voters that have moved.
pub(super) async fn dial(cluster: &Cluster, members: &[MemberStatus]) {
    let voters = members.iter().filter(is_voter);
    let moved = voters.filter(|member| has_moved(cluster, member));
    let dials = join_all(moved.map(|member| dial_voter(cluster, member)));
    let _ = timeout(DIAL_TIMEOUT, dials).await;
}

/// Waits until a voter is connected at its own address, or at the ticket's, which may differ on
/// purpose.
async fn dial_voter(cluster: &Cluster, member: &MemberStatus) {
    let network = &cluster.network;
    let is_linked = || {
        let mut voters = network.status().voters.into_iter();
        voters.any(|voter| voter.name == member.name && voter.linked)
    };

    let listed = cluster.ticket_voters.iter();
    let listed = listed.filter_map(|(name, addr)| (*name == member.name).then_some(addr));
    for addr in [&member.addr].into_iter().chain(listed) {
        if !is_linked() {
            network.dial_voter(&member.name, addr).await;
        }
    }

    // A slow dial continues in the background.
    while !is_linked() {
        sleep(POLL_INTERVAL).await;
    }
}
