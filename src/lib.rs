//! Write-once cells replicated with Raft. The first committed write wins and survives crashes,
//! restarts and network partitions.
//!
//! Start with these three types, or with the [example](#example):
//!
//! - [`Once<T>`] is a cell. It is to a cluster what `tokio::sync::OnceCell` is to a process.
//! - [`Network`] is this process's node of the cluster, on which it opens cells.
//! - [`When`] waits until a cell is online, offline, updated or at a given version.
//!
//! The nodes are embedded in your service, so there is no separate server to operate. One, three or
//! five of them, the *voters*, replicate a log on their disks. The others, the *observers*, read
//! and write through the voters, each of which admits 1,024 by default.
//!
//! The package also has runnable programs in its directory `examples`, and in `docs` a manual that
//! covers deployment, monitoring and recovery.
//!
//! # Choosing a type
//!
//! | You want | Use |
//! |---|---|
//! | one value that all replicas agree on | [`Once`], with one of the [calls below](#choosing-a-call) |
//! | a permanent owner for each of many keys | [`OnceMap`] |
//! | idempotency keys, or other entries with a TTL | [`OnceMap::expiring`], with [`get_or_spawn`](OnceMap::get_or_spawn) |
//! | an action that one process runs, while the others wait | [`task`] |
//! | leader election, with the leader's address | [`Leases::lead`](lease::Leases::lead) |
//! | a distributed lock, or a share of the work | [`lease`] |
//! | calls and commands on a schedule | `job`, with the feature `jobs` |
//! | to wait for a value | [`Once::wait`] |
//! | to wait until a cell is online, offline or at a version | [`Once::when`] |
//! | to join a cluster from another process | [`Network::join`] with a [`Ticket`] |
//! | to monitor a cluster, or change its voters | [`admin`] |
//! | to test your service under crashes and partitions | `testing::Cluster`, with the feature `testing` |
//!
//! # Choosing a call
//!
//! Cells and maps have these ways to decide a value:
//!
//! | Call | Use it if | Who computes a value |
//! |---|---|---|
//! | [`get_or_init`](Once::get_or_init) | you want tokio's call of that name across machines. [`get_or_init_exclusive`](Once::get_or_init_exclusive) also waits out an outage after the startup | one caller at a time, while the others wait |
//! | [`get_or_spawn`](OnceMap::get_or_spawn), on a map | the work must finish even if its caller is dropped, as in a request handler | one caller at a time, while the others wait |
//! | [`reserve`](Once::reserve), [`try_reserve`](Once::try_reserve) | you also need a bounded wait, an "in progress" response or a fencing token | one caller at a time |
//! | [`claim`](Once::claim), [`claim_pending`](Once::claim_pending) | you have the value, and need to know whether it was first | every caller |
//!
//! # Choosing a read
//!
//! A value that a read returns is final, until it expires in an expiring map. The reads differ in
//! whom they ask, and so in whether they can report a decided cell or key as empty. A cell's `get`
//! and `is_empty` can, whereas a map's cannot.
//!
//! | Handle | Read | Asks | "Empty" is |
//! |---|---|---|---|
//! | [`Once`] | [`read`](Once::read), [`get`](Once::get), [`get_ref`](Once::get_ref), [`is_some`](Once::is_some), [`is_none`](Once::is_none), [`is_empty`](Once::is_empty) | only this node | possibly stale |
//! | [`Once`] | [`read_linearizable`](Once::read_linearizable) | this node, and a quorum if it has no value | confirmed |
//! | [`OnceMap`] | [`get_local`](OnceMap::get_local) | one voter, which may be this node | possibly stale |
//! | [`OnceMap`] | [`get`](OnceMap::get), [`contains_key`](OnceMap::contains_key), [`is_empty`](OnceMap::is_empty) | one voter, and a quorum if it finds nothing | confirmed |
//! | [`OnceMap`] | [`len`](OnceMap::len), [`iter`](OnceMap::iter), [`range`](OnceMap::range) | a quorum | confirmed |
//! | both | [`wait`](Once::wait) | one voter, which sends the value once it has it | never returned |
//!
//! # Example
//!
//! ```
//! use raft_once::{Network, Once};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // One in-memory voter. In a service, each replica calls `Network::from_env()` instead.
//!     let network = Network::new("demo").await?;
//!     let seed = Once::<u64>::writer(&network, "cluster-seed");
//!
//!     // One replica runs its initializer, and every replica gets that value.
//!     let value = *seed.get_or_init(|| async { 42 }).await?;
//!
//!     // A later write returns no error, and has no effect.
//!     seed.write(7).await?;
//!     assert_eq!(seed.read(), Some(value));
//!
//!     network.shutdown().await;
//!     Ok(())
//! }
//! ```
//!
//! A value never changes. To publish a new one, put a version into the ID (`"config/2"`), or keep
//! the mutable data elsewhere and store its address in the cell. An encoded value can have up to
//! 1 MiB.
//!
//! A cell is identified by its ID and the name of its value type. If you move or rename that type,
//! calls fail with a [`TypeConflict`] that says how to open the same cell.
//!
//! # Running a cluster
//!
//! [`Network::from_env`] starts a node from environment variables that all replicas share, and
//! [`NetworkBuilder`] configures one in code. A stateless replica needs only a [`Ticket`]. Calls
//! work on any executor, and [from plain threads](Network#blocking-calls).
//!
//! Three voters tolerate one failure, and five tolerate two. To add readers, add observers rather
//! than voters. A voter with an empty disk cannot tell whether it is new or has lost its data, so a
//! new cluster waits until all its voters are up and an operator
//! [starts it](NetworkBuilder::bootstrap). Until then, [`Network::state`] names the next step.
//! Voters that are all on loopback need no operator.
//!
#![doc = include_str!("../docs/guarantees.md")]
//!
//! # Logs and metrics
//!
//! Events go to the [`tracing`](https://docs.rs/tracing) subscriber that is active when the node
//! starts. `RUST_LOG=raft_once=debug` also shows connections, rejections, and the progress of each
//! proposal by its ID: `proposed`, `asked to commit`, `applied`, `committed`. The calling node
//! logs these inside the caller's span, with the store ID. Keys, values and secrets are never
//! logged. Without a subscriber, only an empty voter that waits for an operator says so, on
//! standard error.
//!
//! iroh opens a span per packet. A node drops those spans unless `iroh=debug` is enabled, provided
//! that your subscriber is installed first. [`Network::new`] does not filter them.
//!
//! [`Network::status`] returns a node's state and its [`Metrics`](admin::Metrics). The same metrics
//! go to the [`metrics`](https://docs.rs/metrics) facade; install your recorder before the node
//! starts.

