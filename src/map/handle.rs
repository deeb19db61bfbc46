//! `OnceMap`, the public handle to a map of write-once slots.

use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::engine::client::CountResponse;
use crate::engine::protocol::{AsOf, StateQuery};
use crate::engine::state_machine::{Record, SlotKey};
use crate::error::OnceError;
use crate::id::{GroupId, StoreId, Version};
use crate::node::Network;
use crate::node::drain::Activity;
use crate::once::init::{self, InOutage};
use crate::once::{
    Claim, Decoder, Error, InitError, Intent, MapTypes, OnceConfig, Pending, Reserve, Slot,
    SlotKind, SlotMap, WRITER, When, propose, reserve,
};
use crate::subscription::Subscription;

use super::OnceMapReader;
use super::changes::Changes;
use super::entries::Entries;
use super::key::{MapKey, encode_key, encode_range};

/// A map of write-once slots that is shared by all nodes of a cluster.
///
/// Each slot behaves like a [`Once`](crate::Once): the first committed value is permanent. Use a
/// map for many small decisions of one kind, such as the owner of each shard or the entries of a
/// ledger. A map can hold millions of slots, because voters keep them on disk and observers do not
/// cache them. The entries of a map that is opened with [`expiring`](OnceMap::expiring) are not
/// permanent but have a TTL.
///
/// Reads are therefore `async`: a voter reads its disk, and an observer queries a voter. A value
/// is final, so one voter suffices to find it, whereas a quorum confirms that a slot is empty.
///
/// ```
/// use raft_once::{Claim, Network, OnceMap};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::new("demo").await?;
/// let owners = OnceMap::<u64, String>::writer(&network, "owners");
///
/// // After a restart, Alice loses to her own earlier claim, so she compares names.
/// let is_mine = match owners.claim(7, "alice".to_string()).await? {
///     Claim::Won(_) => true,
///     Claim::Lost { winner, .. } => winner == "alice",
/// };
/// assert!(is_mine);
/// assert_eq!(owners.get(&7).await?.as_deref(), Some("alice"));
/// # network.shutdown().await;
/// # Ok(())
/// # }
/// ```
///
/// # Watching for decisions
///
/// [`changes`](Self::changes) streams all decisions in commit order, without gaps or duplicates. A
/// program that persists the version of the last decision it handled can resume from there after a
/// restart.
///
/// ```
/// use raft_once::{Network, OnceMap, Version};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let network = Network::new("demo").await?;
/// let ledger = OnceMap::<u64, String>::writer(&network, "ledger");
/// ledger.write(0, "genesis".to_string()).await?;
/// ledger.write(1, "second".to_string()).await?;
///
/// let mut changes = ledger.changes(..);
/// let first = changes.next().await.expect("it ends with the network")?;
/// assert_eq!((first.key, &*first.value), (0, "genesis"));
///
/// let mut rest = ledger.changes_since(first.version, ..);
/// assert_eq!(rest.next().await.expect("it ends with the network")?.key, 1);
/// # network.shutdown().await;
/// # Ok(())
/// # }
/// ```
///
/// # A second map under one store ID
///
/// A store ID belongs to the first map under it in which a key is written or reserved, as for an
/// initializer. If a later build changes `K` or `V`, or adds or removes the TTL, its calls fail with
/// a [`TypeConflict`](crate::TypeConflict).
///
/// # Slots that this node cannot decode
///
/// A slot that was written with other types is still decided. [`get`](Self::get),
/// [`wait`](Self::wait) and [`claim`](OnceMap::claim) return a [`DecodeError`](crate::DecodeError)
/// for it. Streams yield the error instead of the slot, and continue.
pub struct OnceMap<K, V, const IS_WRITER: bool = WRITER> {
    shared: Arc<SharedMap>,
    decoder: Decoder<V>,
    types: PhantomData<fn(K) -> (K, V)>,
}

