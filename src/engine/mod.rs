//! The private layers behind the public API. Each layer uses only those below it.
//!
//! ```text
//! client               retries, subscriptions and cached views, on every node
//! server               request routing, reads, watches and the leader's duties, on voters
//! protocol             the messages between clients and servers
//! raft                 consensus, through openraft
//! node_state           whether this node can serve, and why a call waits or fails
//! peer                 authentication, bootstrap and the connections between nodes
//! transport, storage   QUIC and the disk, each with a simulated implementation
//! state_machine        the deterministic rules for cells, tasks, jobs and leases
//! context              a node's tasks, randomness and shutdown signal
//! ```
//!
//! # Glossary
//!
//! Besides the terms of docs/concepts.md and those of Raft, the crate uses these:
//!
//! | In the code | Meaning |
//! |---|---|
//! | group | One cell, one map, or the tasks, jobs or leases of one namespace. It is not a Raft group |
//! | command | What one log entry tells the state machine to do with a group; its `Op` is the operation |
//! | record | A decided slot in the state machine; in `engine/storage/log`, one checksummed item of a segment |
//! | sweep | The leader's removal of expired entries |
//! | cluster clock | The replicated time for TTLs and schedules; liveness uses the monotonic clock |
//! | watch key | What can be watched: a cell, a slot, a lease, a task, or a whole map or namespace |
//! | view | A node's cached state of one watch key, which all its handles share |
//! | subscription | A handle's hold on a view, which keeps the view and the node alive. *The node's* subscription is its one watch of a voter, which updates all views |
//! | feed | A voter's list of the keys that one subscriber watches, and of those that have changed |
//! | window | The limit on a node's requests in flight |
//! | lane | Requests that share such a limit: commands, remote queries, local queries or stale reads |
//! | permit | The right to have one request in flight |
//! | hedge | To send a late request to a second voter without giving up the first |
//! | route | Where a voter sends the requests that it receives: to its own Raft, or to another voter |
//! | reach | How a node knows that a leader responds: directly, by its subscription or by a trial read |
//! | trial read | A read index that a node requests only to learn whether a write could commit |
//! | grant | The locks that the holder of a reservation has on an empty slot |
//! | standing | What a voter reports to one that is stopping: whether it is ready, and its own work |
//! | contact | An address and key at which a voter may be reachable |
//! | allowance | How much a peer may make this node buffer on one connection |
//! | probe | A health check that waits until a voter has caught up and its disk has completed an fsync |
//! | old copy | A data directory that lacks records which its voter had fsynced |
//! | vetting | Consulting the witnesses (`peer::rollback`) before a new link between voters is used |
//! | retire | To leave the cluster permanently, as an old copy or a diverged voter does |

pub(crate) mod client;
pub(crate) mod context;
pub(crate) mod node_state;
pub(crate) mod peer;
pub(crate) mod protocol;
pub(crate) mod raft;
pub(crate) mod server;
pub(crate) mod state_machine;
pub(crate) mod storage;
pub(crate) mod transport;
