//! The task that reports changes of the links to the node's state, and logs each outage once,
//! however many calls are waiting.

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::health::HealthMonitor;
use crate::backoff::Backoff;
use crate::engine::node_state::{Event, State, StateCell, StopCause};
use crate::engine::peer::Links;

/// The interval at which the reason for an outage is checked. It starts above the length of an
/// election or a restart, which are no cause for a warning. It grows with each line that is logged,
/// because the error of a voter with two addresses alternates.
const LOG_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

pub(super) fn spawn(links: Arc<Links>, state: Arc<StateCell>, health: Arc<HealthMonitor>) {
    // A runtime drops its tasks when it shuts down. This guard then stops the node, so that handles
    // which outlive the runtime fail instead of waiting.
    let guard = DropGuard::new(state.clone(), |state| {
        state.report(Event::Stop(StopCause::RuntimeEnded));
    });

    links.context.clone().spawn(async move {
        let _guard = guard;
        let is_voter = links.local.is_voter();
        tokio::join!(
            report_links(&links, &state),
            log_outages(&state, &health, is_voter)
        );
    });
}

async fn report_links(links: &Links, state: &StateCell) {
    let mut changes = links.changes();
    let mut outages = links.outages.by_voter.subscribe();
    loop {
        state.report(Event::LinksChanged);

        // Neither fails, because `links` owns the senders.
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            _ = outages.changed() => {}
        }
    }
}

async fn log_outages(state: &StateCell, health: &HealthMonitor, is_voter: bool) {
    loop {
        state.wait_until(|state| !state.has_quorum()).await;

        let mut backoff = LOG_BACKOFF;
        let mut interval = backoff.next_delay();
        let mut logged = None;
        while timeout(interval, state.wait_until(State::has_quorum))
            .await
            .is_err()
        {
            let diagnosis = health.diagnose(state);
            let reason = diagnosis.reason();

            // A voter that is bootstrapping or has retired logs that itself.
            let is_logged_elsewhere = is_voter && !diagnosis.waiting_for.is_empty();
            if !is_logged_elsewhere && logged.as_ref() != Some(&reason) {
                tracing::warn!(reason, "this node cannot write yet");
                logged = Some(reason);
                interval = backoff.next_delay();
            }
        }

        // Without this, the last line would describe an outage that has ended.
        if logged.is_some() {
            tracing::warn!("this node can write now");
        }
    }
}