/// The state that all clones of a handle share.
struct SharedMap {
    map: Arc<SlotMap>,
    kind: SlotKind,
    when: When,
    config: OnceConfig,
}

/// Opening a map for writing. These constructors return immediately while the node connects in the
/// background: see [`When::online`].
impl<K, V> OnceMap<K, V, WRITER>
where
    K: MapKey,
    V: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a map for reading and writing.
    ///
    /// The map is identified by `store_id` and the compiler's name for `(K, V)`, unless you set a
    /// [`type_name`](OnceConfig::type_name).
    pub fn writer(network: &Network, store_id: impl Into<StoreId>) -> Self {
        Self::writer_with_config(network, store_id, OnceConfig::new())
    }

    /// Opens a map for reading and writing with the given configuration.
    pub fn writer_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> Self {
        Self::open(network, store_id.into(), config, None)
    }
}

/// Opening a map whose entries expire.
impl<K, V> OnceMap<K, V, WRITER>
where
    K: MapKey,
    V: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a map whose entries are write-once until `ttl` after their decision. An entry is then
    /// gone, and its key can be claimed again with a greater version.
    ///
    /// With [`get_or_spawn`](Self::get_or_spawn), it implements idempotency keys: concurrent
    /// duplicates of a request wait for the first one's response, and later ones get that response
    /// until it expires. To reject a concurrent duplicate instead, use
    /// [`try_reserve`](Self::try_reserve).
    ///
    /// ```
    /// use std::time::Duration;
    /// use raft_once::{Network, OnceMap};
    ///
    /// # async fn charge(receipt: u64) -> std::io::Result<u64> { Ok(receipt) }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let day = Duration::from_secs(24 * 3600);
    /// let receipts = OnceMap::<String, u64>::expiring(&network, "receipts", day);
    ///
    /// let key = "payment-7f3a".to_string();
    /// let first = receipts.get_or_spawn(key.clone(), || charge(1001)).await?;
    /// let repeated = receipts.get_or_spawn(key, || charge(1002)).await?;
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
    ///   is the clock of a cluster's only voter. While a voter is unreachable, that can add the
    ///   clock's whole error, even if the clock is corrected later. With all voters up, a jump of
    ///   the leader's clock adds at most a minute.
    /// - **The winner's TTL applies.** Handles with different TTLs open the same map, and a claim
    ///   that loses does not change the deadline.
    /// - **A read of one key** may return an entry after its deadline only while this node's clock
    ///   has not reached it. From then on it queries the leader, and fails with
    ///   [`OnceError::Offline`] without a quorum.
    /// - **Any read can need a quorum.** A voter serves a read only if it has applied the newest
    ///   write to the map that this node has seen, because it could otherwise return an entry that
    ///   has expired. In an outage, one missed write can therefore make every key fail or wait.
    /// - [`len`](Self::len), [`iter`](Self::iter) and [`changes`](Self::changes) include an expired
    ///   entry until the leader removes it, usually within a second, but minutes later if very many
    ///   expire together. `changes` reports no removals. It and [`wait`](Self::wait) miss an entry
    ///   that expires before they read it.
    /// - **A [repeated claim](crate::Once#repeating-a-claim)** can report a win of its first
    ///   attempt, whose TTL is already running. If that entry has expired, it is a new claim: it
    ///   wins with a greater version, or loses to a newer entry. So is a call's own retry if the
    ///   TTL is shorter than the write timeout. A claim that has returned a result never takes
    ///   effect again.
    /// - If an initializer fails, the call returns its error even if another node has decided the
    ///   key in the meantime.
    ///
    /// Any `ttl` is valid, but with a zero TTL an entry is gone as soon as it is decided.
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

