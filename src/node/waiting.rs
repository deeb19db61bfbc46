//! Calls that wait for a quorum. However many there are, one task per node polls for the reason and
//! logs it, and they retry at a bounded rate until the node can write again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::time::sleep;

use super::start::Node;
use super::{Network, Role, status};
use crate::backoff::Backoff;
use crate::executor::timeout;
use crate::sync::lock;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Without a quorum, a backoff is longer by this much for each other call that is in one, up to the
/// maximum. That limits all their retries together to about a hundred a second.
const OUTAGE_DELAY_PER_CALL: Duration = Duration::from_millis(10);
const OUTAGE_DELAY_MAX: Duration = Duration::from_secs(120);

/// Counts the caller as waiting until the receiver is dropped, and starts the task if necessary.
pub(super) fn join_waiters(network: &Network) -> watch::Receiver<Option<String>> {
    let mut refusal = lock(&network.node.waiters.refusal);
    if let Some(tx) = &*refusal {
        return tx.subscribe();
    }
    let rx = refusal.insert(watch::Sender::new(None)).subscribe();
    drop(refusal);
    network.spawn(run_polls(Arc::downgrade(&network.node)));
    rx
}

pub(super) async fn wait_for_refusal(network: &Network) -> String {
    let mut can_write = network.client().can_write();
    loop {
        let _ = can_write.wait_for(|can_write| !can_write).await;
        let mut refusal = join_waiters(network);
        let refused = refusal.wait_for(Option::is_some);
        tokio::select! {
            biased;
            Some(reason) = refused.map(|reason| reason.ok()?.clone()) => return reason,
            is_running = network.node.wait_until_writable() => if !is_running {
                break;
            },
        }
    }
    // The node has stopped, which the caller's request reports.
    std::future::pending().await
}

pub(super) async fn back_off(network: &Network, backoff: &mut Backoff) {
    let mut delay = network.node.links.context.next_jittered(backoff);
    let mut can_write = network.client().can_write();
    let sleeper = network.node.waiters.sleepers.clone();
    if !*can_write.borrow_and_update() {
        let others = Arc::strong_count(&sleeper).saturating_sub(2) as f64;
        delay += OUTAGE_DELAY_PER_CALL.mul_f64(others).min(OUTAGE_DELAY_MAX);
    }
    let recovered = async { while can_write.changed().await.is_ok() && !*can_write.borrow() {} };
    let _ = timeout(delay, recovered).await;
}

/// Waits until the node can write. Returns `false` if it stops first.
pub(super) async fn wait_until_ready(network: &Network) -> bool {
    if network.can_write() {
        return true;
    }
    let _waiter = join_waiters(network);
    let is_ready = network.node.wait_until_writable().await;
    if is_ready {
        log_recovery(&network.node);
    }
    is_ready
}

async fn run_polls(node: Weak<Node>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let mut refusal = lock(&node.waiters.refusal);
        let Some(tx) = refusal.clone().filter(|tx| !tx.is_closed()) else {
            *refusal = None;
            return;
        };
        drop(refusal);
        let reason = poll(&node);
        tx.send_if_modified(|current| std::mem::replace(current, reason.clone()) != reason);
    }
}

/// Logs why the node cannot write, if that has changed. Returns why the voters reject it.
fn poll(node: &Node) -> Option<String> {
    if *node.client.can_write().borrow() {
        log_recovery(node);
        return None;
    }
    let status = status::snapshot_without_cells(node);
    let reason = status.reason();
    // A voter that is bootstrapping logs that itself.
    let is_logged_elsewhere = status.role == Role::Voter && !status.waiting_for.is_empty();
    if !is_logged_elsewhere {
        let previous = lock(&node.waiters.logged_reason).replace(reason.clone());
        if previous.as_ref() != Some(&reason) {
            tracing::warn!(reason, "this node cannot write yet");
        }
    }
    refusal(node)
}

pub(super) fn refusal(node: &Node) -> Option<String> {
    let refusal = node.wait_until_accepted().now_or_never().flatten()?;
    // `refusal` assumes a ticket, whereas the status also covers a wrong secret.
    Some(if node.client.has_secret() {
        status::snapshot_without_cells(node).reason()
    } else {
        refusal
    })
}

/// Without this, the last log line would describe an outage that has ended.
fn log_recovery(node: &Node) {
    if lock(&node.waiters.logged_reason).take().is_some() {
        tracing::warn!("this node can write now");
    }
}
