//! A voter's own copy of the tasks of all namespaces, from which the Kubernetes API serves watches.
//!
//! Requests and subscriptions address one namespace each, so they cannot order changes across
//! namespaces. One snapshot of the local state can.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::engine::protocol::{ObservedTask, RequestBody, Response, TasksQuery, TasksResponse};
use crate::engine::server::Server;
use crate::engine::state_machine::task::listing::{self, Removals};
use crate::engine::state_machine::{RecentChanges, Rows};
use crate::id::{GroupId, Version};
use crate::node::Network;
use crate::task::{Status, TaskError};

/// Reads tasks by group ID, because a voter does not know the names of its namespaces. A read of
/// the copy returns `None` if the storage has failed or is closed.
pub struct VoterTasks {
    network: Network,
    server: Arc<Server>,
}

/// The changes in a namespace after some version.
pub struct TasksDelta {
    pub group: GroupId,
    /// The version of the namespace's last command.
    pub version: Version,
    /// The version of its last removal, which may be older than the delta.
    pub removed: Version,
    /// The tasks that have changed. None shows as abandoned, because only the leader detects missed
    /// heartbeats.
    pub changed: Vec<Status>,
    /// `None` if no task was removed.
    pub removals: Option<Removals>,
}

impl VoterTasks {
    /// Returns `None` if this node is not a voter.
    pub fn new(network: &Network) -> Option<Self> {
        let server = network.client().local_server()?.clone();
        let network = network.clone();
        Some(Self { network, server })
    }

    /// Subscribes to a notification that is sent after every change of a task in the copy.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.server.task_changes.subscribe()
    }

    /// Waits until the copy has everything that was committed before the call, and returns the
    /// latest version. Returns `None` if no leader confirms one.
    pub async fn catch_up(&self) -> Option<Version> {
        self.server.read_barrier().await.map(Version::new)
    }

    /// Returns whether the copy is up to date, or becomes so within `grace`.
    pub async fn has_caught_up(&self, grace: Duration) -> bool {
        self.server.has_caught_up(grace).await
    }

    /// Returns the namespaces that have ever had a task, with their versions.
    pub async fn namespaces(&self) -> Option<Vec<(GroupId, Version)>> {
        self.server.disk_reads.run(listing::namespaces).await
    }

    /// Reads from one snapshot what has changed after the `known` version of each namespace. With
    /// `reads_all`, includes the namespaces that are not in `known`.
    pub async fn deltas(
        &self,
        known: BTreeMap<GroupId, Version>,
        reads_all: bool,
    ) -> Option<Vec<TasksDelta>> {
        let recent = self.server.state.recent.clone();
        self.server
            .disk_reads
            .run(move |rows| read_deltas(rows, &recent, known, reads_all))
            .await
    }

    /// Reads a task at the leader, which removes it if it has expired.
    pub async fn status(&self, group: GroupId, name: String) -> Result<Option<Status>, TaskError> {
        let query = TasksQuery::Get { task: name.clone() };
        let deadline = self.network.deadline();
        let request = RequestBody::Tasks { group, query };

        match self.network.client().request(request, deadline).await? {
            Response::Tasks(TasksResponse::Task { observed, .. }) => {
                Ok(observed.map(|observed| Status::new(name, &observed)))
            }
            _ => Ok(None),
        }
    }
}

fn read_deltas<R: Rows>(
    rows: &R,
    recent: &RecentChanges,
    mut versions: BTreeMap<GroupId, Version>,
    reads_all: bool,
) -> Result<Vec<TasksDelta>, R::Error> {
    // Replace the requested namespaces by all that have changed. An unknown one starts at zero.
    if reads_all {
        let known = std::mem::take(&mut versions);
        for (group, version) in listing::namespaces(rows)? {
            let known_version = known.get(&group).copied().unwrap_or_default();
            if version > known_version {
                versions.insert(group, known_version);
            }
        }
    }

    let status_of = |(name, row)| Status::new(name, &ObservedTask::from_row(row));
    let mut deltas = Vec::new();
    for (group, after) in versions {
        if let Some(delta) = listing::delta(rows, recent, group, after)? {
            deltas.push(TasksDelta {
                group,
                version: delta.version,
                removed: delta.removed,
                changed: delta.changed.into_iter().map(status_of).collect(),
                removals: delta.removals,
            });
        }
    }
    Ok(deltas)
}
