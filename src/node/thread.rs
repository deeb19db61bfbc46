//! The dedicated thread on which a node runs its sockets, connections and Raft. This isolates them
//! from the application's runtime, and a message wakes only one thread.
//!
//! A node starts every thread that it depends on before it serves, because the process may later be
//! unable to start one. Further blocking threads only add concurrency.
//!
//! # Threads and tasks
//!
//! A voter with a data directory starts the four threads of this table, and an observer only the
//! first two. The other rows are the tokio tasks that last as long as the node or one of its links.
//! All of them run on the node's thread. Most are named after their functions, so `proposer` is
//! `run_proposer`. A dash means that the task is not the only writer of any shared state.
//!
//! | Thread or task | Woken by | What it alone changes |
//! |---|---|---|
//! | **Threads** | | |
//! | `once-node` | Sockets, timers and the program's requests | The state of the tasks below |
//! | The blocking pool, which grows on demand | Reads from the disk, long batches to apply, writes of the identity file | - |
//! | `once-log` (`engine/storage/log/group_commit.rs`) | Queued records, or a test of the disk | The log's segments |
//! | The state's writer (`engine/raft/blocking.rs`) | A flush, or a step of background work | The redb file, between startup and shutdown |
//! | **Every node: connections** (`engine/transport`, `engine/peer`) | | |
//! | The transport's `acceptor` | A QUIC handshake, or the loss of the socket | Which endpoint replaces a lost one |
//! | The peer layer's `acceptor` | A new connection, which it authenticates | - |
//! | `dialer`, and one `redial_loop` per voter | A new voter; a lost link, or the end of a backoff | - |
//! | `serve`, one per link | An incoming request or stream, for which it spawns a task | - |
//! | **Every node: calls** (`engine/client`, `node/monitor.rs`) | | |
//! | `requests` | An admitted request, or its response | The set of running requests |
//! | `subscriber` | An update from a voter, or a change of the watched keys | The watch stream |
//! | `trial_reads`, in the subscriber's task | A timer, while the subscription has no quorum | - |
//! | `monitor` | A change of the links, which it reports to the node's state; an outage, which it logs | - |
//! | **An observer** (`node/start.rs`) | | |
//! | `observer` | A cluster that turns out to be replaced or split, for which it stops the node | - |
//! | **A voter, from its start** (`node`, `engine/peer`, `engine/storage/log`) | | |
//! | `voter` | The steps of bootstrap, after which it starts Raft; a new membership; a fatal condition, for which it stops the node | - |
//! | `polls` | Every 5 s, to collect the health of all voters | The measured round trip to a quorum |
//! | `rebind_loop` | About every 2 s, to replace the socket if the transport requests that | - |
//! | `sync_reports`, one per link to a voter | Every second, to report new records to that witness | - |
//! | `idle_flush` | Every 500 ms, to fsync the peers' record counts once the log is idle | - |
//! | `warnings`, `data_dir_check` | Every second and every 5 s, to log slow fsyncs and a deleted directory | - |
//! | **A voter that runs Raft** (`engine/raft`) | | |
//! | openraft's core and its replication tasks | Raft messages, proposals, finished fsyncs and its own timer | The term, the vote and the commit index |
//! | openraft's state machine worker (`state_store.rs`) | Committed entries, or a snapshot | The applied index |
//! | `proposer` | A queued proposal | The next batch |
//! | `status_publisher`, `core_monitor` | A change of the core's metrics | `RaftStatus`, and the signal that the core has stopped |
//! | `election_timer` | The election deadline, at which it starts a pre-vote | - |
//! | `check_quorum` | A timer, to make a leader without a quorum step down | - |
//! | `membership_reconciler` | Every 200 ms, to complete changes of the membership on the leader | - |
//! | `snapshot_policy` | Every second, to trigger snapshots and purge the log | How much log is kept |
//! | `fill_trigger` | Applied entries, to trigger a snapshot when the memtable fills | - |
//! | `scrubber` | The end of its pause, to verify more of the state | The result of the last verification |
//! | `disk_monitor` | Every second, or a request for a new measurement | The last measurement of the disk |
//! | **A voter that serves requests** (`engine/server`) | | |
//! | `read_loop` | A linearizable read | The reads that wait for a read index |
//! | `contact_monitor` | A change of `RaftStatus`, of the links or of a stall | `LeaderContact`: whether this voter reaches the leader and a quorum |
//! | `stall_monitor` | Every 500 ms | Whether this voter is stalled |
//! | `clock_sync` | Every 10 s, a jump of the local clock, or a change of `LeaderContact` | The readings behind the cluster clock |
//! | `liveness_monitor` | Every 500 ms or a change of `RaftStatus`, to end expired sessions on the leader | - |
//! | `room_monitor` | Every second, or the end of the credit | Whether the cluster has room for new data |
//! | `sweep` | Every 200 ms while this voter leads and expiring maps have entries, to remove those that are due | - |
//!
//! Other tasks exist only while they are needed, such as those that renew leases or send a
//! catch-up. The same holds for the threads that resolve host names. A process that calls the
//! library from outside tokio also gets one thread for its timers (`executor.rs`).

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::FutureExt;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::dispatcher;
use tracing::subscriber::NoSubscriber;