/// Opening a map for reading.
impl<K, V, const IS_WRITER: bool> OnceMap<K, V, IS_WRITER>
where
    K: MapKey,
    V: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a map for reading.
    pub fn reader(network: &Network, store_id: impl Into<StoreId>) -> OnceMapReader<K, V> {
        Self::reader_with_config(network, store_id, OnceConfig::new())
    }

    /// Opens a map for reading with the given configuration.
    pub fn reader_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> OnceMapReader<K, V> {
        OnceMapReader::open(network, store_id.into(), config, None)
    }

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

    /// Opens a permanent map, or an expiring one if there is a `ttl`.
    fn open(
        network: &Network,
        store_id: StoreId,
        config: OnceConfig,
        ttl: Option<Duration>,
    ) -> Self {
        let config = config.resolve_encoding::<V>();
        let decoder = Decoder::new(&store_id, &config);
        let types = MapTypes::new(store_id, config.type_name_of::<(K, V)>(), ttl.is_some());
        let types = types.typed::<K, V>(|bytes| K::decode(bytes).is_some(), &config.beside);
        let map = SlotMap::open(network, types.into(), ttl);

        let when = When::new(map.subscription.view().clone(), map.subscription.clone());
        Self {
            decoder,
            shared: Arc::new(SharedMap {
                kind: SlotKind::Map(map.clone()),
                map,
                when,
                config,
            }),
            types: PhantomData,
        }
    }
}

impl<K, V, const IS_WRITER: bool> OnceMap<K, V, IS_WRITER> {
    /// Returns the highest version of the map that this node has seen. It never decreases.
    ///
    /// An observer receives updates only while the program is waiting on the map, through
    /// [`wait`](Self::wait), [`changes`](Self::changes) or [`when`](Self::when). On a voter, this
    /// [can block](crate::Once#blocking) like a cell's first read.
    pub fn version(&self) -> Version {
        self.subscription().view().version()
    }

    /// Returns a [`When`] for waiting on this map's events.
    pub fn when(&self) -> &When {
        &self.shared.when
    }

    /// Returns the map's group ID, which is identical for all its handles on all nodes.
    pub fn group_id(&self) -> GroupId {
        self.subscription().group()
    }

    fn subscription(&self) -> &Arc<Subscription> {
        &self.shared.map.subscription
    }

    fn decode(&self, record: &Record) -> Result<V, OnceError> {
        Ok(self.decoder.decode(record)?)
    }
}

