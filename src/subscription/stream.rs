//! Boilerplate for the public stream types, each of which wraps a boxed stream.

/// Implements `Stream`, `Debug` and an inherent `next` for a newtype around a boxed stream.
macro_rules! impl_stream {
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