// Tests may reuse a variable name from one step to the next.
#![cfg_attr(not(test), warn(clippy::shadow_unrelated))]
// Only whole modules depend on the feature `cli`, so other builds lack the callers of some items.
#![cfg_attr(not(all(feature = "cli", unix)), allow(dead_code, unused_imports))]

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
mod error;
mod executor;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg_attr(feature = "cli", allow(missing_docs))]
mod id;
#[cfg(all(feature = "cli", unix))]
#[doc(hidden)]
#[allow(missing_docs)]
pub mod internal;
/// The simulator calls slots as an HTTP client does, whatever the features.
#[cfg(all(test, not(all(feature = "cli", unix))))]
mod internal {
    pub(crate) mod slots;
}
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
mod supervisor;
mod sync;
pub mod task;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod text;
mod type_name;

pub use codec::{DecodeError, EncodeError, Encoding};
pub use engine::node_state::OfflineCause;
pub use engine::peer::{EmptyDisk, Secret, SecretError, Ticket, TicketError};
pub use error::{OnceError, SharedError, TypeConflict};
pub use id::{StoreId, Version};
pub use map::{Change, Changes, Entries, MapKey, OnceMap, OnceMapReader, OnceMapWriter};
pub use node::{Network, NetworkBuilder, NetworkError, NodeState, ReadinessError};
pub use once::{
    Claim, CommitError, Decision, Error, InitError, Observed, Once, OnceConfig, OnceReader,
    OnceWriter, Pending, READER, Reservation, Reserve, WRITER, When,
};

// Samples import these from the root. They are documented in `admin`.
#[doc(hidden)]
pub use admin::{DecidedCells, JobRules, Limits, TicketScope, UniqueId};
