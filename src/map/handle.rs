//! The handle on a map.

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::DecodeError;
use crate::engine::client::CountResponse;
use crate::engine::protocol::{AsOf, PlaceState, StateQuery};
use crate::engine::state_machine::{Place, Record, SlotKey};
use crate::id::{GroupId, StoreId, Version};
use crate::node::Network;
use crate::once::{
    BoxError, Claim, ClaimError, Error, ExclusiveError, InitError, OnceConfig, Pending, READER,
    ReadError, SlotOwner, SlotWriter, WRITER, When, exclusive, init,
};
use crate::subscription::PlaceHandle;

use super::changes::Changes;
use super::entries::Entries;
use super::key::{MapKey, slot_of, slots_of};
use super::{OnceMapReader, decode, value_of};

/// A map of slots, shared by all nodes of a network. Each slot can be written only once.
///
/// A slot is what a [`Once`](crate::Once) is: the first value that is committed stays, for good.
/// Use a map for many small decisions of one kind: who owns a shard, which entry of a ledger comes
/// next. It holds millions of slots: voters keep them on disk, and other nodes keep none.
///
/// So reading is `async` here: a voter reads its disk, and any other node asks a voter. A value
/// that you read is final. If you find none, the slot may have been decided elsewhere;
/// [`get_linearizable`](Self::get_linearizable) is sure. A node always finds what it has written.
///
/// ```
/// use raft_once::{Claim, Network, OnceMap};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::new("demo").await?;
/// let owners = OnceMap::<u64, String>::writer(&network, "owners");
///
/// // Alice may have restarted: then she loses to her own claim, and her name tells her so.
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
/// # Follow the decisions
///
/// [`changes`](Self::changes) is a stream of all decisions in the order in which they were made.
/// It misses none and repeats none. A program that stores the version of the last decision goes on
/// behind that decision when it starts again.
///
/// ```
/// use raft_once::{Network, OnceMap, Version};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let network = Network::new("demo").await?;
/// let ledger = OnceMap::<u64, String>::writer(&network, "ledger");
/// ledger.claim(0, "genesis".to_string()).await?;
/// ledger.claim(1, "second".to_string()).await?;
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
/// # Slots that this node cannot decode
///
/// A slot that was written with other types is decided all the same. [`get`](Self::get),
/// [`wait`](Self::wait) and [`claim`](OnceMap::claim) return a
/// [`DecodeError`](crate::DecodeError) then. Streams yield the error in the slot's place and go on.
pub struct OnceMap<K, V, const IS_WRITER: bool = WRITER> {
    shared: Arc<SharedMap>,
    types: PhantomData<fn(K) -> (K, V)>,
}

/// What all clones of a handle share.
struct SharedMap {
    hold: Arc<PlaceHandle>,
    when: When,
    config: OnceConfig,
    store_id: StoreId,
}

/// Opening a map to write. All of these return at once: the node connects in the background, see
/// [`When::online`].
impl<K, V> OnceMap<K, V, WRITER>
where
    K: MapKey,
    V: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a map to read and write.
    ///
    /// The map's identity is `store_id` and the name that the compiler gives to `(K, V)`. Two
    /// builds may name a type differently, and then **open two maps**. So set a
    /// [`type_name`](OnceConfig::type_name) for a map that outlives one build of your program.
    pub fn writer(network: &Network, store_id: impl Into<StoreId>) -> Self {
        Self::writer_with_config(network, store_id, OnceConfig::new())
    }

    /// Opens a map to read and write, with settings.
    pub fn writer_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> Self {
        Self::open(network, store_id.into(), config)
    }

    /// The same as [`writer`](Self::writer).
    pub fn new(network: &Network, store_id: impl Into<StoreId>) -> Self {
        Self::writer(network, store_id)
    }

    /// The same as [`writer_with_config`](Self::writer_with_config).
    pub fn new_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> Self {
        Self::writer_with_config(network, store_id, config)
    }
}

