//! Leases: names that one process holds for as long as it lives.
//!
//! A cell is decided for good. A lease is held by one process, until that process releases the
//! lease or dies. Then another one gets it. Use leases to elect a leader, to lock something, and
//! to share work.
//!
//! # A leader
//!
//! All replicas call [`Leases::lead`]. One of them works, and the others wait for the lease. Let the
//! [`identity`](Leases::identity) of each replica be its address: then all nodes know where the
//! leader is.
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
//!         None => println!("nobody leads"),
//!     }
//!     # break;
//! }
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! [`Leases::in_order`] lets replicas lead one after the other, in the order of asking.
//! [`Leases::queues`] then tells who waits.
//!
//! # A lock
//!
//! ```
//! # use raft_once::Network;
//! # use raft_once::lease::Leases;
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! let leases = Leases::new(&network, "shop");
//! let stock = leases.acquire("stock").await?; // waits while somebody else holds it
//! assert!(leases.try_acquire("stock").await?.is_none());
//! // Work. Before each step that others must not do at the same time:
//! assert!(stock.is_held());
//! stock.release().await?;
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # What is promised
//!
//! *Of all processes, one at a time may rely on a lease.* The leader hears from each holder every
//! third of the ttl. It gives a lease away after it has heard nothing for the whole ttl, 15
//! seconds if you do not say otherwise. The holder knows when that is: it stops relying on the
//! lease ([`lost`](Lease::lost), [`is_held`](Lease::is_held)) when a fifth of the ttl is left.
//!
//! This needs **clocks that run at nearly the same rate**: none may run a fifth slower than
//! another. What they show does not matter, and may jump. A machine that sleeps has a clock that
//! stands still, and a process that is paused cannot look at its clock before its next write. For
//! these cases each holder has a [`token`](Lease::token) that is greater than those before: give
//! it to the resource with each write, and let the resource refuse smaller ones.
//!
//! A voter that crashes and is back on the same disk takes its own leases at once. All other
//! processes wait for the ttl.
//!
//! # Shares
//!
//! [`Leases::share`] divides numbered slots among the processes that take part:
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
//!         Change::Gained(slot, _token) => mine.push(slot),
//!         Change::Lost(slot) => mine.retain(|own| *own != slot),
//!     }
//!     # if mine.len() == 8 { break }
//! }
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```

mod assignment;
mod error;
mod held;
#[cfg_attr(feature = "cli", allow(missing_docs))]
pub(crate) mod queue;
mod remote;
mod session;
mod share;
mod subscription;
#[cfg(test)]
mod tests;
mod watch;

use std::fmt;
use std::ops::{ControlFlow, Range};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crate::engine::client::{LeasePageResponse, NoAnswer};
use crate::engine::protocol::{AsOf, StateQuery};
use crate::engine::state_machine::Place;
use crate::engine::state_machine::lease::{self, check_lease_name};
use crate::executor::sleep;
use crate::id::{GroupId, Version};
use crate::node::Network;
use crate::subscription::PlaceHandle;
use crate::sync::lock;

pub use error::LeaseError;
pub use held::Lease;
pub(crate) use queue::LeaseQueue;
pub use queue::Queue;
pub use remote::{RemoteHolder, RemoteLease};
pub use share::{Change, Share};
pub use watch::{Holder, HolderWatch, Watch};

use error::invalid;
use session::Session;
use subscription::LeaseSubscription;

/// For how long the leader may hear nothing from a holder, unless it is said otherwise.
const TTL: Duration = Duration::from_secs(15);

/// How long a process that waits for a lease trusts that it is told of each change: the voter that
/// tells it may have stopped to apply them.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
const TRUSTED_FOR: Option<Duration> = Some(RECHECK_INTERVAL);

/// The pause before a waiter retries a request that no quorum has confirmed.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// The leases of one namespace.
///
/// A handle: clones share it, and it keeps the node alive. Handles with one namespace see the same
/// leases, on whatever node they are opened. At most 20,000 are held at once.
#[derive(Clone)]
pub struct Leases {
    shared: Arc<SharedLeases>,
}

struct SharedLeases {
    hold: Arc<PlaceHandle>,
    options: LeaseOptions,
    /// It is there while any lease is.
    session: Mutex<Weak<Session>>,
}

#[derive(Clone)]
struct LeaseOptions {
    who: String,
    ttl: Duration,
    is_in_order: bool,
}

impl Leases {
    /// Opens a namespace. It returns at once: the node connects in the background.
    ///
    /// Leases are held in the name of this node; see [`identity`](Self::identity).
    pub fn new(network: &Network, namespace: impl AsRef<str>) -> Self {
        let node = network.node_id();
        let who = network.name_of(node).unwrap_or_else(|| node.to_string());
        let group = GroupId::of_leases(namespace.as_ref());
        let hold = Arc::new(PlaceHandle::new(network, Place::of_group(group)));
        let options = LeaseOptions {
            who,
            ttl: TTL,
            is_in_order: false,
        };
        Self::with(hold, options)
    }

    fn with(hold: Arc<PlaceHandle>, options: LeaseOptions) -> Self {
        let session = Mutex::default();
        Self {
            shared: Arc::new(SharedLeases {
                hold,
                options,
                session,
            }),
        }
    }

    /// The same namespace, with another name for this holder: one for people, or an address for
    /// programs. Others see it in [`Holder::who`]. It has at most 128 bytes, and decides nothing.
    #[must_use]
    pub fn identity(&self, who: impl Into<String>) -> Self {
        self.changed(|options| options.who = who.into())
    }

    /// The same namespace with another ttl, from 1 second to 1 hour. A lease is free this long
    /// after its holder has died. With a short ttl, a short network failure can cost you the lease.
    #[must_use]
    pub fn ttl(&self, ttl: Duration) -> Self {
        self.changed(|options| options.ttl = ttl)
    }

    /// The same namespace. This handle gets leases in the order of asking: it waits until all who
    /// have asked before by such a handle have had the lease, or have given up.
    ///
    /// Those who ask by another handle do not wait in this order, and may be faster.
    #[must_use]
    pub fn in_order(&self) -> Self {
        self.changed(|options| options.is_in_order = true)
    }

    /// A handle of its own, with a session of its own.
    fn changed(&self, change: impl FnOnce(&mut LeaseOptions)) -> Self {
        let mut options = self.shared.options.clone();
        change(&mut options);
        Self::with(self.shared.hold.clone(), options)
    }

    /// Acquires a lease. Waits while somebody else holds it, and while no majority of the voters
    /// answers.
    ///
    /// A lease is held once: this handle, too, waits for a lease that it holds already. Those who
    /// wait have no order, unless they [ask for it](Self::in_order).
    ///
    /// # Errors
    ///
    /// [`LeaseError::Invalid`], [`LeaseError::Full`], [`LeaseError::Denied`],
    /// [`LeaseError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. A lease that was acquired just then is released in the background.
    pub async fn acquire(&self, name: impl Into<String>) -> Result<Lease, LeaseError> {
        let name = name.into();
        check_lease_name(&name).map_err(invalid)?;
        if self.shared.options.is_in_order {
            let who = || self.shared.options.who.clone();
            return LeaseQueue::new(self, &name).acquire(who).await;
        }
        self.wait_for(&name).await
    }

    /// Acquires a lease if it is free. `None`: somebody else holds it.
    ///
    /// # Errors
    ///
    /// As [`acquire`](Self::acquire), and [`LeaseError::Offline`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. A lease that was acquired just then is released in the background.
    pub async fn try_acquire(&self, name: impl Into<String>) -> Result<Option<Lease>, LeaseError> {
        let name = name.into();
        check_lease_name(&name).map_err(invalid)?;
        if self.shared.options.is_in_order {
            return LeaseQueue::new(self, &name).try_acquire().await;
        }
        Ok(Lease::attempt(self, &name).await?.break_value())
    }

    /// Leads when it can: acquires the lease, then does `work`. When the lease is lost, the work
    /// stops. It begins anew when the lease is acquired again.
    ///
    /// Returns what `work` returns, and releases the lease. So if the work fails, another replica
    /// can lead. Call `lead` again to take part again, after a pause if the work may fail at once.
    ///
    /// To stop the work, this drops its future. A fifth of the ttl is left then. Work that blocks
    /// its thread is not stopped, nor are threads and tasks that it has started. Give them a clone
    /// of the lease, and let them look at [`is_held`](Lease::is_held). The lease is released when
    /// the last clone is dropped.
    ///
    /// If the work borrows mutably or consumes a value, use [`lead_once`](Self::lead_once).
    ///
    /// # Errors
    ///
    /// As [`acquire`](Self::acquire). After a shutdown this is [`LeaseError::NetworkDown`].
    ///
    /// # Panics
    ///
    /// If `work` panics. The lease is released.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the work, and releases the lease in the background.
    pub async fn lead<F, Fut>(
        &self,
        name: impl Into<String>,
        mut work: F,
    ) -> Result<Fut::Output, LeaseError>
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
    ) -> Result<Option<Fut::Output>, LeaseError>
    where
        F: FnOnce(Arc<Lease>) -> Fut,
        Fut: Future,
    {
        // Held here too, because `work` may drop its clone.
        let lease = Arc::new(self.acquire(name).await?);
        tokio::select! {
            biased;
            () = lease.lost() => Ok(None),
            output = work(lease.clone()) => Ok(Some(output)),
        }
    }

    /// Takes part in a division of slots: each is held by one of those who take part, and each of
    /// them holds as many as the others, or one more. See [`Share`].
    ///
    /// A slot is the lease with its number as the name. All who take part must name the same
    /// range, of at most 10,000 slots.
    ///
    /// # Errors
    ///
    /// As [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn share(&self, slots: Range<u32>) -> Result<Share, LeaseError> {
        // The members of a division are sessions: two shares of this handle are two members.
        Share::join(self.changed(|_| {}), slots).await
    }

    /// Who holds which lease now, by name.
    ///
    /// # Errors
    ///
    /// [`LeaseError::Offline`], [`LeaseError::Denied`], [`LeaseError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: this only reads.
    pub async fn holders(&self) -> Result<Vec<Holder>, LeaseError> {
        let (_, leases) = self.read(AsOf::Now, None).await?;
        Ok(watch::holders(leases))
    }

    /// Who holds this lease now. `None`: it is free. Cancel safe.
    ///
    /// # Errors
    ///
    /// As [`holders`](Self::holders).
    pub async fn holder(&self, name: &str) -> Result<Option<Holder>, LeaseError> {
        let (_, found) = self.read(AsOf::Now, Some(name)).await?;
        Ok(watch::holders(found).pop())
    }

    /// Waits while the lease has the token `known`, or with `None` while it is free. Returns who
    /// holds it then. The token may come from another node. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`LeaseError::Denied`], [`LeaseError::NetworkDown`].
    pub async fn next_holder(
        &self,
        name: &str,
        known: Option<Version>,
    ) -> Result<Option<Holder>, LeaseError> {
        watch::next_holder(self, name, known).await
    }

    /// Who holds which lease now, by name, and who waits for it [in order](Self::in_order).
    ///
    /// # Errors
    ///
    /// As [`holders`](Self::holders).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: this only reads.
    pub async fn queues(&self) -> Result<Vec<Queue>, LeaseError> {
        queue::queues(self).await
    }

    /// A stream of who holds which lease: as it is now, and again after each change. See
    /// [`Watch`].
    pub fn watch(&self) -> Watch {
        Watch::new(self.clone())
    }

    /// A stream of who holds this lease: as it is now, and again after each change. See
    /// [`HolderWatch`].
    pub fn watch_holder(&self, name: impl Into<String>) -> HolderWatch {
        HolderWatch::new(self.clone(), name.into())
    }

    /// Returns the group ID of this namespace.
    pub fn group_id(&self) -> GroupId {
        self.hold().group()
    }

    fn hold(&self) -> &Arc<PlaceHandle> {
        &self.shared.hold
    }

    /// Acquires a lease of any name.
    async fn wait_for(&self, name: &str) -> Result<Lease, LeaseError> {
        let mut subscription = LeaseSubscription::new(self.hold());
        loop {
            match Lease::attempt(self, name).await {
                Ok(ControlFlow::Break(lease)) => return Ok(lease),
                Ok(ControlFlow::Continue(held)) => subscription.changed_after(name, held).await?,
                Err(LeaseError::Offline) => sleep(RETRY_BACKOFF).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// The session of all leases of this handle.
    fn session(&self) -> Arc<Session> {
        let mut known = lock(&self.shared.session);
        if let Some(session) = known.upgrade().filter(|session| !session.life.has_ended()) {
            return session;
        }
        let session = Session::new(self.hold().clone(), self.shared.options.ttl);
        *known = Arc::downgrade(&session);
        session
    }

    /// All leases that are held, with names of users and of this library, or `only` this one. And a
    /// version of the namespace that they are not older than.
    async fn read(
        &self,
        as_of: AsOf,
        only: Option<&str>,
    ) -> Result<(Version, Vec<(String, lease::LeaseRow)>), NoAnswer> {
        let from = only.unwrap_or_default();
        let (version, mut all) = self.pages(as_of, from, |_| only.is_none()).await?;
        all.retain(|(name, _)| only.is_none_or(|only| only == name));
        Ok((version, all))
    }

    /// Pages of leases, from a name on. `goes_on`: whether the page that begins with this name is
    /// wanted, too.
    async fn pages(
        &self,
        as_of: AsOf,
        from: &str,
        goes_on: impl Fn(&str) -> bool,
    ) -> Result<(Version, Vec<(String, lease::LeaseRow)>), NoAnswer> {
        let (mut all, mut first) = (Vec::new(), None);
        let mut from = Some(from.to_owned());
        while let Some(name) = from {
            let group = self.group_id();
            let query = StateQuery::Leases { group, from: name };
            let as_of = first.map_or(as_of, AsOf::AtLeast);
            let page = self.hold().read(as_of, query).await?;
            let LeasePageResponse {
                version,
                leases,
                next,
            } = page;
            first.get_or_insert(version);
            all.extend(leases);
            from = next.filter(|next| goes_on(next));
        }
        Ok((first.unwrap_or_default(), all))
    }

    /// The same, no older than what this node has seen.
    async fn read_seen(
        &self,
        only: Option<&str>,
    ) -> Result<(Version, Vec<(String, lease::LeaseRow)>), NoAnswer> {
        let as_of = AsOf::AtLeast(self.hold().view().known_version());
        self.read(as_of, only).await
    }
}

impl fmt::Debug for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leases")
            .field("group", &self.group_id())
            .field("who", &self.shared.options.who)
            .field("ttl", &self.shared.options.ttl)
            .finish()
    }
}
