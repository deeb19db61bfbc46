//! Watches a single lease, which avoids a thundering herd when other leases of its namespace
//! change.

use super::RECHECK_INTERVAL;
use crate::engine::client::{LEASE_UNWATCHABLE, RequestError};
use crate::engine::state_machine::WatchKey;
use crate::executor::timeout;
use crate::id::Version;
use crate::subscription::Subscription;

/// A subscription to one lease at a time.
pub(super) struct LeaseSubscription<'a> {
    namespace: &'a Subscription,
    lease: Option<Subscription>,
}

impl<'a> LeaseSubscription<'a> {
    pub(super) fn new(namespace: &'a Subscription) -> Self {
        Self {
            namespace,
            lease: None,
        }
    }

    /// Waits until the lease has changed after `version` of the namespace. It may return without
    /// such a change, so the caller must check the lease again. Cancel safe.
    pub(super) async fn wait_for_change(
        &mut self,
        name: &str,
        version: Version,
    ) -> Result<(), RequestError> {
        let namespace = self.namespace;
        let key = WatchKey::for_lease(namespace.group(), name);
        self.lease.take_if(|lease| lease.view().key != key);
        let subscribe = || Subscription::new(namespace.network(), key);
        let lease = self.lease.get_or_insert_with(subscribe);
        let changed = async {
            match wait_for_version_after(lease, version).await {
                // A voter of an older release reports only that something in the namespace changed.
                LEASE_UNWATCHABLE => _ = wait_for_version_after(namespace, version).await,
                // The caller's next read must include the change.
                changed => namespace.observe_version(changed, None),
            }
        };
        let changed = timeout(RECHECK_INTERVAL, changed);
        namespace.unless_down(changed).await.map(drop)
    }
}

async fn wait_for_version_after(subscription: &Subscription, version: Version) -> Version {
    let mut versions = subscription.view().versions();
    let newer = versions.wait_for(|current| *current > version).await;
    *newer.expect("the subscription keeps the sender alive")
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::lease::Leases;
    use crate::node::tests::machines::SimCluster;

    /// Before any lease of a namespace is released, an unused name has version zero. That is what a
    /// voter of 0.1.0 or 0.1.1 reports for every lease.
    #[tokio::test(start_paused = true)]
    async fn other_leases_wake_subscriber_only_if_its_lease_is_unwatchable() {
        let machines = SimCluster::voters(1, "a").await;
        let leases = Leases::new(&machines.nodes[&'a'], "tests");
        let held = leases.acquire("held").await.unwrap();
        let mut others = Vec::new();
        for (name, is_woken) in [("held", false), ("unused", true)] {
            let mut subscription = LeaseSubscription::new(leases.subscription());
            let version = others.last().unwrap_or(&held).token();
            let mut changed = pin!(subscription.wait_for_change(name, version));
            let short_timeout = RECHECK_INTERVAL / 10;
            assert!(timeout(short_timeout, &mut changed).await.is_err());
            others.push(leases.acquire(format!("beside {name}")).await.unwrap());
            assert_eq!(
                timeout(short_timeout, changed).await.is_ok(),
                is_woken,
                "{name}"
            );
        }
    }
}
