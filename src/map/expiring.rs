//! The constructors of maps whose entries expire. The rules are in
//! `engine/state_machine/expiring.rs`, and the requests in `once/expiring.rs`.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{MapKey, OnceMap, OnceMapReader};
use crate::id::StoreId;
use crate::node::Network;
use crate::once::{OnceConfig, WRITER};

/// Opening a map whose entries expire.
impl<K, V> OnceMap<K, V, WRITER>
where
    K: MapKey,
    V: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a map whose entries are write-once until `ttl` after their decision. An entry is then
    /// gone, and its key can be claimed again with a greater version.
    ///
    /// Use it for idempotency keys: concurrent duplicates of a request wait for the first one's
    /// response, and later ones get that response until it expires.
    ///
    /// ```
    /// use std::time::Duration;
    /// use raft_once::{Network, OnceMap};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let day = Duration::from_secs(24 * 3600);
    /// let receipts = OnceMap::<String, u64>::expiring(&network, "receipts", day);
    ///
    /// let key = "payment-7f3a".to_string();
    /// let first = receipts.get_or_init_exclusive(key.clone(), || async { 1001 }).await?;
    /// let repeated = receipts.get_or_init_exclusive(key, || async { 1002 }).await?;
    /// assert_eq!((first, repeated), (1001, 1001));
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Guarantees
    ///
    /// The other methods describe a permanent map. Here, "permanent" and "final" mean "until the
    /// entry expires":
    ///
    /// - **No entry expires early.** The TTL starts when the leader accepts the winning proposal,
    ///   and is measured by the clocks of a quorum. One wrong clock can only prolong it, unless it
    ///   is the clock of a cluster's only voter.
    /// - **The winner's TTL applies.** Handles with different TTLs open the same map, and a claim
    ///   that loses does not change the deadline.
    /// - **A read of one key** may return an entry after its deadline only while this node's clock
    ///   has not reached it. From then on it asks the leader, and fails with
    ///   [`ReadError::Offline`](crate::ReadError::Offline) without a quorum.
    /// - [`len`](Self::len), [`iter`](Self::iter) and [`changes`](Self::changes) include an expired
    ///   entry until the leader removes it, usually within a second. `changes` reports no removals.
    ///   It and [`wait`](Self::wait) miss an entry that expires before they read it.
    /// - **A [`Pending`](crate::Pending)** that is retried after its entry has expired is a new
    ///   claim: it wins with a greater version, or loses to a newer entry. A claim that has
    ///   returned a result never takes effect again.
    /// - If an initializer fails, the call returns its error even if another node has decided the
    ///   key in the meantime.
    ///
    /// The map is distinct from a permanent map with the same `store_id`. It needs feature level 3,
    /// so until an [upgrade is finalized](Network::finalize_upgrade) writes time out and log a
    /// warning, and initializers do not run.
    pub fn expiring(network: &Network, store_id: impl Into<StoreId>, ttl: Duration) -> Self {
        Self::expiring_with_config(network, store_id, ttl, OnceConfig::new())
    }

    /// Opens an [expiring](Self::expiring) map with the given configuration.
    pub fn expiring_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        ttl: Duration,
        config: OnceConfig,
    ) -> Self {
        Self::open(network, store_id.into(), config, Some(ttl))
    }
}

/// Opening a map whose entries expire, for reading.
impl<K, V, const IS_WRITER: bool> OnceMap<K, V, IS_WRITER>
where
    K: MapKey,
    V: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens an [expiring](OnceMap::expiring) map for reading. It takes no TTL, because each entry
    /// has its own deadline.
    pub fn expiring_reader(network: &Network, store_id: impl Into<StoreId>) -> OnceMapReader<K, V> {
        Self::expiring_reader_with_config(network, store_id, OnceConfig::new())
    }

    /// Opens an [expiring](OnceMap::expiring) map for reading with the given configuration.
    pub fn expiring_reader_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> OnceMapReader<K, V> {
        OnceMapReader::open(network, store_id.into(), config, Some(Duration::ZERO))
    }
}