/// Reading. All of these methods are cancel safe.
impl<K, V, const IS_WRITER: bool> OnceMap<K, V, IS_WRITER>
where
    K: MapKey + Send + 'static,
    V: DeserializeOwned + Send + 'static,
{
    /// Returns the value of a slot. `None` means that no write to it was acknowledged on any node
    /// before this call.
    ///
    /// A voter finds a value on its own disk, and an observer needs only one voter. Only a miss is
    /// confirmed with a quorum. The key may be borrowed, such as a `&str` for `String` keys.
    ///
    /// # Errors
    ///
    /// Returns [`OnceError::Offline`] if no quorum confirms a miss within the write timeout,
    /// [`OnceError::Decode`] if the value is not a `V`, and [`OnceError::Encoding`] if the key is
    /// too long. See [`OnceError`] for the failures that all calls share.
    pub async fn get<Q>(&self, key: &Q) -> Result<Option<V>, OnceError>
    where
        Q: ToOwned<Owned = K> + ?Sized,
    {
        let slot = encode_key(&key.to_owned())?;
        let map = &self.shared.map;
        let record = match map.read(slot.clone(), map.monotonic()).await? {
            Some(record) => Some(record),
            None => map.read_confirmed(slot).await?,
        };
        record.map(|it| self.decode(&it)).transpose()
    }

    /// Works like [`get`](Self::get), but does not confirm a miss, so it also works without a
    /// quorum. `None` may be stale, unless this node made the write.
    ///
    /// # Errors
    ///
    /// Fails like `get`, but with [`OnceError::Offline`] only if no voter responds.
    pub async fn get_local<Q>(&self, key: &Q) -> Result<Option<V>, OnceError>
    where
        Q: ToOwned<Owned = K> + ?Sized,
    {
        let slot = encode_key(&key.to_owned())?;
        let map = &self.shared.map;
        let record = map.read(slot, map.monotonic()).await?;
        record.map(|it| self.decode(&it)).transpose()
    }

    /// Returns `true` if the slot is decided, even with a value that this node cannot decode. Like
    /// [`get`](Self::get), this confirms a miss with a quorum. The value is not transferred.
    ///
    /// # Errors
    ///
    /// Fails like `get`, but never with [`OnceError::Decode`].
    pub async fn contains_key<Q>(&self, key: &Q) -> Result<bool, OnceError>
    where
        Q: ToOwned<Owned = K> + ?Sized,
    {
        let slot = encode_key(&key.to_owned())?;
        self.shared.map.contains(slot).await
    }

    /// Returns the number of decided slots, including every write that was acknowledged on any node
    /// before this call.
    ///
    /// # Errors
    ///
    /// Fails if no quorum responds within the write timeout: see [`OnceError`].
    pub async fn len(&self) -> Result<u64, OnceError> {
        let query = StateQuery::Count(self.group_id());
        let CountResponse(count) = self.subscription().read(AsOf::Now, query).await?;
        if count == 0 {
            self.shared.map.check_types(Intent::Read).await?;
        }
        Ok(count)
    }

    /// Returns `true` if no slot is decided. Only that result needs a quorum.
    ///
    /// # Errors
    ///
    /// See [`len`](Self::len).
    pub async fn is_empty(&self) -> Result<bool, OnceError> {
        let query = StateQuery::Count(self.group_id());
        let CountResponse(count) = self.subscription().read_monotonic(query).await?;
        Ok(count == 0 && self.len().await? == 0)
    }

    /// Waits until a slot is decided, and returns its value. There is no timeout, so the call keeps
    /// waiting while this node is offline.
    ///
    /// # Errors
    ///
    /// Fails like [`Once::wait`](crate::Once::wait), and with [`OnceError::Encoding`] if the key is
    /// too long.
    pub async fn wait<Q>(&self, key: &Q) -> Result<V, OnceError>
    where
        Q: ToOwned<Owned = K> + ?Sized,
    {
        let slot = encode_key(&key.to_owned())?;
        let map = &self.shared.map;
        let subscription = map.subscribe(slot);

        let decision = async {
            match &map.expiring {
                Some(expiring) => expiring.wait(&subscription).await,
                None => subscription.wait_for_record().await.cloned(),
            }
        };
        let network = subscription.network();
        let record = map.types.unless_conflict(network, decision).await?;

        // Advance the map's version, so that later reads include the record.
        self.subscription().observe_version(record.version, None);
        self.decode(&record)
    }

    /// Returns a stream of all decided slots in key order, fetched page by page. It includes every
    /// slot that was decided before the call.
    ///
    /// # Errors
    ///
    /// The stream yields [`OnceError::Decode`] for a slot of other types, and continues. It ends
    /// after any other error, such as [`OnceError::Offline`] if no quorum responds within the write
    /// timeout.
    pub fn iter(&self) -> Entries<K, V> {
        self.range(..)
    }

    /// Returns a stream of the decided slots whose keys are in `range`. See [`iter`](Self::iter).
    ///
    /// ```
    /// use futures::TryStreamExt;
    /// # use raft_once::{Network, OnceMap};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let map = OnceMap::<i32, String>::writer(&network, "map");
    /// for key in [3, -1, 2] {
    ///     map.write(key, format!("{key}")).await?;
    /// }
    /// let found: Vec<_> = map.range(..3).try_collect().await?;
    /// assert_eq!(found, [(-1, "-1".to_string()), (2, "2".to_string())]);
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn range(&self, range: impl RangeBounds<K>) -> Entries<K, V> {
        Entries::new(
            self.shared.map.clone(),
            encode_range(range),
            self.decoder.clone(),
        )
    }

    /// Returns a stream of the slots whose keys are in `range`, in commit order: first the existing
    /// decisions, then each new one as it reaches this node. See [`Changes`].
    pub fn changes(&self, range: impl RangeBounds<K>) -> Changes<K, V> {
        self.changes_since(Version::ZERO, range)
    }

    /// Resumes [`changes`](Self::changes) after `version`. Pass the
    /// [`version`](crate::Change::version) of the last [`Change`](crate::Change) that you handled.
    pub fn changes_since(&self, version: Version, range: impl RangeBounds<K>) -> Changes<K, V> {
        Changes::new(
            &self.shared.map,
            version,
            encode_range(range),
            self.decoder.clone(),
        )
    }
}

