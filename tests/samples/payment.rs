use std::time::Duration;

use raft_once::{InitError, OnceMap};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Handles a request. `charge` runs once for each key, and duplicates get its receipt.
/// Open `receipts` with `OnceMap::expiring`.
async fn pay(
    receipts: OnceMap<String, String>,
    key: String,
    charge: impl Future<Output = Result<String, Error>> + Send + 'static,
) -> Result<String, Error> {
    // Work that hangs would hold the key on every replica, so its timeout goes inside.
    let work = || async { tokio::time::timeout(Duration::from_secs(10), charge).await? };
    let receipt = receipts.get_or_spawn(key, work).await;
    receipt.map_err(InitError::flatten)
}
