//! Waiting for one lease to change, without being woken by the others of its namespace.

use super::RECHECK_INTERVAL;
use crate::engine::client::{LEASE_UNWATCHABLE, NoAnswer};
use crate::engine::state_machine::Place;
use crate::executor::timeout;
use crate::id::Version;
use crate::subscription::PlaceHandle;

/// A subscription to one lease at a time.
pub(super) struct LeaseSubscription<'a> {
    namespace: &'a PlaceHandle,
    lease: Option<PlaceHandle>,
}

impl<'a> LeaseSubscription<'a> {
    pub(super) fn new(namespace: &'a PlaceHandle) -> Self {
        Self {
            namespace,
            lease: None,
        }
    }

    /// Waits until the lease has changed after `version` of the namespace. It may return without
    /// such a change, so the caller must check the lease again. Cancel safe.
    pub(super) async fn changed_after(
        &mut self,
        name: &str,
        version: Version,
    ) -> Result<(), NoAnswer> {
        let namespace = self.namespace;
        let place = Place::of_lease(namespace.group(), name);
        self.lease.take_if(|lease| lease.view().place != place);
        let subscribe = || PlaceHandle::new(namespace.network(), place);
        let lease = self.lease.get_or_insert_with(subscribe);
        let changed = async {
            match version_after(lease, version).await {
                // A voter of an older release reports only that something in the namespace changed.
                LEASE_UNWATCHABLE => _ = version_after(namespace, version).await,
                // The caller's next read must include the change.
                changed => namespace.observe_version(changed, None),
            }
        };
        let changed = timeout(RECHECK_INTERVAL, changed);
        namespace.unless_down(changed).await.map(drop)
    }
}

async fn version_after(handle: &PlaceHandle, version: Version) -> Version {
    let mut versions = handle.view().versions();
    let newer = versions.wait_for(|now| *now > version).await;
    *newer.expect("the handle keeps the sender alive")
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::lease::Leases;
    use crate::node::tests::machines::Machines;

    /// Before any lease of a namespace is released, an unused name has version zero. That is what a
    /// voter of 0.1.0 or 0.1.1 reports for every lease.
    #[tokio::test(start_paused = true)]
    async fn other_leases_wake_a_subscriber_only_if_the_voter_cannot_watch_its_own() {
        let machines = Machines::voters(1, "a").await;
        let leases = Leases::new(&machines.nodes[&'a'], "tests");
        let held = leases.acquire("held").await.unwrap();
        let mut others = Vec::new();
        for (name, is_woken) in [("held", false), ("unused", true)] {
            let mut subscription = LeaseSubscription::new(leases.hold());
            let version = others.last().unwrap_or(&held).token();
            let mut changed = pin!(subscription.changed_after(name, version));
            let soon = RECHECK_INTERVAL / 10;
            assert!(timeout(soon, &mut changed).await.is_err());
            others.push(leases.acquire(format!("beside {name}")).await.unwrap());
            assert_eq!(timeout(soon, changed).await.is_ok(), is_woken, "{name}");
        }
    }
}
