//! Tracks whether a write can currently commit. If the subscribed voter has no leader, this node
//! probes with ReadIndex requests, because other voters may still forward writes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::Client;
use crate::backoff::Backoff;
use crate::engine::protocol::RequestBody;
use crate::engine::server::QUORUM_TIMEOUT;

/// The delay before each probe. It grows only while probes fail.
const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));

/// Updates `can_write` for the lifetime of the node.
pub(super) async fn run_write_probe(
    client: Arc<Client>,
    mut is_connected: watch::Receiver<bool>,
    can_write: watch::Sender<bool>,
) {
    let publish =
        |value| can_write.send_if_modified(|current| std::mem::replace(current, value) != value);
    loop {
        if *is_connected.borrow_and_update() {
            publish(true);
            if is_connected
                .wait_for(|is_connected| !*is_connected)
                .await
                .is_err()
            {
                return;
            }
            publish(false);
        }
        let mut backoff = PROBE_BACKOFF;
        loop {
            // Stop probing as soon as the watch stream reports a leader again.
            let reconnected = is_connected.wait_for(|is_connected| *is_connected);
            if timeout(backoff.next_delay(), reconnected).await.is_ok() {
                break;
            }
            // A ReadIndex takes the same route as a write and also needs a quorum.
            let response = client
                .request(RequestBody::ReadIndex, Instant::now() + QUORUM_TIMEOUT)
                .await;
            publish(response.is_ok());
            if response.is_ok() {
                backoff = PROBE_BACKOFF;
            }
        }
        if is_connected.has_changed().is_err() {
            return;
        }
    }
}
