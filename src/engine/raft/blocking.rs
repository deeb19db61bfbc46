//! Runs blocking disk work off the async threads, or inline in simulations.

use std::io;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// A handle to a node's blocking thread pools. Without pools, work runs inline on the caller's
/// thread.
#[derive(Debug, Clone, Default)]
pub(crate) struct BlockingPool(Option<Threads>);

#[derive(Debug, Clone)]
struct Threads {
    shared: Handle,
    writer: Handle,
}

impl BlockingPool {
    /// Runs work on the blocking threads of these runtimes. `writer` must have exactly one such
    /// thread.
    pub(crate) fn new(shared: Handle, writer: Handle) -> Self {
        Self(Some(Threads { shared, writer }))
    }

    /// Runs work on the caller's thread. Simulated time requires this, because no thread may wait
    /// for another.
    pub(crate) fn inline() -> Self {
        Self(None)
    }

    /// Runs `work` in the background. It is dropped if the runtime has shut down.
    pub(crate) fn spawn(&self, work: impl FnOnce() + Send + 'static) {
        match &self.0 {
            Some(threads) => spawn_boxed(&threads.shared, Box::new(work)),
            None => work(),
        }
    }

    /// Runs `work` on the shared pool and returns its result.
    ///
    /// # Errors
    ///
    /// Fails if `work` panics or the runtime has shut down.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        run_on(self.0.as_ref().map(|threads| &threads.shared), work).await
    }

    /// Runs `work` on the single writer thread. Use it for work that touches many redb rows: glibc
    /// retains each thread's peak memory, which is 20 MiB or more for such work.
    pub(crate) async fn run_on_writer<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        run_on(self.0.as_ref().map(|threads| &threads.writer), work).await
    }
}

async fn run_on<T: Send + 'static>(
    runtime: Option<&Handle>,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let Some(runtime) = runtime else {
        return Ok(work());
    };

    let (sender, output) = oneshot::channel();
    spawn_boxed(runtime, Box::new(move || _ = sender.send(work())));

    let lost = |_| io::Error::other("the disk work has panicked, or its thread has stopped");
    output.await.map_err(lost)
}

/// Takes a trait object, because tokio compiles its task code once for each type of closure.
fn spawn_boxed(runtime: &Handle, work: Box<dyn FnOnce() + Send>) {
    runtime.spawn_blocking(work);
}
