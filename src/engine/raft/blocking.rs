//! Where work runs that may wait for the disk.

use std::io;

use tokio::runtime::Handle;

/// Handles on the threads of a node, or none: then the caller does the work itself.
#[derive(Debug, Clone, Default)]
pub(crate) struct Blocking(Option<Threads>);

#[derive(Debug, Clone)]
struct Threads {
    any: Handle,
    writer: Handle,
}

impl Blocking {
    /// The work runs on threads of these runtimes. `writer` has only one.
    pub(crate) fn on(any: Handle, writer: Handle) -> Self {
        Self(Some(Threads { any, writer }))
    }

    /// The caller does the work: for simulated time, in which no thread may wait for another.
    pub(crate) fn inline() -> Self {
        Self(None)
    }

    /// Nobody waits for this work. It is dropped if the runtime has ended.
    pub(crate) fn spawn(&self, work: impl FnOnce() + Send + 'static) {
        match &self.0 {
            Some(threads) => drop(threads.any.spawn_blocking(work)),
            None => work(),
        }
    }

    /// # Errors
    ///
    /// When the work panics or the runtime has ended.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        run_on(self.0.as_ref().map(|threads| &threads.any), work).await
    }

    /// As [`run`](Self::run), for work that moves many rows of redb. It is always one thread:
    /// glibc keeps for each thread the most memory that it ever needed, 20 MiB and more for this.
    pub(crate) async fn write<T: Send + 'static>(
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
    match runtime {
        Some(runtime) => runtime.spawn_blocking(work).await.map_err(io::Error::other),
        None => Ok(work()),
    }
}