/// Opening a map to read.
impl<K, V, const IS_WRITER: bool> OnceMap<K, V, IS_WRITER>
where
    K: MapKey,
    V: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a map to read.
    pub fn reader(network: &Network, store_id: impl Into<StoreId>) -> OnceMapReader<K, V> {
        OnceMapReader::<K, V>::reader_with_config(network, store_id, OnceConfig::new())
    }

    /// Opens a map to read, with settings.
    pub fn reader_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> OnceMapReader<K, V> {
        OnceMap::<K, V, READER>::open(network, store_id.into(), config)
    }

    fn open(network: &Network, store_id: StoreId, config: OnceConfig) -> Self {
        let group = GroupId::of_map(&store_id, config.type_name_of::<(K, V)>());
        let hold = Arc::new(PlaceHandle::new(network, Place::of_group(group)));
        Self {
            shared: Arc::new(SharedMap {
                when: When::new(hold.view().clone(), hold.clone()),
                hold,
                config,
                store_id,
            }),
            types: PhantomData,
        }
    }
}

impl<K, V, const IS_WRITER: bool> OnceMap<K, V, IS_WRITER> {
    /// The highest version of the map that this node has seen. It never goes back.
    ///
    /// A node that is no voter hears of the map while the program waits for it: by
    /// [`wait`](Self::wait), by a stream of [`changes`](Self::changes), or by [`when`](Self::when).
    pub fn version(&self) -> Version {
        self.hold().view().version()
    }

    /// Futures for what happens to the map.
    pub fn when(&self) -> &When {
        &self.shared.when
    }

    /// The identity of this map: all handles on one map have the same, on all nodes.
    pub fn group_id(&self) -> GroupId {
        self.hold().group()
    }

    fn hold(&self) -> &PlaceHandle {
        &self.shared.hold
    }
}

