//! The handle on a cell.

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::id::{GroupId, StoreId, Version};
use crate::node::Network;

use super::cell::Cell;
use super::claim::{Claim, Pending};
use super::config::OnceConfig;
use super::decision::Decision;
use super::error::{BoxError, ClaimError, Error, ExclusiveError, InitError, ReadError};
use super::when::When;
use super::{OnceReader, READER, WRITER, exclusive, init};

/// A cell that can be written only once, shared by all nodes of a network.
///
/// It is to a cluster what `tokio::sync::OnceCell` is to a process. The first value that is
/// committed stays, for good, through crashes, restarts and partitions. All handles with the same
/// id and the same value type are one cell, wherever on the network you open them.
///
/// A `Once` is a handle: clones are cheap and share one decoded value. It keeps its node running,
/// even if you drop the [`Network`]. The node follows the cell, so reads never touch the network.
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
/// [`get_ref`](Self::get_ref), [`is_some`](Self::is_some), [`version`](Self::version), ...) may have
/// to load the cell from disk. It blocks the calling thread for that one lookup. If the disk takes
/// more than a second, the read behaves as if the cell were empty, and later reads do not wait
/// until the disk responds again.
///
/// A read never waits for the disk on an observer, once the value is known, or while the cell is
/// [online](When::online). To keep an async runtime responsive, first await
/// [`when().online()`](When::online), [`wait`](Self::wait) or [`get_or_init`](Self::get_or_init),
/// and keep the handle.
///
/// # Values that this node cannot decode
///
/// Somebody may have written the cell with another type: with the same
/// [`type_name`](OnceConfig::type_name), or before the type changed. The cell is decided all the
/// same, and [`is_some`](Self::is_some) is true. [`wait`](Self::wait),
/// [`read_linearizable`](Self::read_linearizable), [`claim`](Self::claim) and
/// [`get_or_init`](Self::get_or_init) return a [`DecodeError`](crate::DecodeError).
/// [`read`](Self::read), [`get`](Self::get) and [`get_ref`](Self::get_ref) return `None`, and the
/// log has one warning.
pub struct Once<T, const IS_WRITER: bool = WRITER> {
    pub(super) cell: Arc<Cell<T>>,
}

/// Opening a cell to write. All of these return at once: the node connects in the background, see
/// [`When::online`].
impl<T> Once<T, WRITER>
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a cell to read and write.
    ///
    /// The cell's identity is `store_id` and the name that the compiler gives to `T`. Two builds
    /// may name a type differently, and then **open two cells**. So set a
    /// [`type_name`](OnceConfig::type_name) for a cell that outlives one build of your program.
    pub fn writer(network: &Network, store_id: impl Into<StoreId>) -> Self {
        Self::writer_with_config(network, store_id, OnceConfig::new())
    }

    /// Opens a cell to read and write, with settings.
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

/// Opening a cell to read. Both kinds of handle have these, so that you can write
/// `Once::<T>::reader(..)`.
impl<T, const IS_WRITER: bool> Once<T, IS_WRITER>
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// Opens a cell to read.
    pub fn reader(network: &Network, store_id: impl Into<StoreId>) -> OnceReader<T> {
        OnceReader::<T>::reader_with_config(network, store_id, OnceConfig::new())
    }

    /// Opens a cell to read, with settings.
    pub fn reader_with_config(
        network: &Network,
        store_id: impl Into<StoreId>,
        config: OnceConfig,
    ) -> OnceReader<T> {
        Once::<T, READER>::open(network, store_id.into(), config)
    }

    fn open(network: &Network, store_id: StoreId, config: OnceConfig) -> Self {
        Self {
            cell: Arc::new(Cell::open(network, &store_id, config)),
        }
    }
}

/// Reading, on both kinds of handle. What is not `async` never touches the network and works in
/// any state, also after shutdown.
impl<T, const IS_WRITER: bool> Once<T, IS_WRITER> {
    /// The cell's value, if this node knows it.
    ///
    /// `Some` is final: every node reads this value, now and for ever. `None` may be stale: another
    /// node may have decided the cell. [`read_linearizable`](Self::read_linearizable) asks.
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

    /// Borrows the cell's value, if this node knows it.
    ///
    /// Once the handle has the value, this is one atomic load and takes no lock. The first read
    /// decodes the value, and on a voter [can block](Self#blocking) the thread for up to a second.
    #[inline]
    pub fn get_ref(&self) -> Option<&T> {
        self.cell.get()
    }

    /// Whether this node knows no value.
    pub fn is_empty(&self) -> bool {
        !self.is_some()
    }

    /// The same as [`is_empty`](Self::is_empty).
    pub fn is_none(&self) -> bool {
        self.is_empty()
    }

    /// Whether this node knows that the cell has a value, even one that it cannot decode.
    pub fn is_some(&self) -> bool {
        self.cell.view().record().is_some()
    }

    /// The highest version of the cell that this node has seen. It never goes back.
    pub fn version(&self) -> Version {
        self.cell.view().version()
    }

    /// Futures for what happens to the cell.
    pub fn when(&self) -> &When {
        &self.cell.when
    }

