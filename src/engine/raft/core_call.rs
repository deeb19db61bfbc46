//! Makes calls into openraft's core safe to cancel.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::runtime::Handle;

use super::OpenRaft;

/// A call into the core that is completed in the background if it is dropped after the core has
/// stopped.
///
/// A call that finds the core stopped joins the core's task. If the first such call is dropped,
/// openraft panics in all later ones.
pub(super) struct CoreCall<T: Send + 'static> {
    call: Option<BoxFuture<'static, T>>,
    core: OpenRaft,
    runtime: Handle,
}

impl<T: Send + 'static> CoreCall<T> {
    pub(super) fn new(
        core: OpenRaft,
        runtime: Handle,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        Self {
            call: Some(Box::pin(call)),
            core,
            runtime,
        }
    }
}

impl<T: Send + 'static> Future for CoreCall<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Some(call) = &mut self.call else {
            return Poll::Pending;
        };
        let poll = call.as_mut().poll(cx);
        if poll.is_ready() {
            self.call = None;
        }
        poll
    }
}

impl<T: Send + 'static> Drop for CoreCall<T> {
    fn drop(&mut self) {
        let has_stopped = || self.core.metrics().borrow_watched().running_state.is_err();
        if let Some(call) = self.call.take()
            && has_stopped()
        {
            self.runtime.spawn(async move { drop(call.await) });
        }
    }
}
