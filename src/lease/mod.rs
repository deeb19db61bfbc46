//! Leases for leader election, distributed locks and work sharing.
//!
//! Whereas a cell is decided permanently, a lease is held by one process until that process
//! releases it or dies. Another process can then acquire it.
//!
//! # Leader election
//!
//! Every replica calls [`Leases::lead`]. One runs the work while the others wait for the lease. If
//! each replica uses its address as its [`identity`](Leases::identity), all nodes can find the
//! lease holder.
//!
//! ```
//! use std::sync::Arc;
//!
//! use raft_once::Network;
//! use raft_once::lease::{Lease, Leases};
//!
//! async fn work(lease: Arc<Lease>) {
//!     // Send lease.token() along with each write.
//!     # std::future::pending().await
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! let leases = Leases::new(&network, "shop").identity("10.0.0.1:8080");
//! let mut leaders = leases.watch_holder("leader");
//! tokio::spawn(async move { leases.lead("leader", |lease| work(lease)).await });
//!
//! while let Some(leader) = leaders.next().await {
//!     match leader? {
//!         Some(leader) => println!("{} leads", leader.who),
//!         None => println!("no leader"),
//!     }
//!     # break;
//! }
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! [`Leases::in_order`] grants a lease in FIFO order, and [`Leases::queues`] lists the waiters.
//!
//! # Distributed locks
//!
//! ```
//! # use raft_once::Network;
//! # use raft_once::lease::Leases;
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! let leases = Leases::new(&network, "shop");
//! let stock = leases.acquire("stock").await?; // waits while the lease is held
//! assert!(leases.try_acquire("stock").await?.is_none());
//! // Before each step that needs mutual exclusion:
//! assert!(stock.is_held());
//! stock.release().await?;
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! *At most one process at a time may rely on a lease.* The holder sends a heartbeat to the Raft
//! leader every third of the TTL, which is 15 seconds by default. The Raft leader frees the lease
//! after a whole TTL without a heartbeat. The holder stops relying on it earlier, when a fifth of
//! the TTL is left: see [`lost`](Lease::lost) and [`is_held`](Lease::is_held).
//!
//! This assumes **bounded clock drift**: no clock may run a fifth slower than another. Clock skew
//! and wall-clock jumps do not matter. However, the clock of a suspended machine stands still, and
//! a paused process cannot check its clock before its next write. For these cases each holder has a
//! fencing [`token`](Lease::token) that is greater than all earlier ones. Send it with each write,
//! and have the resource reject smaller tokens.
//!
//! *A lease shows that its holder's process runs, not that its work advances.* The node's own
//! thread sends the heartbeats, so a service whose runtime is blocked or deadlocked keeps its
//! leases. Have a supervisor kill such a process, with a liveness probe that its runtime serves.
//!
//! A voter that crashes and restarts on the same disk can reacquire its own leases immediately. All
//! other processes wait for the TTL.
//!
//! # Work sharing
//!
//! [`Leases::share`] balances numbered shards across the participating processes:
//!
//! ```
//! # use raft_once::Network;
//! # use raft_once::lease::Leases;
//! use raft_once::lease::Change;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! let mut share = Leases::new(&network, "shards").share(0..8).await?;
//! let mut mine = Vec::new();
//! while let Some(change) = share.next().await {
//!     match change {
//!         Change::Gained(shard, _token) => mine.push(shard),
//!         Change::Lost(shard) => mine.retain(|own| *own != shard),
//!     }
//!     # if mine.len() == 8 { break }
//! }
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```

mod acquire;
mod assignment;
mod changes;
pub(crate) mod contention;
mod held;
pub(crate) mod pool;
#[cfg_attr(feature = "cli", allow(missing_docs))]
pub(crate) mod queue;
mod queue_copy;
mod remote;
mod session;
mod share;
#[cfg(test)]
mod tests;
mod watch;
mod weak_map;

use std::fmt;
use std::mem::DropGuard;
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crate::engine::client::{CountResponse, LeasePageResponse};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, StateQuery};
use crate::engine::server::leader::lease_turns::WAITER_TTL;
use crate::engine::state_machine::WatchKey;
use crate::engine::state_machine::lease::{
    INTERNAL_PREFIX, LeaseRow, check_holder, check_lease_name, check_ttl,
};
use crate::error::OnceError;
use crate::id::{GroupId, Version};
use crate::node::Network;
use crate::node::drain::Origin;
use crate::subscription::Subscription;
use crate::sync::lock;

pub use held::Lease;
pub(crate) use queue::LeaseQueue;
pub use queue::Queue;
pub use remote::{RemoteHolder, RemoteLease};
pub use share::{Change, Share};
pub use watch::{Holder, HolderWatch, Watch};

use session::Session;

/// How long a lease survives without a heartbeat, by default.
const DEFAULT_TTL: Duration = Duration::from_secs(15);

/// How often a waiter reads again without a notification, because the voter that serves its
/// subscription may have stopped applying entries.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
const WATCH_POLL_INTERVAL: Option<Duration> = Some(RECHECK_INTERVAL);

const _: () = assert!(
    RECHECK_INTERVAL.as_millis() < WAITER_TTL.as_millis(),
    "a waiter must repeat its request before the leader forgets its place"
);

/// A handle starts a new session after this many attempts to acquire a lease, because each release
/// scans past the rows that earlier releases of its session have deleted.
const SESSION_ACQUISITIONS_MAX: usize = 1_024;

/// A handle to a namespace of leases.
///
/// Clones share their state and keep the node running. Handles to the same namespace see the same
/// leases on every node. At most 20,000 leases of a namespace can be held at a time.
#[derive(Clone)]
pub struct Leases {
    shared: Arc<SharedLeases>,
}

struct SharedLeases {
    subscription: Arc<Subscription>,
    options: LeaseOptions,
    /// The current session, which its leases keep alive.
    session: Mutex<Weak<Session>>,
}

#[derive(Clone)]
struct LeaseOptions {
    kind: LeaseKind,
    identity: String,
    ttl: Duration,
    is_fifo: bool,
    session_acquisitions_max: usize,
}

impl LeaseOptions {
    fn ttl_ms(&self) -> u64 {
        self.ttl.as_millis().try_into().unwrap_or(u64::MAX)
    }

    /// Validates the TTL and the identity.
    fn check(&self) -> Result<(), OnceError> {
        check_ttl(self.ttl_ms()).map_err(OnceError::invalid)?;
        check_holder(&self.identity).map_err(OnceError::invalid)
    }
}

/// What a handle's leases are for, which decides how they are released, counted and logged.
#[derive(Clone)]
enum LeaseKind {
    /// The program's own leases.
    Lock { namespace: Arc<str> },
    /// The leases of the [`pool`], which may stay held for `release_delay` after their use.
    Reservation { release_delay: Duration },
}

impl Leases {
    /// Opens a namespace. Returns immediately while the node connects in the background.
    ///
    /// Leases are held in this node's name unless you set an [`identity`](Self::identity).
    pub fn new(network: &Network, namespace: impl AsRef<str>) -> Self {
        let identity = network.node_name();
        let group = GroupId::of_leases(namespace.as_ref());
        let subscription = Arc::new(Subscription::new(network, WatchKey::for_group(group)));

        let options = LeaseOptions {
            kind: LeaseKind::Lock {
                namespace: namespace.as_ref().into(),
            },
            identity,
            ttl: DEFAULT_TTL,
            is_fifo: false,
            session_acquisitions_max: SESSION_ACQUISITIONS_MAX,
        };
        Self::with_options(subscription, options)
    }

    fn with_options(subscription: Arc<Subscription>, options: LeaseOptions) -> Self {
        let session = Mutex::default();
        Self {
            shared: Arc::new(SharedLeases {
                subscription,
                options,
                session,
            }),
        }
    }

    /// Returns a handle to the same namespace that holds leases under this name or address, which
    /// others see in [`Holder::who`]. It is limited to 128 bytes and does not affect who gets a
    /// lease.
    #[must_use]
    pub fn identity(&self, identity: impl Into<String>) -> Self {
        self.derive(|options| options.identity = identity.into())
    }

    /// Returns a handle to the same namespace with this TTL, which must be between 1 second and 1
    /// hour. A lease is freed this long after its holder dies. With a short TTL, a brief network
    /// failure can cost you the lease. The TTL does not limit a holder that
    /// [hangs](self#guarantees).
    #[must_use]
    pub fn ttl(&self, ttl: Duration) -> Self {
        self.derive(|options| options.ttl = ttl)
    }

    /// Returns a handle to the same namespace that acquires leases in FIFO order. It waits until
    /// every earlier FIFO waiter has had the lease or has given up.
    ///
    /// The calls of one node keep the order in which they were first polled, whichever handles they
    /// use. They join the queue one at a time, with one commit each, so a call on another node can
    /// overtake the part of a burst that has not joined yet. A waiter that is partitioned for 80%
    /// of its TTL loses its place, and rejoins at the back.
    ///
    /// Other handles bypass the queue and may acquire the lease first.
    #[must_use]
    pub fn in_order(&self) -> Self {
        self.derive(|options| options.is_fifo = true)
    }

    /// Returns a handle with modified options and its own session.
    fn derive(&self, configure: impl FnOnce(&mut LeaseOptions)) -> Self {
        let mut options = self.shared.options.clone();
        configure(&mut options);
        Self::with_options(self.shared.subscription.clone(), options)
    }

    /// Acquires a lease, waiting while it is held or no quorum is reachable.
    ///
    /// Leases are not reentrant: this also waits for a lease that the same handle already holds.
    ///
    /// The nodes that wait take turns, as do the waiters of one node, so that none starves. Only
    /// [`in_order`](Self::in_order) guarantees an order.
    ///
    /// # Errors
    ///
    /// [`OnceError::Invalid`], [`OnceError::Full`], [`OnceError::QueueFull`],
    /// [`OnceError::Refused`], [`OnceError::Denied`], [`OnceError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. An acquisition that was in flight is released in the background.
    /// The lease is still kept for this node once, for 50 ms, or longer if this call was too late
    /// for earlier turns.
    ///
    /// A future that you keep but no longer poll may still acquire the lease, which then stays held
    /// until you drop the future. With [`in_order`](Self::in_order), one that has joined the queue
    /// keeps its place, and so blocks the later waiters on every node: [`queues`](Self::queues)
    /// names it. One that has not joined yet is overtaken after a few seconds.
    pub async fn acquire(&self, name: impl Into<String>) -> Result<Lease, OnceError> {
        Ok(self.wait_for(name.into()).await?.into_guard())
    }

    async fn wait_for(&self, name: String) -> Result<Lease, OnceError> {
        check_lease_name(&name).map_err(OnceError::invalid)?;
        if self.shared.options.is_fifo {
            let identity = || self.shared.options.identity.clone();
            let queue = LeaseQueue::new(self, &name);
            let entry = queue.enqueue().await?;
            return queue.acquire_queued(entry, identity).await;
        }
        acquire::acquire(self, &name).await
    }

    /// Acquires a lease if it is free, and returns `None` if it is held.
    ///
    /// This elects one holder for each number of a range, such as the worker IDs of a Snowflake
    /// generator. A released number is granted again immediately, and a host whose clock lags would
    /// repeat the previous holder's timestamps. The new holder must therefore first wait out the
    /// greatest clock skew between your hosts. For each ID, read the clock and then check
    /// [`is_held`](Lease::is_held), and never use a timestamp that is lower than your last.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use raft_once::OnceError;
    /// use raft_once::lease::{Lease, Leases};
    ///
    /// /// More than the clocks of any two hosts differ. Beyond that, IDs can repeat.
    /// const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);
    ///
    /// async fn any_free_id(workers: &Leases) -> Result<Option<(u16, Lease)>, OnceError> {
    ///     for id in 0..1024_u16 {
    ///         if let Some(lease) = workers.try_acquire(id.to_string()).await? {
    ///             tokio::time::sleep(CLOCK_SKEW_MAX).await;
    ///             return Ok(Some((id, lease)));
    ///         }
    ///     }
    ///     Ok(None)
    /// }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = raft_once::Network::new("demo").await?;
    /// # let workers = Leases::new(&network, "workers");
    /// # let first = any_free_id(&workers).await?.ok_or("none is free")?;
    /// # let second = any_free_id(&workers).await?.ok_or("none is free")?;
    /// # assert_eq!((first.0, second.0), (0, 1));
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like [`acquire`](Self::acquire), and also with [`OnceError::Offline`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. An acquisition that was in flight is released in the background.
    pub async fn try_acquire(&self, name: impl Into<String>) -> Result<Option<Lease>, OnceError> {
        let name = name.into();
        check_lease_name(&name).map_err(OnceError::invalid)?;
        let lease = if self.shared.options.is_fifo {
            LeaseQueue::new(self, &name).try_acquire().await?
        } else {
            acquire::try_acquire(self, &name).await?
        };
        Ok(lease.map(Lease::into_guard))
    }

    /// Acquires the lease and runs `work`. If the lease is lost, stops the work, and restarts it
    /// after reacquiring the lease.
    ///
    /// When `work` finishes, this releases the lease and returns its output, so another replica can
    /// lead if the work fails. Call `lead` again to rejoin the election, after a backoff if the
    /// work can fail immediately.
    ///
    /// The work is stopped by dropping its future, with a fifth of the TTL to spare. That does not
    /// stop work that blocks its thread, nor threads and tasks that it has spawned. Give those a
    /// clone of the lease and have them check [`is_held`](Lease::is_held). The lease is released
    /// when the last clone is dropped. Work that hangs [keeps the lease](self#guarantees).
    ///
    /// `work` may be called again, so its future must own a copy of what it captures. An
    /// `async move` closure does not compile if it captures a `String`, for example. Clone inside a
    /// plain closure instead:
    ///
    /// ```
    /// # use raft_once::{Network, lease::Leases};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// # let leases = Leases::new(&network, "shop");
    /// let region = String::from("eu-west");
    /// let work = move |lease: std::sync::Arc<raft_once::lease::Lease>| {
    ///     let region = region.clone();
    ///     async move { println!("leading {region} with fencing token {}", lease.token()) }
    /// };
    /// leases.lead("leader", work).await?;
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If the work borrows mutably or consumes a value, use [`lead_once`](Self::lead_once).
    ///
    /// # Errors
    ///
    /// Fails like [`acquire`](Self::acquire), and with [`OnceError::NetworkDown`] if the node
    /// begins to [shut down](crate::Network::shutdown) while it is a standby.
    ///
    /// # Panics
    ///
    /// Panics if `work` panics, after which the lease is released.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the work, and releases the lease in the background.
    pub async fn lead<F, Fut>(
        &self,
        name: impl Into<String>,
        mut work: F,
    ) -> Result<Fut::Output, OnceError>
    where
        F: FnMut(Arc<Lease>) -> Fut,
        Fut: Future,
    {
        let name = name.into();
        loop {
            if let Some(output) = self.lead_once(&*name, &mut work).await? {
                return Ok(output);
            }
        }
    }

    /// Works like [`lead`](Self::lead) for a single term, and returns `None` if the lease is lost.
    ///
    /// `work` is called once, so it can borrow mutably or consume what it captures. To lead again,
    /// call this in a loop:
    ///
    /// ```
    /// # use std::sync::Arc;
    /// # use raft_once::{Network, lease::{Lease, Leases}};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// # let (_, mut orders) = tokio::sync::mpsc::channel::<u64>(1);
    /// # let leases = Leases::new(&network, "shop");
    /// loop {
    ///     let term = leases.lead_once("shipper", async |lease: Arc<Lease>| {
    ///         while let Some(order) = orders.recv().await {
    ///             println!("shipping {order} with fencing token {}", lease.token());
    ///         }
    ///     });
    ///     if term.await?.is_some() {
    ///         break;
    ///     }
    /// }
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Errors, panics and cancel safety are those of `lead`.
    pub async fn lead_once<F, Fut>(
        &self,
        name: impl Into<String>,
        work: F,
    ) -> Result<Option<Fut::Output>, OnceError>
    where
        F: FnOnce(Arc<Lease>) -> Fut,
        Fut: Future,
    {
        // Inside an initializer or an action, the lease protects work that has already begun, which
        // a shutdown lets finish. Any other caller is a standby, and must not win the election on a
        // node that is stopping.
        let acquiring = self.wait_for(name.into());
        let lease = match Origin::current() {
            Origin::Nested => acquiring.await?,
            Origin::TopLevel => acquire::unless_stopping(self, acquiring).await?,
        };

        // Keep a reference here too, because `work` may drop its clone. This call ends its work
        // itself, so a shutdown may free the lease. A clone that outlasts the call is protected,
        // because it belongs to a thread or task that may still be running.
        let lease = DropGuard::new(Arc::new(lease.mark_in_use()), |lease| lease.protect());
        tokio::select! {
            biased;
            () = lease.lost() => Ok(None),
            output = work(lease.clone()) => Ok(Some(output)),
        }
    }

    /// Joins a group of processes that divide `shards` evenly: each shard has one holder, and
    /// members' counts differ by at most one. See [`Share`].
    ///
    /// Each shard is the lease named by its number. All members must pass the same range, of at
    /// most 10,000 shards.
    ///
    /// Use one share for all shards. Each share is balanced by itself and its oldest members take
    /// the remainder, so twelve shares of one shard each can all go to one process.
    ///
    /// # Errors
    ///
    /// Fails like [`acquire`](Self::acquire), and with [`OnceError::NetworkDown`] once a shutdown
    /// has begun.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn share(&self, shards: Range<u32>) -> Result<Share, OnceError> {
        // Members are identified by session, so each share needs its own, and only one.
        let leases = self.derive(|options| options.session_acquisitions_max = usize::MAX);
        acquire::unless_stopping(self, Share::join(leases, shards)).await
    }

    /// Returns the current holder of every held lease, ordered by lease name.
    ///
    /// # Errors
    ///
    /// Fails if no quorum responds within the write timeout: see [`OnceError`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe because it only reads.
    pub async fn holders(&self) -> Result<Vec<Holder>, OnceError> {
        let (_, leases) = self.read(AsOf::Now, None).await?;
        Ok(watch::holders(leases))
    }

    /// Returns the first `limit` of the [`holders`](Self::holders), and the number of all.
    #[doc(hidden)]
    pub async fn first_holders(&self, limit: usize) -> Result<(Vec<Holder>, usize), OnceError> {
        // Internal names sort before all others.
        let internal =
            |rows: &LeaseRows| rows.partition_point(|(name, _)| name.starts_with(INTERNAL_PREFIX));
        let is_short = |rows: &LeaseRows| rows.len() - internal(rows) <= limit;
        let listing = self.read_pages(AsOf::Now, "", |_, rows| is_short(rows));
        let (version, mut rows) = listing.await?;

        let mut held = rows.len();
        if !is_short(&rows) {
            let (as_of, count) = (AsOf::AtLeast(version), StateQuery::Count(self.group_id()));
            let CountResponse(count) = self.subscription().read(as_of, count).await?;
            held = count as usize;

            // Leases have been released meanwhile, or the voter does not count them.
            if held < rows.len() {
                (_, rows) = self.read(as_of, None).await?;
                held = rows.len();
            }
        }

        let total = held - internal(&rows);
        let mut holders = watch::holders(rows);
        holders.truncate(limit);
        Ok((holders, total))
    }

    /// Returns the current holder of a lease, or `None` if it is free. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails like [`holders`](Self::holders), and with [`OnceError::Invalid`] if no lease can have
    /// this name.
    pub async fn holder(&self, name: &str) -> Result<Option<Holder>, OnceError> {
        check_lease_name(name).map_err(OnceError::invalid)?;
        let (_, rows) = self.read(AsOf::Now, Some(name)).await?;
        Ok(watch::holders(rows).pop())
    }

    /// Waits until the lease's fencing token differs from `last_token`, where `None` means free,
    /// and returns the new holder. The token may come from another node. This method is cancel
    /// safe.
    ///
    /// # Errors
    ///
    /// [`OnceError::Invalid`], [`OnceError::Refused`], [`OnceError::Denied`],
    /// [`OnceError::NetworkDown`].
    pub async fn next_holder(
        &self,
        name: &str,
        last_token: Option<Version>,
    ) -> Result<Option<Holder>, OnceError> {
        // Read linearizably, because `last_token` may come from a node that is ahead of this one.
        let mut changes = watch::HolderChanges::new(self.clone(), name.into())?;
        let next = changes.next(|_| AsOf::Now, |token| token != last_token);
        Ok(next.await?)
    }

    /// Returns every lease that is held or has [FIFO](Self::in_order) waiters, ordered by lease
    /// name.
    ///
    /// # Errors
    ///
    /// See [`holders`](Self::holders).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe because it only reads.
    pub async fn queues(&self) -> Result<Vec<Queue>, OnceError> {
        let (_, rows) = self.read(AsOf::Now, None).await?;
        Ok(queue::queues(self, rows))
    }

    /// Returns a stream that yields the holders of all leases now and after each change. See
    /// [`Watch`].
    pub fn watch(&self) -> Watch {
        Watch::new(self.clone())
    }

    /// Returns a stream that yields the holder of one lease now and after each change. See
    /// [`HolderWatch`]. It ends with [`OnceError::Invalid`] if no lease can have this name.
    pub fn watch_holder(&self, name: impl Into<String>) -> HolderWatch {
        HolderWatch::new(self.clone(), name.into())
    }

    /// Returns the group ID of this namespace.
    pub fn group_id(&self) -> GroupId {
        self.subscription().group()
    }

    fn subscription(&self) -> &Arc<Subscription> {
        &self.shared.subscription
    }

    fn network(&self) -> &Network {
        self.subscription().network()
    }

    /// Returns the session for one acquisition. Starts a new session if the current one has ended
    /// or accepts no more acquisitions.
    fn session(&self) -> Arc<Session> {
        let options = &self.shared.options;
        let mut current = lock(&self.shared.session);
        let open = current.upgrade().filter(|session| session.is_open());
        let session = open.unwrap_or_else(|| Session::new(self.subscription().clone(), options));

        *current = Arc::downgrade(&session);
        session.count_acquisition(options.session_acquisitions_max);
        session
    }

    /// Reads all held leases, including internal ones, or only the one named `only`. Also returns a
    /// namespace version that the result is at least as recent as.
    async fn read(
        &self,
        as_of: AsOf,
        only: Option<&str>,
    ) -> Result<(Version, Vec<(String, LeaseRow)>), RequestError> {
        // A single lease is the first row of the page that starts at its name, if it is held.
        let from = only.unwrap_or_default();
        let (version, mut rows) = self.read_pages(as_of, from, |_, _| only.is_none()).await?;
        rows.retain(|(name, _)| only.is_none_or(|only| only == name));
        Ok((version, rows))
    }

    /// Reads pages of leases starting at `from`, for as long as `should_continue` accepts the first
    /// name of the next page and the rows so far.
    async fn read_pages(
        &self,
        as_of: AsOf,
        from: &str,
        should_continue: impl Fn(&str, &LeaseRows) -> bool,
    ) -> Result<(Version, Vec<(String, LeaseRow)>), RequestError> {
        let group = self.group_id();
        let query = |start| StateQuery::Leases { group, from: start };
        let first_page = self.subscription().read(as_of, query(from.into())).await?;
        let LeasePageResponse {
            version,
            leases: mut rows,
            mut next,
        } = first_page;

        // Later pages need only be as recent as the first, which saves a quorum round trip each.
        while let Some(name) = next.filter(|name| should_continue(name, &rows)) {
            let page: LeasePageResponse = self
                .subscription()
                .read(AsOf::AtLeast(version), query(name))
                .await?;
            rows.extend(page.leases);
            next = page.next;
        }

        Ok((version, rows))
    }
}

type LeaseRows = [(String, LeaseRow)];

impl fmt::Debug for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leases")
            .field("group", &self.group_id())
            .field("who", &self.shared.options.identity)
            .field("ttl", &self.shared.options.ttl)
            .finish()
    }
}
