//! Updates the views from this voter's own state during an outage.
//!
//! An entry can be applied between a view's first load and its subscription. The watch reports it
//! only after a read barrier, which needs a quorum, so a program could wait indefinitely for a
//! value that is on its own disk. `lookup` does the same with the state of other voters.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Client;
use crate::engine::server::Server;

/// How often a voter checks whether it has applied more entries, while an outage lasts.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of keys in one step on a blocking thread. Steps must be short, because a
/// shutdown cannot cancel one.
const STEP_KEYS_MAX: usize = 256;

/// Runs for the lifetime of a voter. Returns immediately on an observer.
pub(super) async fn run_reloads(client: Arc<Client>) {
    let Some(server) = &client.server else { return };

    let mut reloaded_at = None;
    loop {
        client.views.outage().wait_for_start().await;

        let Ok(applied) = server.state.applied() else {
            return;
        };

        // A view that is opened later loads this state itself, so each state needs one pass.
        if applied.at != reloaded_at {
            reloaded_at = applied.at;
            reload(&client, server).await;
        }
        sleep(RELOAD_INTERVAL).await;
    }
}

/// Merges this voter's state into every view that has no record yet.
async fn reload(client: &Client, server: &Server) {
    for keys in client.views.undecided_keys().chunks(STEP_KEYS_MAX) {
        let views = keys.iter().filter_map(|key| client.views.get(key));
        let views: Vec<_> = views.collect();
        let load = move || views.iter().for_each(|view| view.load_from_disk());
        let _ = server.blocking.run(load).await;
    }
}
