//! Write-once cells replicated with Raft. The first committed write wins and survives crashes,
//! restarts and network partitions.
//!
//! A [`Once<T>`] is to a cluster what `tokio::sync::OnceCell` is to a process. It is embedded in
//! your service, so there is no separate server to operate. One, three or five nodes, the *voters*,
//! replicate a log on their disks. Any number of other nodes, the *observers*, read and write
//! through them.
//!
//! # Choosing a type
//!
//! | You want | Use |
//! |---|---|
//! | one value that all replicas agree on | [`Once`], with one of the [calls below](#choosing-a-call) |
//! | a permanent owner for each of many keys | [`OnceMap`] |
//! | idempotency keys, or other entries with a TTL | [`OnceMap::expiring`], with [`try_reserve`](OnceMap::try_reserve) |
//! | an action that one process runs, while the others wait | [`task`] |
//! | leader election, with the leader's address | [`Leases::lead`](lease::Leases::lead) |
//! | a distributed lock, or a share of the work | [`lease`] |
//! | calls and commands on a schedule | `job`, with the feature `jobs` |
//! | to wait for a value | [`Once::wait`] |
//! | to join a cluster from another process | [`Network::join`] with a [`Ticket`] |
//! | to monitor a cluster, or change its voters | [`admin`] |
//! | to test your service under crashes and partitions | `testing::Cluster`, with the feature `testing` |
//!
//! # Choosing a call
//!
//! Cells and maps have four ways to decide a value:
//!
//! | Call | Use it if | Who computes a value |
//! |---|---|---|
//! | [`get_or_init_exclusive`](Once::get_or_init_exclusive) | you want tokio's `get_or_init` across machines | one caller at a time, while the others wait |
//! | [`reserve`](Once::reserve), [`try_reserve`](Once::try_reserve) | you also need your own error type, a bounded wait, an "in progress" response or a fencing token | one caller at a time |
//! | [`get_or_init`](Once::get_or_init) | the value is cheap and has no side effects | possibly one caller on every node |
//! | [`claim`](Once::claim), [`claim_pending`](Once::claim_pending) | you have the value, and need to know whether it was first | every caller |
//!
//! # Getting started
//!
//! A single in-memory node is enough for experiments and tests:
//!
//! ```
//! use raft_once::{Network, Once};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let network = Network::new("demo").await?;
//!     let seed = Once::<String>::writer(&network, "config-seed");
//!
//!     seed.write("genesis".into()).await?;
//!     seed.write("overwrite attempt".into()).await?; // no error, and no effect
//!
//!     assert_eq!(seed.read(), Some("genesis".into()));
//!     network.shutdown().await;
//!     Ok(())
//! }
//! ```
//!
//! In a service, give all replicas the same environment: see [`Network::from_env`]. This example
//! tolerates replicas that start minutes apart, and a restart during an outage.
//!
//! ```no_run
//! // no_run: it needs the environment.
//! use raft_once::{Network, Once};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let network = Network::from_env().await?;
//! let seed = Once::<u64>::writer(&network, "cluster-seed");
//! let seed = seed.get_or_init_exclusive(|| async { 42 }).await?; // the same on every replica
//! # Ok(())
//! # }
//! ```
//!
//! [`NetworkBuilder`] configures a node in code instead. A stateless replica needs only a
//! [`Ticket`].
//!
//! # Waiting for events
//!
//! [`Once::when`] returns a [`When`], whose futures resolve when the cell goes online or offline,
//! is updated, or reaches a version.
//!
#![doc = include_str!("../docs/guarantees.md")]
//!
//! # Recipes
//!
//! ## Agree on a configuration
//!
//! Each node proposes its own configuration, and all nodes receive the first one that commits.
//!
//! ```
//! use raft_once::{Encoding, Network, Once, OnceConfig};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
//! struct Genesis {
//!     chain: String,
//!     shards: u32,
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! // With these two settings, a later release can move the type and add fields to it.
//! let config = OnceConfig::new()
//!     .type_name("orders.Genesis")
//!     .encoding(Encoding::SelfDescribing);
//! let cell = Once::<Genesis>::writer_with_config(&network, "genesis", config);
//!
//! let mine = Genesis { chain: "main".into(), shards: 16 };
//! let genesis: &Genesis = cell.get_or_init(async || mine).await?;
//! assert_eq!(genesis.shards, 16);
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! ## Initialize a value lazily
//!
//! The initializer runs only if the cell is empty, on one node at a time. If it fails or its node
//! dies, another caller takes over.
//!
//! ```
//! # use raft_once::{Network, Once};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! # async fn fresh_seed() -> Result<u64, std::io::Error> { Ok(42) }
//! let cell = Once::<u64>::writer(&network, "cluster-seed");
//! let seed = *cell.get_or_try_init_exclusive(fresh_seed).await?;
//! # assert_eq!(seed, 42);
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! ## Start an action at most once
//!
//! Use a [`task`]. One replica runs the action, and the others wait until it has succeeded.
//!
//! ```
//! # use raft_once::Network;
//! use raft_once::task::Tasks;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! # async fn create_tables() -> Result<(), std::io::Error> { Ok(()) }
//! let task = Tasks::new(&network, "shop").task("create-tables");
//! task.ensure(|_| create_tables()).await?;
//! // The tables are there.
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! ## Elect one leader per term
//!
//! Each term has its own cell, so a leader is replaced by moving to the next term. A leader that
//! restarts and claims again loses to its own earlier claim. To recognize that case, compare the
//! winner with your own name, which must be stable across restarts.
//!
//! ```
//! # use raft_once::{Claim, Network, Once};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! # let term = 7;
//! let slot = Once::<String>::writer(&network, format!("leader/{term}"));
//! let me = "host-a".to_string();
//! let is_leader = match slot.claim(me.clone()).await? {
//!     Claim::Won(_) => true,
//!     Claim::Lost { winner, .. } => winner == me,
//! };
//! # assert!(is_leader);
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! ## Wait for a value on an observer
//!
//! Waiting involves no polling: the voters push the value when it is decided.
//!
//! ```
//! # use raft_once::{Network, Once};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! let observer = Network::join(network.ticket()).await?;
//! let there = Once::<String>::reader(&observer, "config-seed");
//! let waiting = tokio::spawn(async move { there.wait().await.cloned() });
//!
//! let here = Once::<String>::writer(&network, "config-seed");
//! here.write("genesis".into()).await?;
//! assert_eq!(waiting.await??, "genesis");
//! # observer.shutdown().await;
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! ## Retry a claim that timed out
//!
//! A claim that times out or is canceled may still win. Claim again with the same [`Pending`] to
//! learn the result.
//!
//! The loop below needs no backoff, because a claim waits before it returns a retryable error. It
//! ends if the voters refuse this node permanently, for example after its ticket was revoked.
//!
//! ```
//! # use raft_once::{Network, Once};
//! use raft_once::Pending;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::new("demo").await?;
//! let slot = Once::<String>::writer(&network, "leader");
//! let mut pending = Pending::from("host-a".to_string());
//! let claim = loop {
//!     match slot.claim_pending(&mut pending).await {
//!         Err(error) if error.is_retryable() => continue,
//!         result => break result?,
//!     }
//! };
//! assert!(claim.is_won());
//! # network.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # FAQ
//!
//! **How many voters?** Three voters tolerate one failure. Five tolerate two, and each write waits
//! for one more fsync. A single voter suits tests and single machines. To add readers, add
//! observers rather than voters.
//!
//! **Why must all voters be up to bootstrap?** A voter with an empty disk may be new, or may have
//! lost its disk. Only the other voters can tell which, so it must reach each of them once. After
//! that a quorum is enough. [`Network::status`] lists the missing voters.
//!
//! **What if the winner crashes after claiming?** The cell stays decided, and [`Once::decision`]
//! names the winner. Only the action's side effects can show whether it ran. Move on to another
//! cell (`"job/2"`), or run such actions as a [`task`].
//!
//! **Can I change a value?** No. Put a version into the ID (`"config/2"`), or keep the mutable data
//! elsewhere and store its address in the cell.
//!
//! **Why should I set a `type_name`?** A cell is identified by its ID *and* the name of its value
//! type, which by default comes from the compiler. If you move or rename the type, or change the
//! compiler, the new build may open a new, empty cell. In a rolling upgrade that means **two cells
//! and two winners**. Set [`OnceConfig::type_name`] for every type that you define.
//!
//! **Can a stored type change?** Only if it was stored with [`Encoding::SelfDescribing`]. The
//! default encoding identifies fields by position, so it misreads a value whose type has changed.
//!
//! **Can two types share an ID?** They open separate cells, and a warning is logged. If both have
//! the same `type_name`, they share one cell, and a reader that cannot decode the value gets a
//! [`DecodeError`].
//!
//! **Do I need tokio?** No: calls work on any executor, and with `block_on` from a plain thread.
//!
//! **What does `None` mean?** This node has no value *yet*. The cell may be empty, the value may be
//! in flight, or this node may be unable to decode it (in which case [`Once::is_some`] is true). If
//! correctness depends on a `None`, use [`Once::read_linearizable`].
//!
//! **How large can a value be?** 1 MiB when encoded. A larger value is rejected with
//! [`EncodeError::TooLarge`] before anything is sent. [`OnceConfig::value_bytes_max`] sets a lower
//! limit.
//!
//! # Logs and metrics
//!
//! Events go to the [`tracing`](https://docs.rs/tracing) subscriber that is active when the node
//! starts. `RUST_LOG=raft_once=debug` also shows connections, rejections, and the progress of each
//! proposal by its ID: `proposed`, `asked to commit`, `applied`, `committed`. The calling node
//! logs these inside the caller's span, with the store ID. Keys, values and secrets are never
//! logged.
//!
//! [`Network::status`] returns a node's state and its [`Metrics`]. The same metrics go to the
//! [`metrics`](https://docs.rs/metrics) facade; install your recorder before the node starts.
//! docs/monitoring.md lists the metrics and alerts.