    /// The identity of this cell: all handles on one cell have the same, on all nodes.
    pub fn group_id(&self) -> GroupId {
        self.cell.group()
    }

    /// Who decided the cell, when, and at which version, if this node knows it.
    pub fn decision(&self) -> Option<Decision> {
        let record = self.cell.view().record()?;
        let name = self.cell.network().name_of(record.proposer());
        Some(Decision::new(record, name))
    }

    /// Waits until the cell has a value, however long that takes.
    ///
    /// Waiting costs no message: the voters send the value when it is decided. While this node is
    /// offline it waits on.
    ///
    /// # Errors
    ///
    /// [`ReadError::Decode`] if the value is not a `T`, [`ReadError::NetworkDown`] if the network
    /// is shut down before this node knows a value. Never [`ReadError::Offline`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    pub async fn wait(&self) -> Result<&T, ReadError> {
        let outcome = self.cell.unless_down(self.cell.decided()).await?;
        outcome.map_err(|error| ReadError::Decode(error.clone()))
    }

    /// The same as [`wait`](Self::wait), with a clone of the value.
    pub async fn await_value(&self) -> Result<T, ReadError>
    where
        T: Clone,
    {
        self.wait().await.cloned()
    }

    /// The cell's value as of now: `None` means that no write had been acknowledged anywhere
    /// before this call.
    ///
    /// If this node knows the value, it returns at once. Else the leader confirms with a majority
    /// of the voters that nothing newer is committed.
    ///
    /// # Errors
    ///
    /// [`ReadError::Offline`] if no majority answered within the network's write timeout,
    /// [`ReadError::Decode`] if the value is not a `T`, [`ReadError::NetworkDown`] after shutdown.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    pub async fn read_linearizable(&self) -> Result<Option<T>, ReadError>
    where
        T: Clone,
    {
        self.cell.view().looked().await;
        if self.cell.outcome().is_none() {
            let caught_up = self.cell.catch_up().await;
            // The value may have come meanwhile.
            if self.cell.outcome().is_none() {
                caught_up?;
            }
        }
        let outcome = self.cell.outcome().transpose();
        let value = outcome.map_err(|error| ReadError::Decode(error.clone()))?;
        Ok(value.cloned())
    }
}