use crate::engine::raft::BlockingPool;
use crate::engine::storage::forbid_fsync_on_this_thread;
use crate::engine::transport::without_spans;
use crate::sync::lock;

/// Keeps blocking threads alive indefinitely, because the process may later be unable to spawn new
/// ones.
const IDLE_THREAD_TTL: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A handle to a node's thread. Dropping the last clone ends the thread and all its tasks.
#[derive(Clone)]
pub(super) struct NodeThread {
    runtime: Handle,
    blocking: BlockingPool,
    /// `None` if the node runs on its caller's runtime.
    thread: Option<Arc<OwnedThread>>,
}

struct OwnedThread {
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
    exited: CancellationToken,
    join_handle: Mutex<Option<JoinHandle<()>>>,
}

struct Runtimes {
    node: Runtime,
    /// Runs no tasks. It only provides the single blocking thread that writes the state.
    writer: Runtime,
}

impl Runtimes {
    fn new(is_voter: bool) -> io::Result<Self> {
        let builder = || {
            let mut builder = Builder::new_current_thread();
            builder.thread_keep_alive(IDLE_THREAD_TTL);
            builder
        };
        let node = builder().enable_all().build()?;
        let writer = builder().max_blocking_threads(1).build()?;

        // An observer also needs a blocking thread, because iroh closes its sockets there.
        start_blocking_thread(&node)?;
        if is_voter {
            start_blocking_thread(&writer)?;
        }
        Ok(Self { node, writer })
    }

    fn handles(&self) -> (Handle, BlockingPool) {
        let node = self.node.handle();
        let writer = self.writer.handle();
        (
            node.clone(),
            BlockingPool::new(node.clone(), writer.clone()),
        )
    }
}

/// Starts the first blocking thread of a runtime. When the OS refuses a thread, tokio queues the
/// work for one that exists, but panics if there is none.
fn start_blocking_thread(runtime: &Runtime) -> io::Result<()> {
    let spawn = AssertUnwindSafe(|| drop(runtime.spawn_blocking(|| ())));
    catch_unwind(spawn).map_err(|_| io::ErrorKind::WouldBlock.into())
}

impl NodeThread {
    pub(super) async fn start(is_voter: bool) -> io::Result<Self> {
        let stop = CancellationToken::new();
        let exited = CancellationToken::new();
        let thread_stop = stop.clone();
        let exit_guard = exited.clone().drop_guard();
        let (tx, rx) = oneshot::channel();

        // Pin the current subscriber only if there is one, because the program may install a global
        // one later.
        let has_subscriber = dispatcher::get_default(|current| !current.is::<NoSubscriber>());
        let dispatch = has_subscriber.then(without_spans);

        let run = move || {
            let _exit_guard = exit_guard;
            // Build the runtimes on this thread, because dropping one inside an async task panics,
            // as would happen if spawning failed.
            let runtimes = match Runtimes::new(is_voter) {
                Ok(runtimes) => runtimes,
                Err(error) => {
                    let _ = tx.send(Err(error));
                    return;
                }
            };

            if tx.send(Ok(runtimes.handles())).is_ok() {
                // Dropping the runtimes afterwards waits for disk I/O in progress.
                runtimes.node.block_on(thread_stop.cancelled());
            }
        };

        let thread = std::thread::Builder::new().name("once-node".into());
        let thread = thread.spawn(move || match dispatch {
            Some(dispatch) => dispatcher::with_default(&dispatch, run),
            None => run(),
        })?;

        let handles = rx.await.map_err(io::Error::other)?;
        let owned = OwnedThread {
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
            exited,
            join_handle: Mutex::new(Some(thread)),
        };
        let (runtime, blocking) = handles?;
        Ok(Self {
            runtime,
            blocking,
            thread: Some(Arc::new(owned)),
        })
    }

