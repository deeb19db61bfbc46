//! The backoff of calls that retry through an outage. However many there are, they retry at a
//! bounded rate, and all resume as soon as the node has a quorum again.

use std::time::Duration;

use super::start::Node;
use crate::backoff::Backoff;
use crate::executor::timeout;

/// Without a quorum, a backoff is longer by this much for each other call that is backing off, up
/// to the maximum. That limits all their retries together to about a hundred a second.
const OUTAGE_DELAY_PER_CALL: Duration = Duration::from_millis(10);
const OUTAGE_DELAY_MAX: Duration = Duration::from_secs(120);

/// Sleeps for the next delay of `backoff`, or until an outage ends or the node stops.
pub(super) async fn back_off(node: &Node, backoff: &mut Backoff) {
    let mut delay = node.context.next_jittered(backoff);

    let others = node.calls_in_backoff.len() as f64;
    let _counted = node.calls_in_backoff.token();
    if !node.state.get().has_quorum() {
        delay += OUTAGE_DELAY_PER_CALL.mul_f64(others).min(OUTAGE_DELAY_MAX);
    }

    // A quorum cuts the delay short only if it ends an outage. If the node has one now, an
    // immediate retry would not help, so first wait for the quorum to be lost.
    let outage_ended = async {
        node.state.wait_until(|state| !state.has_quorum()).await;
        node.state
            .wait_until(|state| state.has_quorum() || state.has_stopped())
            .await;
    };
    let _ = timeout(delay, outage_ended).await;
}
