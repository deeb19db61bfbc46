//! Whether a write would finish now, also if the voter that this node follows does not hear the
//! leader itself: other voters forward writes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::Client;
use crate::engine::protocol::Ask;
use crate::engine::server::QUORUM_TIMEOUT;

/// The pause before the first probe. It doubles while nobody answers.
const PROBE_AFTER: Duration = Duration::from_millis(500);
const PROBE_AFTER_MAX: Duration = Duration::from_secs(8);

/// Keeps `can_write` up to date for as long as the node lives.
pub(super) async fn keep(
    client: Arc<Client>,
    mut is_connected: watch::Receiver<bool>,
    can_write: watch::Sender<bool>,
) {
    let tell = |can| can_write.send_if_modified(|known| std::mem::replace(known, can) != can);
    loop {
        if *is_connected.borrow_and_update() {
            tell(true);
            if is_connected
                .wait_for(|is_connected| !*is_connected)
                .await
                .is_err()
            {
                return;
            }
            tell(false);
        }
        let mut pause = PROBE_AFTER;
        // The news are not worse than the probes: they come at once.
        while timeout(pause, is_connected.wait_for(|is_connected| *is_connected))
            .await
            .is_err()
        {
            // A read index goes the way of a write, and a majority confirms it.
            let answer = client
                .ask(Ask::ReadIndex, Instant::now() + QUORUM_TIMEOUT)
                .await;
            tell(answer.is_ok());
            pause = match answer {
                Ok(_) => PROBE_AFTER,
                Err(_) => (2 * pause).min(PROBE_AFTER_MAX),
            };
        }
        if is_connected.has_changed().is_err() {
            return;
        }
    }
}
