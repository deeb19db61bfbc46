//! Lets the public futures run on any executor.
//!
//! tokio's timers, sockets and blocking pool need a runtime's context when they are created, but
//! not when they are polled. A caller inside a tokio runtime keeps its own, so paused time works.
//! Any other caller borrows a process-wide runtime that starts on first use. The node's runtime is
//! not used for this, because a timer panics if it is polled after its runtime has shut down.

use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::{OnceLock, mpsc};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{io, thread};

use futures::FutureExt;
use tokio::runtime::{Builder, EnterGuard, Handle};
use tokio::task::coop::poll_proceed;
use tokio::time::{Instant, Sleep, Timeout};

static FALLBACK: OnceLock<Handle> = OnceLock::new();

/// How often a caller tries to start the fallback runtime while the process lacks a thread or a
/// file descriptor for it.
const START_INTERVAL: Duration = Duration::from_millis(50);

/// Provides a runtime context until the guard is dropped, unless the thread has one.
fn enter() -> Option<EnterGuard<'static>> {
    if Handle::try_current().is_ok() {
        return None;
    }

    if FALLBACK.get().is_none() {
        wait_for_fallback();
    }
    FALLBACK.get().map(Handle::enter)
}

/// Blocks until the fallback runtime has started. Without it a timer would panic, and not every
/// caller can return an error.
#[cold]
fn wait_for_fallback() {
    let Err(error) = start_fallback() else { return };
    tracing::warn!(
        %error,
        "a call from outside tokio waits for a thread and file descriptors for its timers; if that \
         lasts, raise the process's limits"
    );

    while FALLBACK.get().is_none() && start_fallback().is_err() {
        thread::sleep(START_INTERVAL);
    }
}

/// Starts a thread that runs the fallback runtime, and waits until that is available or has failed.
fn start_fallback() -> io::Result<()> {
    let (tx, rx) = mpsc::channel();
    let run = move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            // If several threads race to start the runtime, only the winner keeps running.
            let is_first = FALLBACK.set(runtime.handle().clone()).is_ok();
            let _ = tx.send(Ok(()));
            if is_first {
                runtime.block_on(pending::<()>());
            }
        }
        Err(error) => _ = tx.send(Err(error)),
    };

    thread::Builder::new()
        .name("once-timers".into())
        .spawn(run)?;
    rx.recv().map_err(io::Error::other)?
}

/// Polls `future` in a runtime context.
pub(crate) fn in_runtime<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| {
        let _context = enter();
        Pin::new(&mut future).poll(cx)
    })
}

/// Works like [`in_runtime`], and also erases the future's type. That keeps the caller's future
/// small, and spares the user's compiler from proving `Send` through iroh, which can exceed its
/// recursion limit.
pub(crate) fn boxed_in_runtime<'a, T: 'a>(
    future: impl Future<Output = T> + Send + 'a,
) -> impl Future<Output = T> + Send + 'a {
    in_runtime(future.boxed())
}

pub(crate) fn sleep(duration: Duration) -> Sleep {
    let _context = enter();
    tokio::time::sleep(duration)
}

pub(crate) fn sleep_until(deadline: Instant) -> Sleep {
    let _context = enter();
    tokio::time::sleep_until(deadline)
}

pub(crate) fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    let _context = enter();
    tokio::time::timeout(duration, future)
}

/// Yields once. Unlike tokio's `yield_now`, it needs no help from the thread's scheduler.
pub(crate) fn yield_now() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    poll_fn(move |cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Reports the end of a stream, and spends the task's cooperative budget on it. A loop that ignores
/// the end would otherwise never yield, and keep its runtime from shutting down.
pub(crate) fn poll_end_of_stream<T>(cx: &mut Context<'_>) -> Poll<Option<T>> {
    ready!(poll_proceed(cx)).made_progress();
    Poll::Ready(None)
}
