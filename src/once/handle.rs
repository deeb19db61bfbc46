//! `Once`, the public handle to a write-once cell.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::engine::protocol::AsOf;
use crate::error::OnceError;
use crate::id::{GroupId, StoreId, Version};
use crate::node::Network;
use crate::node::drain::Activity;

use super::cell::Cell;
use super::claim::{Claim, Pending};
use super::config::OnceConfig;
use super::decision::Decision;
use super::error::{Error, InitError};
use super::init::{self, InOutage};
use super::reservation::Reserve;
use super::type_check::Intent;
use super::when::When;
use super::{OnceReader, WRITER, propose, reserve};

/// A write-once cell that is shared by all nodes of a cluster.
///
/// It is to a cluster what `tokio::sync::OnceCell` is to a process. The first committed value is
/// permanent and survives crashes, restarts and partitions. Handles with the same ID and value type
/// refer to the same cell, on whichever node they are opened.
///
/// A `Once` is cheap to clone, and clones share one decoded value. It keeps its node running even
/// if the [`Network`] is dropped. The node subscribes to the cell, so reads are local.
///
/// ```
/// use raft_once::{Network, Once};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::new("demo").await?;
/// let writer = Once::<String>::writer(&network, "config-seed");
/// let reader = Once::<String>::reader(&network, "config-seed");
///
/// assert!(reader.is_none());
/// writer.write("genesis".into()).await?;
/// assert_eq!(reader.wait().await?, "genesis");
/// # network.shutdown().await;
/// # Ok(())
/// # }
/// ```
///
/// # Blocking
///
/// On a voter, the first synchronous read of a cell ([`read`](Self::read), [`get`](Self::get),
/// [`get_ref`](Self::get_ref), [`is_some`](Self::is_some), [`version`](Self::version), ...) may
/// have to load the cell from disk. It blocks the calling thread for that one lookup. If the disk
/// takes more than a second, the read behaves as if the cell were empty, and later reads do not
/// wait until the disk responds again.
///
/// A read never waits for the disk on an observer, once the value is known, or while the cell is
/// [online](When::online). To keep an async runtime responsive, first await
/// [`when().online()`](When::online), [`wait`](Self::wait) or [`get_or_init`](Self::get_or_init),
/// and keep the handle.
///
/// # Without a quorum
///
/// Reading, awaiting, initializing or reserving a decided cell needs only one reachable voter that
/// has applied the decision. That voter serves the value immediately if it knows that it has no
/// quorum, and otherwise after waiting a second for one, as when another voter is in a crash loop.
/// Each voter that the node tries in vain before it adds up to two seconds.
///
/// Only a quorum can confirm that a cell is empty. Without one, no initializer starts, no
/// reservation is granted, and [`read_linearizable`](Self::read_linearizable) never returns `None`.
///
/// # Reads after a restart
///
/// A voter that restarts without a quorum reads the values on its disk, but only those that it
/// knows to be committed. It saves that knowledge with its next write, at shutdown, or after ten
/// idle seconds. If it crashes before that, it cannot read the last value until it reaches a voter
/// that has applied it, or a quorum has confirmed it again.
///
/// # A second type under one store ID
///
/// If the cell is empty and its store ID has a cell of another type, every asynchronous call fails
/// with a [`TypeConflict`](crate::TypeConflict), unless both are standard types such as `u64` and
/// `String`.
///
/// # Values that this node cannot decode
///
/// The cell may have been written with another type, either under the same
/// [`type_name`](OnceConfig::type_name) or before the type changed. It is still decided, and
/// [`is_some`](Self::is_some) is true. [`wait`](Self::wait),
/// [`read_linearizable`](Self::read_linearizable), [`claim`](Self::claim) and
/// [`get_or_init`](Self::get_or_init) return a [`DecodeError`](crate::DecodeError).
/// [`read`](Self::read), [`get`](Self::get) and [`get_ref`](Self::get_ref) return `None`, and one
/// warning is logged.
pub struct Once<T, const IS_WRITER: bool = WRITER> {
    pub(super) cell: Arc<Cell<T>>,
}

