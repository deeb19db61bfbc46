//! Test helpers that start voters and build commands.

use openraft::async_runtime::watch::WatchReceiver;

use super::super::{Payload, Raft};
use crate::engine::state_machine::{Command, Op, Proposal, generate};
use crate::id::{NodeId, ProposalId};
use crate::node::tests::machines::{SimCluster, raft};

/// Starts `N` voters and commits one write. Returns their names, the leader's first.
pub(in crate::engine::raft) async fn voters<const N: usize>() -> (SimCluster, [char; N]) {
    let mut names: [char; N] = std::array::from_fn(|n| char::from(b'a' + n as u8));
    let machines = SimCluster::voters(1, &String::from_iter(names)).await;
    machines.write('a', "first", 1).await;
    let leader = machines.leader().await;
    names.sort_by_key(|name| *name != leader);
    (machines, names)
}

pub(in crate::engine::raft) fn voter(machines: &SimCluster, name: char) -> &Raft {
    raft(&machines.nodes[&name]).unwrap()
}

/// Builds a command that proposes `value` for a slot of a map.
pub(in crate::engine::raft) fn set(slot: u8, value: Vec<u8>) -> Payload {
    let proposal = Proposal {
        id: ProposalId::new([1; 16], NodeId::from_u64(1), [2; 16], &value),
        value: value.into(),
        proposed_at_ms: 0,
    };
    let op = Op::Set {
        slot: vec![slot],
        proposal,
        name: None,
    };
    let group = generate::map();
    Payload(Command { group, op }.encode())
}

/// Returns the applied index.
pub(in crate::engine::raft) fn applied(raft: &Raft) -> u64 {
    *raft.applied.borrow()
}

/// Returns the index up to which the state is durable.
pub(in crate::engine::raft) fn durable(raft: &Raft) -> Option<u64> {
    let snapshot = raft.core.data_metrics().borrow_watched().snapshot;
    snapshot.map(|last| last.index())
}
