//! Access to this voter's own copy of the tasks, for readers in its process that span namespaces.
//!
//! Requests and subscriptions address one namespace each, so they cannot order changes across
//! namespaces. One snapshot of the local state can.

use tokio::sync::watch;

use super::Server;
use crate::engine::storage::{StateReader, StorageFailed};
use crate::id::Version;

/// Subscribes to a signal that follows every change of a task in this voter's state.
pub fn changes(server: &Server) -> watch::Receiver<()> {
    server.task_changes.subscribe()
}

/// Waits until everything committed before the call is applied here, and returns the index up
/// to which that is. Returns `None` if no leader confirms the index.
pub async fn catch_up(server: &Server) -> Option<Version> {
    let index = server.read_index().await?;
    server.applied(index).await?;
    Some(Version::new(index))
}

/// Runs `read` on a snapshot of the state, on a thread that may wait for the disk. Returns
/// `None` if the storage has failed or is closed.
pub async fn read_snapshot<T: Send + 'static>(
    server: &Server,
    read: impl FnOnce(&StateReader) -> Result<T, StorageFailed> + Send + 'static,
) -> Option<T> {
    server.disk_reads.run(read).await
}
