//! The change stream workload. Under any faults, each stream must see every decision of a map
//! exactly once and in order.

use futures::StreamExt;

use super::client::{SharedState, lock_state};
use super::handle::open_map;
use super::records::StreamProgress;
use crate::{Network, Version};

/// Streams the map's changes until the process dies. After every `reopen_after` changes, the stream
/// is dropped and resumed from the last version.
pub(super) async fn run_change_stream(
    state: SharedState,
    incarnation: u64,
    network: Network,
    reopen_after: usize,
) {
    let map = open_map(&network);
    let client = lock_state(&state).next_client();
    lock_state(&state)
        .streams
        .insert(incarnation, StreamProgress::default());
    let mut since = Version::ZERO;
    loop {
        let mut changes = map.changes_since(since, ..).take(reopen_after);
        while let Some(change) = changes.next().await {
            // The stream fails only when its node shuts down or is refused.
            let Ok(change) = change else { return };
            let mut shared = lock_state(&state);
            shared.history.observe(
                client,
                change.key,
                Some(change.value),
                map.version().as_u64(),
            );
            let Some(progress) = shared.streams.get_mut(&incarnation) else {
                return;
            };
            let is_new = progress.slots.insert(change.key);
            if !is_new || change.version <= progress.last {
                let violation = format!(
                    "stream: slot {} at {} after {} in incarnation {incarnation}, seen before: {}",
                    change.key, change.version, progress.last, !is_new
                );
                shared.violations.push(violation);
                return;
            }
            progress.last = change.version;
            since = change.version;
        }
    }
}