/// Opening a cell for writing. These constructors return immediately while the node connects in the
/// background: see [`When::online`].
impl<T> Once<T, WRITER>
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a cell for reading and writing.
    ///
    /// The cell is identified by `store_id` and the compiler's name for `T`. If a later build moves
    /// or renames `T`, its calls fail with a [`TypeConflict`](crate::TypeConflict) that says how to
    /// open the same cell.
    pub fn writer(network: &Network, store_id: impl Into<StoreId>) -> Self {
        Self::writer_with_config(network, store_id, OnceConfig::new())
    }

    /// Opens a cell for reading and writing with the given configuration.
    ///
    /// In this example, each node proposes its own settings, and all nodes receive those that
    /// commit first:
    ///
    /// ```
    /// use raft_once::{Network, Once, OnceConfig};
    /// use serde::{Deserialize, Serialize};
    ///
    /// #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    /// struct Genesis {
    ///     chain: String,
    ///     shards: u32,
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// // With a fixed name, a later release can move or rename the type.
    /// let config = OnceConfig::new().type_name("orders.Genesis");
    /// let cell = Once::<Genesis>::writer_with_config(&network, "genesis", config);
    ///
    /// let mine = Genesis { chain: "main".into(), shards: 16 };
    /// let genesis: &Genesis = cell.get_or_init(async || mine).await?;
    /// assert_eq!(genesis.shards, 16);
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn writer_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> Self {
        let cell = Cell::open(network, &store_id.into(), config);
        Self { cell }
    }

    /// Opens a cell for reading and writing. Alias for [`writer`](Self::writer).
    pub fn new(network: &Network, store_id: impl Into<StoreId>) -> Self {
        Self::writer(network, store_id)
    }

    /// Opens a cell with the given configuration. Alias for
    /// [`writer_with_config`](Self::writer_with_config).
    pub fn new_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> Self {
        Self::writer_with_config(network, store_id, config)
    }
}

/// Opening a cell for reading. These are defined on both kinds of handle, so that
/// `Once::<T>::reader(...)` compiles.
impl<T, const IS_WRITER: bool> Once<T, IS_WRITER>
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a cell for reading.
    pub fn reader(network: &Network, store_id: impl Into<StoreId>) -> OnceReader<T> {
        Self::reader_with_config(network, store_id, OnceConfig::new())
    }

    /// Opens a cell for reading with the given configuration.
    pub fn reader_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> OnceReader<T> {
        let cell = Cell::open(network, &store_id.into(), config);
        Once { cell }
    }
}

/// Reading. The synchronous methods send no messages and work in any state, even after shutdown.
impl<T, const IS_WRITER: bool> Once<T, IS_WRITER> {
    /// Returns a clone of the value, or `None` if this node does not have it.
    ///
    /// `Some` is final: no node ever reads a different value. `None` may be stale, because another
    /// node may have decided the cell; use [`read_linearizable`](Self::read_linearizable) to rule
    /// that out. The value arrives in the background, even
    /// [without a quorum](Self#without-a-quorum).
    ///
    /// On a voter, the first read [can block](Self#blocking) the thread for up to a second.
    pub fn read(&self) -> Option<T>
    where
        T: Clone,
    {
        self.get_ref().cloned()
    }

    /// Returns a clone of the value like [`read`](Self::read), and [can block](Self#blocking) in
    /// the same way.
    pub fn get(&self) -> Option<T>
    where
        T: Clone,
    {
        self.read()
    }

    /// Returns a reference to the value, or `None` if this node does not have it.
    ///
    /// Once the handle has the value, this is one atomic load and takes no lock. The first read
    /// decodes the value, and on a voter [can block](Self#blocking) the thread for up to a second.
    #[inline]
    pub fn get_ref(&self) -> Option<&T> {
        self.cell.get()
    }

