//! Other nodes that follow places at this voter. Each has one watch stream, so that one limit holds
//! for all that it follows.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use tokio_util::sync::CancellationToken;

use crate::id::NodeId;
use crate::sync::lock;

/// The stream of each node. A token is cancelled when another stream takes the place of its own.
#[derive(Default)]
pub(crate) struct Followers(Mutex<BTreeMap<NodeId, CancellationToken>>);

/// Removes a node when its stream ends.
struct FollowerGuard<'a> {
    followers: &'a Followers,
    node: NodeId,
    replaced: CancellationToken,
}

impl Followers {
    /// No code that can panic runs under this lock.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, CancellationToken>> {
        lock(&self.0)
    }

    /// Serves a stream of this node until it ends, or until the node comes with a newer one.
    pub(crate) async fn serve(&self, node: NodeId, stream: impl Future<Output = ()>) {
        let replaced = CancellationToken::new();
        {
            let mut streams = self.lock();
            if let Some(old) = streams.insert(node, replaced.clone()) {
                old.cancel();
            }
        }
        let place = FollowerGuard {
            followers: self,
            node,
            replaced,
        };
        place.replaced.run_until_cancelled(stream).await;
    }
}

impl Drop for FollowerGuard<'_> {
    fn drop(&mut self) {
        let mut streams = self.followers.lock();
        if !self.replaced.is_cancelled() {
            streams.remove(&self.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    #[test]
    fn newer_stream_of_a_node_ends_the_older_one() {
        let followers = Followers::default();
        let [a, b] = [1, 2].map(NodeId::from_u64);
        let mut first = Box::pin(followers.serve(a, pending()));
        let mut other = Box::pin(followers.serve(b, pending()));
        assert_eq!(
            (first.as_mut().now_or_never(), other.as_mut().now_or_never()),
            (None, None)
        );
        let mut second = Box::pin(followers.serve(a, pending()));
        assert_eq!(second.as_mut().now_or_never(), None);
        assert_eq!(first.now_or_never(), Some(()));
        assert_eq!(
            (second.as_mut().now_or_never(), other.now_or_never()),
            (None, None)
        );
        assert_eq!(followers.lock().keys().collect::<Vec<_>>(), [&a]);
        drop(second);
        assert_eq!(followers.serve(a, ready(())).now_or_never(), Some(()));
        assert!(followers.lock().is_empty());
    }
}