    /// Uses the caller's runtime instead of a new thread, as simulated time requires.
    pub(super) fn current() -> Self {
        Self {
            runtime: Handle::current(),
            blocking: BlockingPool::inline(),
            thread: None,
        }
    }

    /// Returns the pools for blocking disk I/O. They are separate from the application's, whose
    /// saturation would stall the state machine while heartbeats continue.
    pub(super) fn blocking(&self) -> BlockingPool {
        self.blocking.clone()
    }

    /// Returns a token that is canceled when the dedicated thread has exited, if there is one.
    pub(super) fn exited(&self) -> Option<CancellationToken> {
        Some(self.thread.as_ref()?.exited.clone())
    }

    /// Declares that the storage is open, after which a dedicated thread must not fsync. Call this
    /// on that thread.
    pub(super) fn forbid_fsync(&self) {
        if self.thread.is_some() {
            forbid_fsync_on_this_thread();
        }
    }

    /// Runs `future` on the node's runtime. On a dedicated thread it continues if this call is
    /// canceled. Returns `None` if the thread has exited or the future panicked.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        match self.thread {
            Some(_) => self.runtime.spawn(future).await.ok(),
            None => Some(future.await),
        }
    }

    /// Works like [`run`](Self::run), but `future` continues after a cancellation even if the node
    /// has no dedicated thread. It is then spawned on the runtime that started the node. That
    /// runtime may be idle, so this call polls the future too.
    pub(super) async fn run_to_end(&self, future: impl Future<Output = ()> + Send + 'static) {
        let shared = future.shared();
        self.runtime.spawn(shared.clone().boxed());
        self.run(shared).await;
    }

    /// Runs `future` as the thread's last work. Called when the last handle to a node is dropped,
    /// possibly outside any runtime.
    pub(super) fn stop_after(&self, future: impl Future<Output = ()> + Send + 'static) {
        if self.thread.is_some() {
            let keep_alive = self.clone();
            let last_work = async move {
                future.await;
                drop(keep_alive);
            };
            self.runtime.spawn(last_work.boxed());
        }
    }

    /// Stops the thread and all its tasks, and joins it.
    pub(super) async fn close(&self) {
        if let Some(thread) = &self.thread {
            thread.stop.cancel();
            thread.exited.cancelled().await;

            let join_handle = lock(&thread.join_handle).take();
            // The thread is about to exit, so this does not block; joining ensures that the OS no
            // longer lists it. A panic has already been logged.
            if let Some(join_handle) = join_handle {
                let _ = join_handle.join();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[tokio::test]
    async fn writes_use_one_thread_despite_many_readers() {
        let node = NodeThread::start(true).await.unwrap();
        let (blocking, barrier) = (node.blocking(), Arc::new(Barrier::new(4)));
        for _ in 0..4 {
            let barrier = barrier.clone();
            blocking.spawn(move || _ = barrier.wait());
        }
        // Hold the first write until the second has run, which only another thread could do.
        let (tx, rx) = std::sync::mpsc::channel();
        let first = blocking.run_on_writer(move || {
            let _ = rx.recv_timeout(Duration::from_millis(300));
            std::thread::current().id()
        });
        let second = blocking.run_on_writer(move || {
            let _ = tx.send(());
            std::thread::current().id()
        });
        let (first, second) = tokio::join!(biased; first, second);
        assert_eq!(first.unwrap(), second.unwrap());
        node.close().await;
    }
}
