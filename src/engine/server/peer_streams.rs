//! Allows each peer one stream of a given kind, so that a per-stream limit is also a per-peer
//! limit. A new stream cancels the peer's previous one.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::Mutex;

use tokio_util::sync::CancellationToken;

use crate::id::NodeId;
use crate::sync::lock;

/// The current stream of each peer, as a token that is canceled when a newer stream replaces it.
#[derive(Default)]
pub(crate) struct PeerStreams(Mutex<BTreeMap<NodeId, CancellationToken>>);

impl PeerStreams {
    /// Serves a peer's stream until it ends or the peer opens a newer one.
    pub(crate) async fn serve(&self, node: NodeId, stream: impl Future) {
        let replaced = CancellationToken::new();
        {
            let mut streams = lock(&self.0);
            if let Some(old) = streams.insert(node, replaced.clone()) {
                old.cancel();
            }
        }

        let _unregister = DropGuard::new((), |()| {
            let mut streams = lock(&self.0);
            // If this stream was replaced, the entry belongs to its successor.
            if !replaced.is_cancelled() {
                streams.remove(&node);
            }
        });
        replaced.run_until_cancelled(stream).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    #[test]
    fn newer_stream_of_a_peer_cancels_the_older_one() {
        let streams = PeerStreams::default();
        let [a, b] = [1, 2].map(NodeId::from_u64);
        let mut first = Box::pin(streams.serve(a, pending::<()>()));
        let mut other = Box::pin(streams.serve(b, pending::<()>()));
        assert_eq!(
            (first.as_mut().now_or_never(), other.as_mut().now_or_never()),
            (None, None)
        );
        let mut second = Box::pin(streams.serve(a, pending::<()>()));
        assert_eq!(second.as_mut().now_or_never(), None);
        assert_eq!(first.now_or_never(), Some(()));
        assert_eq!(
            (second.as_mut().now_or_never(), other.now_or_never()),
            (None, None)
        );
        assert_eq!(lock(&streams.0).keys().collect::<Vec<_>>(), [&a]);
        drop(second);
        assert_eq!(streams.serve(a, ready(())).now_or_never(), Some(()));
        assert!(lock(&streams.0).is_empty());
    }
}
