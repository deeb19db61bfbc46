//! Finds out whether a write can commit while the subscription has no quorum. Other voters may
//! still forward writes, so this node tries them with ReadIndex requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::engine::client::Client;
use crate::engine::node_state::{Event, State};
use crate::engine::protocol::RequestBody;
use crate::engine::server::QUORUM_TIMEOUT;

/// The delay before each trial read. It grows only while trial reads fail.
const TRIAL_READ_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(500), Duration::from_secs(8));

/// Makes trial reads whenever the subscription has no quorum, for the lifetime of the node.
pub(crate) async fn run_trial_reads(client: Arc<Client>) {
    let state = &client.state;
    loop {
        state.wait_until(|state| !state.has_subscription()).await;

        tokio::select! {
            biased;
            _ = state.wait_until(State::has_subscription) => {}
            () = read_repeatedly(&client) => {}
        }
    }
}

async fn read_repeatedly(client: &Arc<Client>) {
    let mut backoff = TRIAL_READ_BACKOFF;
    loop {
        sleep(backoff.next_delay()).await;

        // A ReadIndex takes the same route as a write and also needs a quorum.
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        let response = client.request(RequestBody::ReadIndex, deadline).await;
        let has_response = response.is_ok();
        client.state.report(Event::TrialRead { has_response });

        if has_response {
            backoff = TRIAL_READ_BACKOFF;
        }
    }
}
