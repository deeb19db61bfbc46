//! Watches a single lease or task, which avoids a thundering herd when others of its namespace
//! change.

use std::time::Duration;

use super::Subscription;
use crate::engine::client::Call;
use crate::engine::node_state::RequestError;
use crate::engine::state_machine::WatchKey;
use crate::executor::timeout;
use crate::id::Version;

/// A subscription to one name of a namespace at a time.
pub(crate) struct NameWatcher<'a> {
    namespace: &'a Subscription,
    current: Option<Subscription>,
    /// The version of the last change that ended a wait.
    last_version: Version,
}

impl<'a> NameWatcher<'a> {
    pub(crate) fn new(namespace: &'a Subscription) -> Self {
        Self {
            namespace,
            current: None,
            last_version: Version::ZERO,
        }
    }

    /// Waits until `name` has changed after `version` of the namespace, or for `poll_interval`. It
    /// may return without either, so the caller must read again. Cancel safe.
    pub(crate) async fn wait_for_change(
        &mut self,
        name: &str,
        version: Version,
        poll_interval: Duration,
    ) -> Result<(), RequestError> {
        let namespace = self.namespace;

        // Keep the subscription of the previous call if it is to the same name.
        let key = WatchKey::for_name(namespace.group(), name);
        self.current.take_if(|current| current.view().key != key);
        let current = self
            .current
            .get_or_insert_with(|| Subscription::new(namespace.network(), key));

        // Each change ends only one wait. A leader that runs on an old copy of its disk responds
        // with older versions than this node has seen, so the caller would otherwise never wait.
        let baseline = version.max(self.last_version);
        let changed = async {
            let mut versions = current.view().versions();
            let newer = versions.wait_for(|latest| *latest > baseline).await;
            let newer = newer.map(|latest| *latest);
            self.last_version = newer.expect("the subscription keeps the sender alive");

            // The caller's next read must include the change.
            namespace.observe_version(self.last_version, None);
        };

        // A call that waits for another caller counts as new work again in admission control.
        Call::restart();

        // The caller reads again whether the name has changed or the interval has elapsed.
        let changed = timeout(poll_interval, changed);
        let _ = namespace.unless_refused(changed).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::lease::Leases;
    use crate::node::tests::machines::SimCluster;

    const POLL_INTERVAL: Duration = Duration::from_secs(15);

    #[tokio::test(start_paused = true)]
    async fn change_ends_only_one_wait_even_if_the_caller_reads_an_older_version() {
        let machines = SimCluster::voters(1, "a").await;
        let leases = Leases::new(&machines.nodes[&'a'], "tests");
        let namespace = WatchKey::for_group(leases.group_id());
        let namespace = Subscription::new(&machines.nodes[&'a'], namespace);
        let held = leases.acquire("held").await.unwrap();

        let mut watcher = NameWatcher::new(&namespace);
        let mut is_woken = async || {
            let changed = watcher.wait_for_change("held", Version::ZERO, POLL_INTERVAL);
            timeout(POLL_INTERVAL / 10, changed).await.is_ok()
        };
        assert!(is_woken().await);
        assert!(!is_woken().await);

        held.release().await.unwrap();
        assert!(is_woken().await);
    }

    /// Before any lease of a namespace is released, an unused name has version zero.
    #[tokio::test(start_paused = true)]
    async fn other_leases_wake_no_subscriber() {
        let machines = SimCluster::voters(1, "a").await;
        let leases = Leases::new(&machines.nodes[&'a'], "tests");
        let namespace = WatchKey::for_group(leases.group_id());
        let namespace = Subscription::new(&machines.nodes[&'a'], namespace);
        let held = leases.acquire("held").await.unwrap();
        let mut others = Vec::new();
        for name in ["held", "unused"] {
            let mut subscription = NameWatcher::new(&namespace);
            let version = others.last().unwrap_or(&held).token();
            let mut changed = pin!(subscription.wait_for_change(name, version, POLL_INTERVAL));
            let short_timeout = POLL_INTERVAL / 10;
            assert!(timeout(short_timeout, &mut changed).await.is_err());
            others.push(leases.acquire(format!("beside {name}")).await.unwrap());
            assert!(timeout(short_timeout, changed).await.is_err(), "{name}");
        }
    }
}
