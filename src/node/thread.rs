//! Where a node runs: its sockets, links and consensus have one thread of their own. So they wait
//! for nothing else that the process does, and a message wakes one thread.
//!
//! Safety depends on it too. openraft 0.10.0-alpha.37 checks leadership and reads the commit index in
//! two steps of a replication task. If the Raft core could run between them, a deposed leader could
//! make a follower apply an overwritten entry. Both must share one thread until openraft is upgraded.

use std::io;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::future::join_all;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::dispatcher;
use tracing::subscriber::NoSubscriber;

use crate::engine::raft::Blocking;
use crate::engine::transport::without_spans;
use crate::sync::lock;

/// Threads that wait for the disk are kept: later the process may be allowed no new one.
const KEEP_ALIVE: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// How long a start waits for dropped nodes to release their ports and data directories.
const DROPPED_TIMEOUT: Duration = Duration::from_secs(10);

/// The threads of nodes that were dropped without a shutdown. Each token fires when one has ended.
static DROPPED: Mutex<Vec<CancellationToken>> = Mutex::new(Vec::new());

/// Returns a future that waits for the nodes of this process that are closing now, if there are any.
pub(super) fn dropped_nodes_closed() -> Option<impl Future<Output = ()>> {
    let mut closing = lock(&DROPPED).clone();
    closing.retain(|ended| !ended.is_cancelled());
    (!closing.is_empty()).then_some(async move {
        let ended = closing.iter().map(CancellationToken::cancelled);
        let _ = tokio::time::timeout(DROPPED_TIMEOUT, join_all(ended)).await;
    })
}

/// Clones share the thread. It ends with the last one, and all that runs on it.
#[derive(Clone)]
pub(super) struct NodeThread {
    runtime: Handle,
    blocking: Blocking,
    /// `None`: the node runs on the runtime of its caller.
    ends: Option<Arc<ThreadEnd>>,
}

struct ThreadEnd {
    ends: CancellationToken,
    _end_when_dropped: DropGuard,
    has_ended: CancellationToken,
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct Runtimes {
    node: Runtime,
    /// It runs no task, and only has the one thread that writes the state.
    writer: Runtime,
}

impl Runtimes {
    fn new() -> io::Result<Self> {
        let builder = || {
            let mut builder = Builder::new_current_thread();
            builder.thread_keep_alive(KEEP_ALIVE);
            builder
        };
        Ok(Self {
            node: builder().enable_all().build()?,
            writer: builder().max_blocking_threads(1).build()?,
        })
    }

    fn handles(&self) -> (Handle, Blocking) {
        let (node, writer) = (self.node.handle(), self.writer.handle());
        (node.clone(), Blocking::on(node.clone(), writer.clone()))
    }
}

impl NodeThread {
    pub(super) async fn start() -> io::Result<Self> {
        let (ends, has_ended) = (CancellationToken::new(), CancellationToken::new());
        let (until_end, ended) = (ends.clone(), has_ended.clone().drop_guard());
        let (tell, told) = oneshot::channel();
        // A program that logs nothing yet may begin later.
        let has_subscriber = dispatcher::get_default(|current| !current.is::<NoSubscriber>());
        let log = has_subscriber.then(without_spans);
        let run = move || {
            let _ended = ended;
            // Made here: a runtime must not be dropped by a task, not even if there is no thread.
            let runtimes = Runtimes::new();
            let handles = runtimes.as_ref().map(Runtimes::handles);
            let is_wanted = tell.send(handles.map_err(|error| error.kind())).is_ok();
            if let Ok(runtimes) = runtimes
                && is_wanted
            {
                // What is under way at the disk holds up its end.
                runtimes.node.block_on(until_end.cancelled());
            }
        };
        let thread = std::thread::Builder::new().name("once-node".into());
        let thread = thread.spawn(move || match log {
            Some(log) => dispatcher::with_default(&log, run),
            None => run(),
        })?;
        let handles = told.await.map_err(io::Error::other)?;
        let ends = ThreadEnd {
            _end_when_dropped: ends.clone().drop_guard(),
            ends,
            has_ended,
            thread: Mutex::new(Some(thread)),
        };
        let (runtime, blocking) = handles?;
        Ok(Self {
            runtime,
            blocking,
            ends: Some(Arc::new(ends)),
        })
    }

    /// The runtime of the caller: for simulated time, which has one thread.
    pub(super) fn here() -> Self {
        Self {
            runtime: Handle::current(),
            blocking: Blocking::inline(),
            ends: None,
        }
    }

    /// Where work runs that may wait for the disk. The program can fill the threads of its own
    /// runtime: the heartbeats would go on, and nothing would be applied.
    pub(super) fn blocking(&self) -> Blocking {
        self.blocking.clone()
    }

    /// Runs `work` there. On a thread of the node it goes on if this is dropped. `None`: the thread
    /// has ended, or the work has panicked.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        match self.ends {
            Some(_) => self.runtime.spawn(work).await.ok(),
            None => Some(work.await),
        }
    }

    /// The last handle on a node is gone, maybe outside of any runtime: `work` is the last that runs.
    pub(super) fn end_after(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Some(thread) = &self.ends {
            let mut dropped = lock(&DROPPED);
            dropped.retain(|ended| !ended.is_cancelled());
            dropped.push(thread.has_ended.clone());
            drop(dropped);
            let this = self.clone();
            self.runtime.spawn(async move {
                work.await;
                drop(this);
            });
        }
    }

    /// Ends the thread with all that runs on it.
    pub(super) async fn close(&self) {
        if let Some(thread) = &self.ends {
            thread.ends.cancel();
            thread.has_ended.cancelled().await;
            let last = lock(&thread.thread).take();
            // It has nothing left to do, but the system may still show it. If it had panicked, that
            // would be logged.
            let _ = last.map(JoinHandle::join);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[tokio::test]
    async fn one_thread_writes_the_state_however_many_have_read_it() {
        let node = NodeThread::start().await.unwrap();
        let (blocking, together) = (node.blocking(), Arc::new(Barrier::new(4)));
        for _ in 0..4 {
            let together = together.clone();
            blocking.spawn(move || _ = together.wait());
        }
        // The first write lasts until the second one has run, if another thread takes that.
        let (tell, told) = std::sync::mpsc::channel();
        let first = blocking.write(move || {
            let _ = told.recv_timeout(Duration::from_millis(300));
            std::thread::current().id()
        });
        let second = blocking.write(move || {
            let _ = tell.send(());
            std::thread::current().id()
        });
        let (first, second) = tokio::join!(biased; first, second);
        assert_eq!(first.unwrap(), second.unwrap());
        node.close().await;
    }
}