/// Writing.
impl<T> Once<T, WRITER>
where
    T: Serialize + DeserializeOwned,
{
    /// Offers a value. The first committed value stays for good; the cell ignores all later ones.
    ///
    /// Returns the version at which the write was committed, **also if the cell ignored it**. To
    /// learn whether your value won, use [`claim`](Self::claim). When this returns,
    /// [`read`](Once::read) on any handle of this node sees the cell's value.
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
    /// [`Error::Offline`] if no majority confirmed the write within the network's write timeout:
    /// you get the value back, and it may still win. [`Error::Encoding`] if the value cannot be
    /// encoded or is too large: you get it back. [`Error::NetworkDown`] after shutdown.
    ///
    /// # Cancel safety
    ///
    /// A dropped write may still be committed, and win. Nothing else is left half done.
    pub async fn write(&self, value: T) -> Result<Version, Error<T>> {
        self.cell.writer().write(value).await
    }

    /// The same as [`write`](Self::write).
    pub async fn set(&self, value: T) -> Result<Version, Error<T>> {
        self.write(value).await
    }

    /// Offers a value and says whether it won. One claim of a cell gets [`Claim::Won`]; all others
    /// get [`Claim::Lost`] with the winner's value.
    ///
    /// If you retry the [`Pending`] of a claim that won, you get `Won` again. A claim without an
    /// answer may have won, too: retry its `Pending` to learn that. A process that claims again
    /// after a restart makes a new claim, which loses to its old one: compare the winner's value
    /// with your own name.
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
    /// # Errors
    ///
    /// [`ClaimError::Offline`] if no majority confirmed the claim within the network's write
    /// timeout: you get a [`Pending`] to claim with again. [`ClaimError::Encoding`] returns the
    /// value. [`ClaimError::Decode`] if the winner's value is not a `T`.
    /// [`ClaimError::NetworkDown`] after shutdown.
    ///
    /// # Cancel safety
    ///
    /// A dropped claim may still win, and nobody is told then. Nothing else is left half done.
    pub async fn claim(&self, value: impl Into<Pending<T>>) -> Result<Claim<T>, ClaimError<T>>
    where
        T: Clone,
    {
        let decode = |record: &_| self.cell.decide(record).cloned().map_err(Clone::clone);
        self.cell.writer().claim(value.into(), decode).await
    }

    /// Returns the cell's value, running `init` and proposing the result if the cell is empty.
    ///
    /// A quorum confirms that the cell is empty before `init` runs, and a node runs one initializer
    /// at a time, however many handles it has. Unlike with tokio's `OnceCell`, **several nodes may run
    /// theirs concurrently**; all receive the winning value. If the initializer has side effects, or
    /// the call should wait out an outage, use [`get_or_init_exclusive`](Self::get_or_init_exclusive).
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
    /// # Errors
    ///
    /// [`ClaimError::Unreached`] if no majority answered whether the cell has a value: `init` did
    /// not run. Else as [`claim`](Self::claim), with the value that `init` made.
    ///
    /// # Cancel safety
    ///
    /// A dropped call drops the future of `init`; a value that was offered may still win. Another
    /// waiting call goes on with its own initialiser.
    ///
    /// An initializer that initializes the same cell deadlocks, as with tokio.
    pub async fn get_or_init<F, Fut>(&self, init: F) -> Result<&T, ClaimError<T>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = T>,
    {
        let init = || async { Ok::<T, Infallible>(init().await) };
        self.get_or_try_init(init)
            .await
            .map_err(|error| match error {
                InitError::Claim(error) => error,
                InitError::Init(never) => match never {},
            })
    }

    /// Works like [`get_or_init`](Self::get_or_init) with an initializer that can fail. After a
    /// failure, this returns the value that another node has decided meanwhile, if it is known here.
    /// Otherwise the cell stays empty, and another call may try.
    ///
    /// # Errors
    ///
    /// [`InitError::Init`] with the initialiser's error, or [`InitError::Claim`] with one of
    /// [`get_or_init`](Self::get_or_init).
    ///
    /// # Cancel safety
    ///
    /// As [`get_or_init`](Self::get_or_init).
    pub async fn get_or_try_init<E, F, Fut>(&self, init: F) -> Result<&T, InitError<T, E>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<T, E>>,
    {
        if let Some(value) = self.cell.cached() {
            return Ok(value);
        }
        let record = init::get_or_init(self.cell.writer(), init).await?;
        let value = self.cell.decide(&record);
        value.map_err(|error| InitError::Claim(ClaimError::Decode(error.clone())))
    }

    /// Returns the cell's value, running `init` if the cell is empty and no other caller in the
    /// cluster is running its own. These are the semantics of tokio's `OnceCell`, across machines.
    ///
    /// The first initializer to finish decides the cell, and all callers return its value. If it
    /// panics, is cancelled or its node dies, a waiting caller runs its own: immediately, or after 15
    /// seconds in the case of a dead node.
    ///
    /// If this node knows the value, the call returns without a message, even during an outage.
    /// Otherwise it waits for a quorum for as long as that takes, so replicas may start in any order.
    ///
    /// ```
    /// # use raft_once::{Network, Once};
    /// # async fn create_bucket() -> String { "bucket-17".into() }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let bucket = Once::<String>::writer(&network, "orders/bucket");
    ///
    /// // One replica creates the bucket, and every replica gets its name.
    /// let name = bucket.get_or_init_exclusive(create_bucket).await?;
    /// # assert_eq!(name, "bucket-17");
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Paused and partitioned nodes
    ///
    /// The initializer runs under a [lease](crate::lease). If its node cannot reach a quorum for 12
    /// seconds, its future is dropped, three seconds before another may start. An initializer can
    /// therefore still run twice, and should be idempotent or tolerate what an earlier one has left:
    ///
    /// * A node can die, or stay partitioned for 15 seconds, after its initializer has had effects and
    ///   before the value is committed.
    /// * A process that is paused for longer, or an initializer that blocks its thread, continues up to
    ///   its next `.await` while another one runs. If it finishes there, it proposes its value.
    /// * Tasks and requests that an initializer has started are not stopped with it.
    ///
    /// The cell takes one value in every case. [`write`](Self::write), [`claim`](Self::claim) and
    /// [`get_or_init`](Self::get_or_init) do not wait for the lease. For an action that must never start
    /// twice, use a [`task`](crate::task).
    ///
    /// # Errors
    ///
    /// See [`ExclusiveError`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the initializer and lets the next caller in. Once the initializer has
    /// returned, its value is committed in the background regardless.
    ///
    /// An initializer that initializes the same cell deadlocks, as with tokio.
    pub async fn get_or_init_exclusive<F, Fut>(&self, init: F) -> Result<&T, ExclusiveError<T>>
    where
        F: FnOnce() -> Fut,
        Fut: Future<Output = T>,
    {
        let init = || async { Ok::<T, Infallible>(init().await) };
        self.get_or_try_init_exclusive(init).await
    }

    /// Works like [`get_or_init_exclusive`](Self::get_or_init_exclusive) with an initializer that can
    /// fail. Only its own caller gets the error; the cell stays empty, and a waiting caller takes over.
    ///
    /// `E` can be any `Error + Send + Sync`, `anyhow::Error`, `Box<dyn Error + Send + Sync>` or a
    /// string. It becomes the [`source`](std::error::Error::source) of [`ExclusiveError::Init`].
    pub async fn get_or_try_init_exclusive<E, F, Fut>(
        &self,
        init: F,
    ) -> Result<&T, ExclusiveError<T>>
    where
        E: Into<BoxError>,
        F: FnOnce() -> Fut,
        Fut: Future<Output = Result<T, E>>,
    {
        if let Some(value) = self.cell.cached() {
            return Ok(value);
        }
        let record = exclusive::get_or_init(self.cell.writer(), init).await?;
        let value = self.cell.decide(&record);
        value.map_err(|error| ExclusiveError::Decode(error.clone()))
    }
}

/// Another handle on the same cell that shares the decoded value.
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
