//! Boilerplate for the public stream types, each of which wraps a boxed stream.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::Stream;
use tokio::task::coop::poll_proceed;

/// Polls `stream`, and spends the task's cooperative budget if it has ended. A loop that ignores the
/// end would otherwise never yield.
pub(crate) fn poll_cooperatively<S: Stream + ?Sized>(
    stream: Pin<&mut S>,
    cx: &mut Context<'_>,
) -> Poll<Option<S::Item>> {
    // Yield before polling if the budget is spent. Dropping the guard refunds this check.
    drop(ready!(poll_proceed(cx)));

    let item = ready!(stream.poll_next(cx));
    if item.is_none()
        && let Poll::Ready(budget) = poll_proceed(cx)
    {
        budget.made_progress();
    }
    Poll::Ready(item)
}

/// Implements `Stream`, `Debug` and an inherent `next` for a newtype around a boxed stream.
///
/// The boxed stream must keep returning `None` after its end. `try_unfold` does, but `unfold`
/// panics unless it is fused.
macro_rules! impl_stream {
    ($name:ident $(<$($type:ident),+>)?: $item:ty) => {
        impl$(<$($type),+>)? futures::Stream for $name$(<$($type),+>)? {
            type Item = $item;

            fn poll_next(
                mut self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<Self::Item>> {
                $crate::subscription::poll_cooperatively(self.0.as_mut(), cx)
            }
        }

        impl$(<$($type),+>)? $name$(<$($type),+>)? {
            /// Returns the next item, or `None` if the stream has ended. Equivalent to
            /// `StreamExt::next` from the `futures` crate.
            ///
            /// # Cancel safety
            ///
            /// This method is cancel safe: no item is lost.
            // This shadows `StreamExt::next`, so its future must have the same bounds.
            #[expect(clippy::should_implement_trait, reason = "it returns a future, not an item")]
            pub fn next(&mut self) -> impl Future<Output = Option<$item>> + Send + Unpin {
                futures::StreamExt::next(self)
            }
        }

        impl$(<$($type),+>)? std::fmt::Debug for $name$(<$($type),+>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    };
}
pub(crate) use impl_stream;