    /// Returns `true` if this node has seen no value. The result may be stale.
    pub fn is_empty(&self) -> bool {
        !self.is_some()
    }

    /// Returns `true` if this node has seen no value. Alias for [`is_empty`](Self::is_empty).
    pub fn is_none(&self) -> bool {
        self.is_empty()
    }

    /// Returns `true` if this node has seen a value, even one that it cannot decode.
    pub fn is_some(&self) -> bool {
        self.cell.view().record().is_some()
    }

    /// Returns the highest version of the cell that this node has seen. It never decreases.
    pub fn version(&self) -> Version {
        self.cell.view().version()
    }

    /// Returns a [`When`] for waiting on this cell's events.
    pub fn when(&self) -> &When {
        &self.cell.when
    }

    /// Returns the cell's group ID, which is identical for all its handles on all nodes.
    pub fn group_id(&self) -> GroupId {
        self.cell.subscription.group()
    }

    /// Returns which node decided the cell, when, and at which version, or `None` if this node has
    /// seen no decision.
    pub fn decision(&self) -> Option<Decision> {
        let record = self.cell.view().record()?;
        let name = self.cell.subscription.network().name_of(record.proposer());
        Some(Decision::new(record, name))
    }

    /// Waits until the cell has a value, and returns a reference to it.
    ///
    /// There is no polling: the voters push the value when it is decided. There is no timeout
    /// either, so the call keeps waiting while this node is offline.
    ///
    /// In this example, an observer waits for a value that a voter writes:
    ///
    /// ```
    /// # use raft_once::{Network, Once};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let observer = Network::join(network.ticket()).await?;
    /// let there = Once::<String>::reader(&observer, "config-seed");
    /// let waiting = tokio::spawn(async move { there.wait().await.cloned() });
    ///
    /// let here = Once::<String>::writer(&network, "config-seed");
    /// here.write("genesis".into()).await?;
    /// assert_eq!(waiting.await??, "genesis");
    /// # observer.shutdown().await;
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`OnceError::Decode`] if the value is not a `T`, and [`OnceError::Denied`] if this
    /// node's ticket does not permit reading the cell. Returns [`OnceError::Refused`] or
    /// [`OnceError::NetworkDown`] if the voters reject this node or it shuts down before it has a
    /// value.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn wait(&self) -> Result<&T, OnceError> {
        self.cell.wait_for_value().await
    }

    /// Waits like [`wait`](Self::wait), and returns a clone of the value.
    pub async fn await_value(&self) -> Result<T, OnceError>
    where
        T: Clone,
    {
        self.wait().await.cloned()
    }

    /// Performs a linearizable read. `None` means that no write was acknowledged on any node before
    /// this call.
    ///
    /// Returns immediately if this node has the value. Otherwise the leader confirms with a quorum
    /// that nothing newer is committed. A decided cell [needs no quorum](Self#without-a-quorum).
    ///
    /// # Errors
    ///
    /// Fails like [`wait`](Self::wait), and with [`OnceError::Offline`] or
    /// [`OnceError::Overloaded`] if no quorum responds within the write timeout.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn read_linearizable(&self) -> Result<Option<T>, OnceError>
    where
        T: Clone,
    {
        self.cell.view().load().await;
        if self.cell.outcome().is_none() {
            let slot = self.cell.slot();
            let caught_up = slot.read_checked(AsOf::Now, Intent::Read).await;
            // The value may have arrived although the request failed.
            if self.cell.outcome().is_none() {
                caught_up?;
            }
        }

        let outcome = self.cell.outcome().transpose();
        Ok(outcome.map_err(Clone::clone)?.cloned())
    }
}