/// Reading, on both kinds of handle. All of these are cancel safe.
impl<K, V, const IS_WRITER: bool> OnceMap<K, V, IS_WRITER>
where
    K: MapKey + Send + 'static,
    V: DeserializeOwned + Send + 'static,
{
    /// The value of a slot. `Some` is final. `None` may be stale:
    /// [`get_linearizable`](Self::get_linearizable) is sure.
    ///
    /// # Errors
    ///
    /// [`ReadError::Offline`] if no voter answered within the network's write timeout,
    /// [`ReadError::Decode`] if the value is not a `V`, [`ReadError::Key`] if the key is too long,
    /// [`ReadError::NetworkDown`] after shutdown.
    pub async fn get(&self, key: &K) -> Result<Option<V>, ReadError> {
        let record = self.record(key, self.seen()).await?;
        record.as_deref().map(value_of).transpose()
    }

    /// Works like [`get`](Self::get) with a borrowed key, such as a `&str` for `String` keys.
    pub async fn get_by<Q>(&self, key: &Q) -> Result<Option<V>, ReadError>
    where
        Q: ToOwned<Owned = K> + ?Sized,
    {
        self.get(&key.to_owned()).await
    }

    /// The value of a slot as of now: `None` means that no claim had been acknowledged anywhere
    /// before this call. The leader confirms that with a majority of the voters.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    pub async fn get_linearizable(&self, key: &K) -> Result<Option<V>, ReadError> {
        let record = self.record(key, AsOf::Now).await?;
        record.as_deref().map(value_of).transpose()
    }

    /// Whether a slot is decided, even with a value that this node cannot decode.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get), without [`ReadError::Decode`].
    pub async fn contains_key(&self, key: &K) -> Result<bool, ReadError> {
        Ok(self.record(key, self.seen()).await?.is_some())
    }

    /// No answer is older than what this node has seen.
    fn seen(&self) -> AsOf {
        AsOf::AtLeast(self.hold().view().known_version())
    }

    async fn record(&self, key: &K, as_of: AsOf) -> Result<Option<Arc<Record>>, ReadError> {
        let place = Place::new(self.group_id(), slot_of(key).map_err(ReadError::Key)?);
        let standing: PlaceState = self.hold().read(as_of, StateQuery::Place(place)).await?;
        self.hold().observe_version(standing.version, None);
        Ok(standing.record)
    }

    /// How many slots are decided. It may be stale.
    ///
    /// # Errors
    ///
    /// [`ReadError::Offline`], [`ReadError::NetworkDown`].
    pub async fn len(&self) -> Result<u64, ReadError> {
        let count = StateQuery::Count(self.group_id());
        let CountResponse(count) = self.hold().read_seen(count).await?;
        Ok(count)
    }

    /// Whether no slot is decided. It may be stale.
    ///
    /// # Errors
    ///
    /// As [`len`](Self::len).
    pub async fn is_empty(&self) -> Result<bool, ReadError> {
        Ok(self.len().await? == 0)
    }

    /// Waits until a slot is decided, however long that takes, and returns its value. While this
    /// node is offline it waits on.
    ///
    /// # Errors
    ///
    /// [`ReadError::Decode`], [`ReadError::Key`], [`ReadError::NetworkDown`]. Never
    /// [`ReadError::Offline`].
    pub async fn wait(&self, key: &K) -> Result<V, ReadError> {
        let hold = self.subscribe(slot_of(key).map_err(ReadError::Key)?);
        let record = hold.unless_down(hold.view().decided()).await?;
        self.take_in(record).map_err(ReadError::Decode)
    }

    fn subscribe(&self, slot: SlotKey) -> Arc<PlaceHandle> {
        let place = Place::new(self.group_id(), slot);
        Arc::new(PlaceHandle::new(self.hold().network(), place))
    }

    /// Decodes a record that came through a slot's own subscription. Later reads include it.
    fn take_in(&self, record: &Record) -> Result<V, DecodeError> {
        self.hold().observe_version(record.version, None);
        decode(record)
    }

    /// All decided slots, ordered by key. The stream reads them page by page. It has every slot
    /// that was decided before the call.
    ///
    /// # Errors
    ///
    /// It yields [`ReadError::Decode`] in the place of a slot with other types, and goes on. It
    /// ends with [`ReadError::Offline`] if no majority answered within the network's write timeout,
    /// and with [`ReadError::NetworkDown`] after shutdown.
    pub fn iter(&self) -> Entries<K, V> {
        self.range(..)
    }

    /// The decided slots with keys in `range`, as [`iter`](Self::iter).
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
        Entries::new(self.shared.hold.clone(), slots_of(range))
    }

    /// A stream of the slots with keys in `range`, in the order of their decisions: first those
    /// that are decided, then each new one as soon as this node hears of it. See [`Changes`].
    pub fn changes(&self, range: impl RangeBounds<K>) -> Changes<K, V> {
        self.changes_since(Version::ZERO, range)
    }

    /// As [`changes`](Self::changes), without decisions at `version` or before. Use the
    /// [`version`](crate::Change::version) of the last [`Change`](crate::Change) that you handled.
    pub fn changes_since(&self, version: Version, range: impl RangeBounds<K>) -> Changes<K, V> {
        Changes::new(self.shared.hold.clone(), version, slots_of(range))
    }
}

