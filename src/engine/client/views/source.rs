//! Where a node's watch updates come from: its own server, or a stream to another voter.

use std::collections::BTreeSet;

use super::table::Views;
use crate::codec::AtMost;
use crate::engine::peer::FrameStream;
use crate::engine::protocol::{FRAME_KEYS_MAX, WatchRequest, WatchUpdate};
use crate::engine::server::WatchSession;
use crate::engine::state_machine::WatchKey;
use crate::id::NodeId;

/// The source of watch updates.
pub(super) enum Source {
    Local(WatchSession),
    Remote(NodeId, FrameStream),
}

impl Source {
    pub(super) fn is_mid_update(&self) -> bool {
        matches!(self, Self::Remote(_, stream) if stream.is_mid_frame())
    }

    pub(super) fn remote_voter(&self) -> Option<NodeId> {
        match self {
            Self::Local(_) => None,
            Self::Remote(voter, _) => Some(*voter),
        }
    }

    /// Waits for the next update. Returns `None` if the source has ended.
    pub(super) async fn next(&mut self) -> Option<WatchUpdate> {
        match self {
            Self::Local(session) => session.next().await,
            Self::Remote(_, stream) => {
                let frame = stream.recv().await.ok()??;
                WatchUpdate::decode(&frame).ok()
            }
        }
    }

    /// Changes the subscribed keys. Returns `None` if the source has ended.
    async fn update_subscriptions(
        &mut self,
        added: Vec<WatchKey>,
        removed: Vec<WatchKey>,
    ) -> Option<()> {
        match self {
            Self::Local(session) => {
                session.remove(removed);
                session.add(added);
            }
            Self::Remote(_, stream) => {
                // A key that was closed and reopened may be in both lists, so remove first.
                for chunk in removed.chunks(FRAME_KEYS_MAX) {
                    let request = WatchRequest::Remove(AtMost::new(chunk.to_vec()));
                    stream.send(request.encode()).await.ok()?;
                }
                for chunk in added.chunks(FRAME_KEYS_MAX) {
                    let request = WatchRequest::Add(AtMost::new(chunk.to_vec()));
                    stream.send(request.encode()).await.ok()?;
                }
            }
        }
        Some(())
    }
}

/// A source, and what it has yet to be asked for.
pub(super) struct Visit {
    pub(super) source: Source,
    /// Whether the source receives commits, according to its last update.
    pub(super) is_usable: bool,
    /// The keys whose value this node has. A source that is not usable could only repeat that.
    deferred: BTreeSet<WatchKey>,
}

impl Visit {
    pub(super) fn new(source: Source) -> Self {
        Self {
            source,
            is_usable: false,
            deferred: BTreeSet::new(),
        }
    }

    pub(super) fn deferred_count(&self) -> usize {
        self.deferred.len()
    }

    /// Changes the subscribed keys. Returns `None` if the source has ended.
    pub(super) async fn update_subscriptions(
        &mut self,
        views: &Views,
        mut added: Vec<WatchKey>,
        removed: Vec<WatchKey>,
    ) -> Option<()> {
        for key in &removed {
            self.deferred.remove(key);
        }

        if self.is_usable {
            added.extend(std::mem::take(&mut self.deferred));
        } else {
            let has_value = |key: &mut WatchKey| views.get(key).is_some_and(|it| it.has_record());
            self.deferred.extend(added.extract_if(.., has_value));
        }
        self.source.update_subscriptions(added, removed).await
    }
}
