//! Access to this voter's own copy of the tasks, for readers in its process that span namespaces.
//!
//! Requests and subscriptions address one namespace each, so they cannot order changes across
//! namespaces. One snapshot of the local state can.

use tokio::sync::watch;

use super::Server;
use crate::engine::storage::{StateReader, StorageError};
use crate::id::Version;

/// Subscribes to a notification that is sent after every change of a task in this voter's state.
pub fn subscribe_changes(server: &Server) -> watch::Receiver<()> {
    server.task_changes.subscribe()
}

/// Waits until everything committed before the call is applied here, and returns the read index.
/// Returns `None` if no leader confirms one.
pub async fn catch_up(server: &Server) -> Option<Version> {
    let index = server.read_index().await?;
    server.wait_until_applied(index).await?;
    Some(Version::new(index))
}

/// Runs `read` on a snapshot of the state, on a thread that may wait for the disk. Returns
/// `None` if the storage has failed or is closed.
pub async fn read_snapshot<T: Send + 'static>(
    server: &Server,
    read: impl FnOnce(&StateReader) -> Result<T, StorageError> + Send + 'static,
) -> Option<T> {
    server.disk_reads.run(read).await
}