/// Writing.
impl<T> Once<T, WRITER>
where
    T: Serialize + DeserializeOwned,
{
    /// Proposes a value. The first committed value is permanent, and the cell ignores all later
    /// ones.
    ///
    /// Returns the version at which the write was committed, **even if the cell ignored it**. To
    /// learn whether your value won, use [`claim`](Self::claim). After this returns,
    /// [`read`](Once::read) sees the cell's value through every handle on this node. For handles
    /// that are opened later, the node remembers its last 8,192 cells and maps, up to 16 MiB.
    ///
    /// ```
    /// # use raft_once::{Network, Once};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let once = Once::<String>::writer(&network, "config-seed");
    ///
    /// let first = once.write("genesis".into()).await?;
    /// let second = once.write("overwrite-attempt".into()).await?;
    /// assert!(second > first);
    /// assert_eq!(once.read(), Some("genesis".into()));
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Error::Offline`] if no quorum confirms the write within the write timeout; the
    /// write may still win. Returns [`Error::Encoding`] if the value cannot be encoded or is too
    /// large, [`Error::Denied`] if this node's ticket does not permit the write, and
    /// [`Error::Refused`] if the voters reject this node or its type. All four contain the value.
    /// Returns [`Error::NetworkDown`] after shutdown.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still commit and win. No other state is affected.
    pub async fn write(&self, value: T) -> Result<Version, Error<T>> {
        propose::write(self.cell.slot(), value).await
    }

    /// Proposes a value. Alias for [`write`](Self::write).
    ///
    /// Unlike tokio's `OnceCell::set`, this **returns `Ok` even if the cell has another value**. To
    /// learn whether your value won, use [`claim`](Self::claim).
    pub async fn set(&self, value: T) -> Result<Version, Error<T>> {
        self.write(value).await
    }

    /// Proposes a value and reports whether it won. At most one claim of a cell returns
    /// [`Claim::Won`]; the others return [`Claim::Lost`] with the winning value.
    ///
    /// A claim that times out or is canceled may still have won. Claim the same value again to find
    /// out: see [below](#repeating-a-claim).
    ///
    /// If the winner crashes, the cell stays decided and [`decision`](Self::decision) names the
    /// winner, but only the side effects of its action can show whether that ran. Move on to
    /// another cell (`"job/2"`), or run such an action as a [`task`](crate::task).
    ///
    /// ```
    /// # use raft_once::{Claim, Network, Once};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let leader = Once::<String>::writer(&network, "leader");
    ///
    /// assert!(leader.claim("alice".to_string()).await?.is_won());
    /// match leader.claim("bob".to_string()).await? {
    ///     Claim::Won(version) => println!("bob leads, fencing token {version}"),
    ///     Claim::Lost { winner, .. } => assert_eq!(winner, "alice"),
    /// }
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Electing one leader per term
    ///
    /// Give each term its own cell, so that a leader is replaced by moving to the next term. A
    /// process that claims again after a restart makes a new claim, which loses to its earlier one.
    /// To recognize that case, compare the winner with [`Network::node_name`], which on a voter is
    /// stable across restarts.
    ///
    /// ```
    /// # use raft_once::{Claim, Network, Once};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// # let term = 7;
    /// let slot = Once::<String>::writer(&network, format!("leader/{term}"));
    /// let me = network.node_name();
    /// let is_leader = match slot.claim(me.clone()).await? {
    ///     Claim::Won(_) => true,
    ///     Claim::Lost { winner, .. } => winner == me,
    /// };
    /// # assert!(is_leader);
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Repeating a claim
    ///
    /// If a claim ends without a result, the node remembers its proposal. One later claim of this
    /// cell on the same node continues that proposal if its value encodes to the same bytes, and
    /// returns `Won` if it has won. A claim that has returned a result is not continued, so a
    /// second claim of the same value loses to it.
    ///
    /// A node remembers its last 100,000 such proposals until it stops. If two callers claim the
    /// same bytes, either can receive the other's abandoned win, but never both. Only
    /// [`claim_pending`](Self::claim_pending) guarantees each caller the result of its own
    /// proposal.
    ///
    /// # Errors
    ///
    /// After [`OnceError::Offline`] and [`OnceError::Overloaded`], the claim may still win, so call
    /// again. The others are not [retryable](OnceError::is_retryable): `Refused`, `Denied`,
    /// `Encoding`, `TypeConflict`, `NetworkDown`, and `Decode` if the winning value is not a `T`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the claim may still win, which [repeating](#repeating-a-claim) it
    /// reveals.
    pub async fn claim(&self, value: T) -> Result<Claim<T>, OnceError>
    where
        T: Clone,
    {
        let slot = self.cell.slot();
        let bound = propose::bind_new(&slot, &value)?;
        let outcome = propose::claim_or_continue(&slot, bound).await?;
        outcome.into_claim(|it| self.cell.decode(it).cloned(), || value)
    }

    /// Works like [`claim`](Self::claim), but the caller keeps the proposal. Every call on this
    /// cell with the same [`Pending`] gets the same result, however the earlier ones have ended.
    ///
    /// The loop below needs no backoff, because a claim waits before it returns a retryable error.
    /// It ends if the voters refuse this node permanently, for example after its ticket was
    /// revoked.
    ///
    /// ```
    /// use std::time::Duration;
    /// use raft_once::{Network, Once, Pending};
    /// use tokio::time::timeout;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let slot = Once::<String>::writer(&network, "slot/7");
    /// let mut pending = Pending::from("web-1".to_string());
    /// let claim = loop {
    ///     match timeout(Duration::from_secs(1), slot.claim_pending(&mut pending)).await {
    ///         Err(_) => println!("still undecided"),
    ///         Ok(Err(error)) if error.is_retryable() => println!("{error}"),
    ///         Ok(result) => break result?,
    ///     }
    /// };
    /// assert!(claim.is_won());
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`claim`](Self::claim).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The claim may still win after the future is dropped, and the
    /// next call with the same `Pending` reports that.
    pub async fn claim_pending(&self, pending: &mut Pending<T>) -> Result<Claim<T>, OnceError>
    where
        T: Clone,
    {
        let slot = self.cell.slot();
        let bound = propose::bind(&slot, pending)?;
        let outcome = propose::claim(&slot, &bound).await?;
        outcome.into_claim(
            |it| self.cell.decode(it).cloned(),
            || pending.value().clone(),
        )
    }

    /// Returns the cell's value, running `init` if the cell is empty and no other caller in the
    /// cluster is running its own. These are the semantics of tokio's `OnceCell`, across machines.
    ///
    /// The first initializer to finish decides the cell, and all callers return its value. If it
    /// panics, is canceled or its node dies, a waiting caller runs its own: immediately, or after
    /// 15 seconds in the case of a dead node.
    ///
    /// If this node knows the value, the call returns without a message, and any other decided
    /// value [needs only one voter](Self#without-a-quorum). An empty cell needs a quorum. At
    /// startup, while the node is [`Joining`](crate::NodeState::Joining), the call waits for one
    /// without limit, so replicas may start in any order. A later outage is an error, unless you
    /// use [`get_or_init_exclusive`](Self::get_or_init_exclusive).
    ///
    /// ```
    /// # use raft_once::{Network, Once};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let seed = Once::<u64>::writer(&network, "cluster-seed");
    ///
    /// assert_eq!(seed.get_or_init(async || 42).await?, &42);
    /// assert_eq!(seed.get_or_init(async || unreachable!()).await?, &42);
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Paused and partitioned nodes
    ///
    /// The initializer runs under a [lease](crate::lease). If its node cannot reach a quorum for 7
    /// to 12 seconds, depending on when it last renewed the lease, its future is dropped, three
    /// seconds before another may start. An initializer can therefore still run twice, and should
    /// be idempotent or tolerate what an earlier one has left:
    ///
    /// * A node can die, or stay partitioned until its lease expires, after its initializer has had
    ///   effects and before the value is committed.
    /// * [`Network::shutdown`] drops an initializer that outlasts its grace period.
    /// * A process that is paused for longer, or an initializer that blocks its thread, continues
    ///   up to its next `.await` while another one runs. If it finishes there, it proposes its
    ///   value.
    /// * Tasks and requests that an initializer has started are not stopped with it.
    ///
    /// The cell takes one value in every case. [`write`](Self::write) and [`claim`](Self::claim) do
    /// not wait for the lease. For an action that must never start twice, use a
    /// [`task`](crate::task), of which a namespace holds 10,000. For a stream of events, act only
    /// after winning a claim in an [expiring map](crate::OnceMap::expiring).
    ///
    /// # Errors
    ///
    /// Returns [`OnceError::Offline`] if a node that has joined has no quorum for the write
    /// timeout. If `init` has already run, its value is still committed in the background, and
    /// another call waits for it.
    ///
    /// Returns [`OnceError::Interrupted`] if `init` is dropped because its lease is lost, unless a
    /// refusal or a shutdown is the cause, and [`OnceError::Encoding`] if its value cannot be
    /// stored. Otherwise fails like [`reserve`](Self::reserve).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the initializer and lets the next caller in. Once the initializer
    /// has returned, its value is committed in the background regardless.
    ///
    /// An initializer that initializes the same cell deadlocks, as with tokio.
    pub async fn get_or_init<F, Fut>(&self, init: F) -> Result<&T, OnceError>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = T>,
    {
        let init = || async { Ok::<T, !>(init().await) };
        Ok(self.get_or_try_init(init).await?)
    }

    /// Works like [`get_or_init`](Self::get_or_init) with an initializer that can fail. Only its
    /// own caller gets the error; the cell stays empty, and a waiting caller takes over. If a
    /// `write` or a `claim` has decided the cell meanwhile and this node knows it, the call returns
    /// that value instead.
    ///
    /// # Errors
    ///
    /// Returns [`InitError::Init`] with the initializer's error, or [`InitError::Once`] with an
    /// error of [`get_or_init`](Self::get_or_init).
    ///
    /// # Cancel safety
    ///
    /// See [`get_or_init`](Self::get_or_init).
    pub async fn get_or_try_init<E, F, Fut>(&self, init: F) -> Result<&T, InitError<E>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<T, E>>,
    {
        self.init(InOutage::Fail, init).await
    }

    async fn init<E, F, Fut>(&self, in_outage: InOutage, init: F) -> Result<&T, InitError<E>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<T, E>>,
    {
        if let Some(value) = self.cell.cached() {
            return Ok(value);
        }

        let record = init::get_or_init(self.cell.slot(), in_outage, init).await?;
        Ok(self.cell.decode(&record)?)
    }

    /// Works like [`get_or_init`](Self::get_or_init), but waits out every outage, and not only the
    /// node's startup.
    ///
    /// # Errors
    ///
    /// Fails like [`get_or_init`](Self::get_or_init), but an outage is no error.
    ///
    /// # Cancel safety
    ///
    /// See [`get_or_init`](Self::get_or_init).
    pub async fn get_or_init_exclusive<F, Fut>(&self, init: F) -> Result<&T, OnceError>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = T>,
    {
        let init = || async { Ok::<T, !>(init().await) };
        Ok(self.get_or_try_init_exclusive(init).await?)
    }

    /// Works like [`get_or_try_init`](Self::get_or_try_init), but waits out every outage, and not
    /// only the node's startup.
    pub async fn get_or_try_init_exclusive<E, F, Fut>(&self, init: F) -> Result<&T, InitError<E>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<T, E>>,
    {
        self.init(InOutage::Wait, init).await
    }

    /// Returns the cell's value, or a [`Reservation`](crate::Reservation) with which this caller
    /// alone computes it. Waits while another caller in the cluster holds the cell, and while an
    /// empty cell has no quorum.
    ///
    /// [`get_or_init`](Self::get_or_init) does this around a closure, and the two exclude each
    /// other. Use `reserve` to bound the wait without canceling the work, or to
    /// get a fencing token.
    ///
    /// ```
    /// use raft_once::{Network, Once, Reserve};
    ///
    /// # async fn create_bucket() -> std::io::Result<String> { Ok("bucket-17".into()) }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let bucket = Once::<String>::writer(&network, "orders/bucket");
    /// let name = match bucket.reserve().await? {
    ///     Reserve::Decided(name) => name,
    ///     // An error drops the reservation, and a waiting caller takes over.
    ///     Reserve::Granted(reservation) => reservation.commit(create_bucket().await?).await?,
    /// };
    /// # assert_eq!(name, "bucket-17");
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If this node knows the value, the call returns it without a message, even during an outage.
    /// An observer first reads the cell from a voter, and takes no lease if that finds the value.
    /// It skips that read while it has many writes in flight and has recently found a cell empty.
    /// Reservations are not reentrant: a second call waits for the caller's own reservation too.
    ///
    /// # The limit on reservations
    ///
    /// Each reservation or initializer is a lease, which `once -n raft-once.init locks`
    /// shows until shortly after its commit. A cluster holds 20,000 of them, and divides them so
    /// that one busy map cannot stop the others. Without room, `reserve` and initializers
    /// wait, and `try_reserve` returns [`OnceError::Full`].
    ///
    /// | Reservations in the cluster | Who gets another |
    /// |---|---|
    /// | up to 18,000 | Any caller |
    /// | 18,000 to 19,000 | Each map may add 250, and so may all cells together |
    /// | the last 1,000 | Only calls inside an initializer or an action, which may need them to finish |
    ///
    /// # Errors
    ///
    /// [`OnceError::Refused`], [`OnceError::Denied`], [`OnceError::QueueFull`],
    /// [`OnceError::DiskFull`], [`OnceError::TypeConflict`], [`OnceError::NetworkDown`], and
    /// [`OnceError::Decode`] if the value is not a `T`. The caller then holds nothing.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, so a timeout around it leaves nothing held.
    ///
    /// A future that you keep but no longer poll may still acquire the cell's lease, which then
    /// stays held until you drop the future.
    pub async fn reserve(&self) -> Result<Reserve<T>, OnceError> {
        let reserved = reserve::reserve(self.cell.slot(), Activity::Reservation).await?;
        Reserve::new(reserved, &self.cell.decoder)
    }

    /// Works like [`reserve`](Self::reserve), but returns `None` while another caller holds the
    /// cell.
    ///
    /// # Errors
    ///
    /// Fails like `reserve`, and with [`OnceError::Offline`] if no quorum responds within the
    /// write timeout.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn try_reserve(&self) -> Result<Option<Reserve<T>>, OnceError> {
        let reserved = reserve::try_reserve(self.cell.slot()).await?;
        reserved
            .map(|it| Reserve::new(it, &self.cell.decoder))
            .transpose()
    }
}

/// Returns another handle to the same cell, which shares the decoded value.
impl<T, const IS_WRITER: bool> Clone for Once<T, IS_WRITER> {
    fn clone(&self) -> Self {
        Self {
            cell: self.cell.clone(),
        }
    }
}

/// Shows the cell's state, never its value.
impl<T, const IS_WRITER: bool> fmt::Debug for Once<T, IS_WRITER> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.cell.outcome() {
            None => "empty",
            Some(Ok(_)) => "set",
            Some(Err(_)) => "undecodable",
        };
        f.debug_struct("Once")
            .field("group", &self.group_id())
            .field("version", &self.version())
            .field("state", &state)
            .field("writer", &IS_WRITER)
            .finish()
    }
}