/// Writing. Errors and cancel safety are as for [`Once`](crate::Once). A key that is too long is an
/// encoding error.
impl<K, V> OnceMap<K, V, WRITER>
where
    K: MapKey + Send + 'static,
    V: Serialize + DeserializeOwned + Send + 'static,
{
    /// Proposes a value for a slot and reports whether it won, like
    /// [`Once::claim`](crate::Once::claim). A claim needs a quorum even if the slot is decided, so
    /// call [`get_local`](Self::get_local) first if a replica must find its slots again during an
    /// outage.
    ///
    /// A value of 16 KiB or more is not logged if the Raft leader already knows the winner, except
    /// in an expiring map, where only the log decides whether that winner has expired.
    ///
    /// The version is a fencing token: within one map, later decisions have greater versions.
    pub async fn claim(&self, key: K, value: V) -> Result<Claim<V>, OnceError> {
        let slot = self.slot(encode_key(&key)?);
        let bound = propose::bind_new(&slot, &value)?;
        let outcome = propose::claim_or_continue(&slot, bound).await?;
        outcome.into_claim(|it| self.decode(it), || value)
    }

    /// Works like [`claim`](Self::claim), but the caller keeps the proposal: see
    /// [`Once::claim_pending`](crate::Once::claim_pending). In an [expiring](Self::expiring) map,
    /// the result stays the same until the entry expires.
    pub async fn claim_pending(
        &self,
        key: K,
        pending: &mut Pending<V>,
    ) -> Result<Claim<V>, OnceError>
    where
        V: Clone,
    {
        let slot = self.slot(encode_key(&key)?);
        let bound = propose::bind(&slot, pending)?;
        let outcome = propose::claim(&slot, &bound).await?;
        outcome.into_claim(|it| self.decode(it), || pending.value().clone())
    }

    /// Proposes a value for a slot, like [`Once::write`](crate::Once::write).
    pub async fn write(&self, key: K, value: V) -> Result<Version, Error<V>> {
        match encode_key(&key) {
            Ok(slot) => propose::write(self.slot(slot), value).await,
            Err(error) => Err(Error::Encoding(value, error)),
        }
    }

    /// Returns the value of a slot, running `init` if the slot is empty and no other caller in the
    /// cluster is initializing it: see [`Once::get_or_init`](crate::Once::get_or_init). Dropping
    /// the future drops `init`, so in a request handler use [`get_or_spawn`](Self::get_or_spawn).
    ///
    /// A voter finds a decided slot on its own disk, and an observer needs only one voter. In an
    /// [expiring](Self::expiring) map, both can need a quorum.
    pub async fn get_or_init<F, Fut>(&self, key: K, init: F) -> Result<V, OnceError>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = V>,
    {
        let slot = encode_key(&key)?;
        let init = || async { Ok::<V, !>(init().await) };
        Ok(self.init(slot, InOutage::Fail, init).await?)
    }

    /// Works like [`get_or_init`](Self::get_or_init) with an initializer that can fail: see
    /// [`Once::get_or_try_init`](crate::Once::get_or_try_init).
    pub async fn get_or_try_init<E, F, Fut>(&self, key: K, init: F) -> Result<V, InitError<E>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<V, E>>,
    {
        let slot = encode_key(&key).map_err(OnceError::Encoding)?;

        // `init` may fail because a claim was faster. Subscribe while it runs, so that this node
        // receives that value. A read after the failure would require `E: Send`.
        let watched = slot.clone();
        let init = || async {
            let subscription = self.shared.map.subscribe(watched);
            subscription.view().mark_awaited();
            init().await
        };
        self.init(slot, InOutage::Fail, init).await
    }

    /// Works like [`get_or_init`](Self::get_or_init), but waits out every outage, and not only the
    /// node's startup.
    pub async fn get_or_init_exclusive<F, Fut>(&self, key: K, init: F) -> Result<V, OnceError>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = V>,
    {
        let slot = encode_key(&key)?;
        let init = || async { Ok::<V, !>(init().await) };
        Ok(self.init(slot, InOutage::Wait, init).await?)
    }

    /// Works like [`get_or_try_init`](Self::get_or_try_init), but waits out every outage, and not
    /// only the node's startup.
    pub async fn get_or_try_init_exclusive<E, F, Fut>(
        &self,
        key: K,
        init: F,
    ) -> Result<V, InitError<E>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<V, E>>,
    {
        let slot = encode_key(&key).map_err(OnceError::Encoding)?;
        let cause = match self.init(slot.clone(), InOutage::Wait, init).await {
            Err(InitError::Init(cause)) => cause,
            result => return result,
        };

        // `init` may have failed because a claim was faster, and its caller had no subscription.
        let map = &self.shared.map;
        let has_quorum = map.subscription.network().state_cell().get().has_quorum();
        if map.expiring.is_none()
            && has_quorum
            && let Ok(Some(record)) = map.read(slot, map.monotonic()).await
        {
            return Ok(self.decode(&record)?);
        }
        Err(InitError::Init(cause))
    }

    async fn init<E, F, Fut>(
        &self,
        slot: SlotKey,
        in_outage: InOutage,
        init: F,
    ) -> Result<V, InitError<E>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<V, E>>,
    {
        let record = init::get_or_init(self.slot(slot), in_outage, init).await?;

        // The winner also returns the decoded value, because serde may skip fields.
        Ok(self.decode(&record)?)
    }

    /// Returns the value of a slot, running `work` in a task of its own if the slot is empty and no
    /// other caller in the cluster holds it. In an [expiring](Self::expiring) map, this implements
    /// an idempotency key.
    ///
    /// It works like [`get_or_try_init`](Self::get_or_try_init), except that the work outlives its
    /// caller. Once the work has started, neither a dropped future nor a lost lease stops it, and
    /// its value is committed as soon as there is a quorum. The task runs on the caller's tokio
    /// runtime, and a [shutdown](Network::shutdown) gives it the grace period.
    ///
    /// Work that hangs holds the key on every replica, so put its timeout inside:
    ///
    /// ```
    /// use std::time::Duration;
    /// use raft_once::{Network, OnceMap};
    /// use tokio::time::timeout;
    ///
    /// # async fn charge(_key: String) -> std::io::Result<u64> { Ok(1001) }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let day = Duration::from_secs(24 * 3600);
    /// let receipts = OnceMap::<String, u64>::expiring(&network, "receipts", day);
    ///
    /// let key = "payment-7f3a".to_string();
    /// let work = {
    ///     let key = key.clone();
    ///     || async { timeout(Duration::from_secs(10), charge(key)).await? }
    /// };
    /// let receipt = receipts.get_or_spawn(key, work).await?;
    /// # assert_eq!(receipt, 1001);
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # The work can still run twice
    ///
    /// The work runs under a lease, which is lost if this node dies or stops, or has no quorum for
    /// 7 to 12 seconds. Unless the value is committed before that lease expires, 15 seconds after
    /// its last renewal or a change of the Raft leader, another replica may start the work too. The
    /// slot takes one value in every case. To protect a side effect, also pass the key to the
    /// system that performs it.
    ///
    /// # Errors
    ///
    /// Returns [`InitError::Init`] with the work's error. That frees the key, so return a final
    /// result, such as a declined card, as `Ok`.
    ///
    /// A value that cannot be stored frees the key too. The call returns [`OnceError::Encoding`],
    /// and a warning is logged. To store a substitute instead, use [`reserve`](Self::reserve).
    ///
    /// Returns [`OnceError::Invalid`] outside a tokio runtime, and [`OnceError::Interrupted`] if
    /// the runtime shuts down. Otherwise fails like [`get_or_init`](crate::Once::get_or_init).
    ///
    /// # Panics
    ///
    /// Panics if `work` panics, which frees the key.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: either the work has not started and nothing stays held, or it
    /// continues. A timeout around the call therefore bounds only the caller's wait.
    pub async fn get_or_spawn<E, F, Fut>(&self, key: K, work: F) -> Result<V, InitError<E>>
    where
        E: Send + 'static,
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<V, E>> + Send + 'static,
    {
        let slot = self.slot(encode_key(&key).map_err(OnceError::Encoding)?);
        let record = init::get_or_spawn(slot, work).await?;
        Ok(self.decode(&record)?)
    }

    /// Returns the value of a slot, or a [`Reservation`](crate::Reservation) with which this caller
    /// alone computes it: see [`Once::reserve`](crate::Once::reserve). Waits while another caller
    /// holds the key, and while there is no quorum.
    ///
    /// A voter finds a decided slot on its own disk, and an observer needs only one voter. In an
    /// [expiring](Self::expiring) map, both can need a quorum.
    pub async fn reserve(&self, key: K) -> Result<Reserve<V>, OnceError> {
        let slot = self.slot(encode_key(&key)?);
        let reserved = reserve::reserve(slot, Activity::Reservation).await?;
        Reserve::new(reserved, &self.decoder)
    }

    /// Works like [`reserve`](Self::reserve), but returns `None` while another caller holds the
    /// key, and [`OnceError::Offline`] if no quorum responds within the write timeout.
    ///
    /// ```
    /// use std::time::Duration;
    /// use raft_once::{Network, OnceMap, Reserve};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let day = Duration::from_secs(24 * 3600);
    /// let receipts = OnceMap::<u64, String>::expiring(&network, "receipts", day);
    ///
    /// let Some(Reserve::Granted(reservation)) = receipts.try_reserve(7).await? else {
    ///     unreachable!("the key is new");
    /// };
    /// assert!(receipts.try_reserve(7).await?.is_none()); // a service responds with 409
    /// reservation.commit("paid".into()).await?;
    /// assert!(matches!(receipts.try_reserve(7).await?, Some(Reserve::Decided(_))));
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn try_reserve(&self, key: K) -> Result<Option<Reserve<V>>, OnceError> {
        let slot = encode_key(&key)?;
        let reserved = reserve::try_reserve(self.slot(slot)).await?;
        reserved
            .map(|it| Reserve::new(it, &self.decoder))
            .transpose()
    }

    fn slot(&self, key: SlotKey) -> Slot<'_> {
        Slot {
            subscription: self.subscription(),
            key,
            config: &self.shared.config,
            kind: &self.shared.kind,
        }
    }
}

/// Returns another handle to the same map.
impl<K, V, const IS_WRITER: bool> Clone for OnceMap<K, V, IS_WRITER> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            decoder: self.decoder.clone(),
            types: PhantomData,
        }
    }
}

impl<K, V, const IS_WRITER: bool> fmt::Debug for OnceMap<K, V, IS_WRITER> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnceMap")
            .field("group", &self.group_id())
            .field("version", &self.version())
            .field("writer", &IS_WRITER)
            .finish()
    }
}