// Tests may reuse a variable name from one step to the next.
#![cfg_attr(not(test), warn(clippy::shadow_unrelated))]

/// Compiles the examples in these pages as doc tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
#[doc = include_str!("../docs/library.md")]
struct Pages;

/// Implements `Debug` as `Display`, because `main` and `unwrap` print errors with `Debug`.
macro_rules! debug_is_display {
    ($error:ident $(<$type:ident>)?) => {
        impl$(<$type>)? std::fmt::Debug for $error$(<$type>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }
    };
}

#[cfg(all(feature = "cli", not(unix)))]
compile_error!(
    "the feature `cli` (the `once` command) requires Linux or macOS; on Windows, build it in WSL, \
     or use the library without this feature"
);

pub mod admin;
mod backoff;
pub mod backup;
mod clock;
#[cfg_attr(feature = "cli", allow(missing_docs))]
mod codec;
#[cfg_attr(feature = "cli", allow(missing_docs, rustdoc::private_intra_doc_links))]
mod engine;
mod executor;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg_attr(feature = "cli", allow(missing_docs))]
mod id;
#[cfg(all(feature = "cli", unix))]
#[doc(hidden)]
pub mod internal;
#[cfg(feature = "jobs")]
pub mod job;
pub mod lease;
mod limits;
mod log_filter;
mod map;
mod metrics;
mod node;
mod once;
#[cfg(test)]
mod simulation;
mod subscription;
#[cfg(all(feature = "jobs", unix))]
#[cfg_attr(not(feature = "cli"), allow(dead_code))]
mod supervisor;
#[cfg_attr(feature = "cli", allow(missing_docs))]
mod sync;
pub mod task;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use codec::{DecodeError, EncodeError, Encoding};
pub use engine::peer::{Secret, SecretError, Ticket, TicketError};
pub use id::{StoreId, Version};
pub use map::{Change, Changes, Entries, MapKey, OnceMap, OnceMapReader, OnceMapWriter};
pub use node::{Network, NetworkBuilder, NetworkError, NodeState};
pub use once::{
    Claim, ClaimError, CommitError, Decision, Error, ExclusiveError, InitError, Observed, Once,
    OnceConfig, OnceError, OnceReader, OnceWriter, Pending, READER, ReadError, Reservation,
    Reserve, ReserveError, WRITER, When,
};

// Released paths. They are documented in `admin`, but the check of the public API must see them.
#[cfg_attr(not(api_check), doc(hidden))]
pub use admin::{
    BrokenLink, CellStatus, DecidedCell, DecidedCells, Denied, GroupId, Histogram, JobRules,
    Limits, MemberRole, MemberStatus, MembersError, MembersRefused, Metrics, NetworkStatus, NodeId,
    Permission, Role, ScopeError, TicketRefused, TicketScope, TicketStatus, TicketsError, UniqueId,
    UpgradeError, UpgradeStatus, VoterHealth, VoterListError, VoterStatus,
};