/// Writing. Errors and cancel safety are those of [`Once`](crate::Once); a key that is too long is
/// an encoding error.
impl<K, V> OnceMap<K, V, WRITER>
where
    K: MapKey + Send + 'static,
    V: Serialize + DeserializeOwned + Send + 'static,
{
    /// Offers a value for a slot and says whether it won, as [`Once::claim`](crate::Once::claim).
    /// A [`Pending`] belongs to its key. A claim needs a quorum even if the slot is decided, so call
    /// [`get`](Self::get) first if a replica must find its slots again during an outage.
    ///
    /// The version is a fencing token: of two decisions of one map the later one has the greater
    /// version.
    pub async fn claim(
        &self,
        key: K,
        value: impl Into<Pending<V>>,
    ) -> Result<Claim<V>, ClaimError<V>> {
        let pending = value.into();
        match slot_of(&key) {
            Ok(slot) => {
                self.slot_writer(&self.shared.hold, slot)
                    .claim(pending, decode)
                    .await
            }
            Err(error) => Err(ClaimError::Encoding(pending.into_value(), error)),
        }
    }

    /// Offers a value for a slot, as [`Once::write`](crate::Once::write).
    pub async fn write(&self, key: K, value: V) -> Result<Version, Error<V>> {
        match slot_of(&key) {
            Ok(slot) => self.slot_writer(&self.shared.hold, slot).write(value).await,
            Err(error) => Err(Error::Encoding(value, error)),
        }
    }

    /// The value of a slot; if the slot has none, `init` makes a value and the node offers it, as
    /// [`Once::get_or_init`](crate::Once::get_or_init).
    pub async fn get_or_init<F, Fut>(&self, key: K, init: F) -> Result<V, ClaimError<V>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = V>,
    {
        let init = || async { Ok::<V, Infallible>(init().await) };
        self.get_or_try_init(key, init)
            .await
            .map_err(|error| match error {
                InitError::Claim(error) => error,
                InitError::Init(never) => match never {},
            })
    }

    /// The same as [`get_or_init`](Self::get_or_init) with an initialiser that can fail. If it
    /// fails, the slot stays empty, and another call may try.
    pub async fn get_or_try_init<E, F, Fut>(&self, key: K, init: F) -> Result<V, InitError<V, E>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<V, E>>,
    {
        let slot = match slot_of(&key) {
            Ok(slot) => slot,
            // This error has to return a value, so `init` runs.
            Err(error) => {
                let value = init().await.map_err(InitError::Init)?;
                return Err(InitError::Claim(ClaimError::Encoding(value, error)));
            }
        };
        // A decided slot needs neither the lock nor a quorum.
        if let Some(value) = self.get(&key).await.map_err(InitError::unread)? {
            return Ok(value);
        }
        let hold = self.subscribe(slot.clone());
        let record = init::get_or_init(self.slot_writer(&hold, slot), init).await?;
        // Even the winner gets what others read, because serde may leave something out.
        let value = self.take_in(&record);
        value.map_err(|error| InitError::Claim(ClaimError::Decode(error)))
    }

    /// Returns the value of a slot, running `init` if the slot is empty and no other caller in the
    /// cluster is initializing it: see [`Once::get_or_init_exclusive`](crate::Once::get_or_init_exclusive).
    ///
    /// A voter finds a decided slot on its own disk. An observer needs a voter, but no quorum.
    pub async fn get_or_init_exclusive<F, Fut>(
        &self,
        key: K,
        init: F,
    ) -> Result<V, ExclusiveError<V>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = V>,
    {
        let init = || async { Ok::<V, Infallible>(init().await) };
        self.get_or_try_init_exclusive(key, init).await
    }

    /// Works like [`get_or_init_exclusive`](Self::get_or_init_exclusive) with an initializer that can
    /// fail: see [`Once::get_or_try_init_exclusive`](crate::Once::get_or_try_init_exclusive).
    pub async fn get_or_try_init_exclusive<E, F, Fut>(
        &self,
        key: K,
        init: F,
    ) -> Result<V, ExclusiveError<V>>
    where
        E: Into<BoxError>,
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<V, E>>,
    {
        let slot = slot_of(&key).map_err(ExclusiveError::Key)?;
        // One read is cheaper than a subscription. What follows handles its errors.
        if let Ok(Some(record)) = self.record(&key, self.seen()).await {
            return decode(&record).map_err(ExclusiveError::Decode);
        }
        let hold = self.subscribe(slot.clone());
        let record = exclusive::get_or_init(self.slot_writer(&hold, slot), init).await?;
        self.take_in(&record).map_err(ExclusiveError::Decode)
    }

    fn slot_writer<'a>(&'a self, hold: &'a Arc<PlaceHandle>, slot: SlotKey) -> SlotWriter<'a> {
        let config = &self.shared.config;
        SlotWriter {
            hold,
            slot,
            config,
            owner: SlotOwner::Map {
                store_id: &self.shared.store_id,
                type_name: config.type_name_of::<(K, V)>(),
            },
        }
    }
}

/// Another handle on the same map.
impl<K, V, const IS_WRITER: bool> Clone for OnceMap<K, V, IS_WRITER> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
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
