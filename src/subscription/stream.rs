//! What the public streams have in common: each is a struct around a boxed stream.

/// Makes such a struct a stream of these items.
macro_rules! stream_of {
    ($name:ident $(<$($type:ident),+>)?: $item:ty) => {
        impl$(<$($type),+>)? futures::Stream for $name$(<$($type),+>)? {
            type Item = $item;

            fn poll_next(
                mut self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<Self::Item>> {
                self.0.as_mut().poll_next(cx)
            }
        }

        impl$(<$($type),+>)? $name$(<$($type),+>)? {
            /// The next item. `None`: the stream has ended. `StreamExt::next` of the crate futures
            /// does the same.
            ///
            /// # Cancel safety
            ///
            /// Cancel safe: no item is lost.
            // Programs that call `StreamExt::next` get this one. So its future has what theirs has.
            #[expect(clippy::should_implement_trait, reason = "its future is no item")]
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
pub(crate) use stream_of;
