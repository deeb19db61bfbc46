//! Keeps the views of this node up to date. A voter follows its own log; any other node, and a
//! voter that does not reach the leader, keeps one stream to one voter.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::{Client, type_conflicts};
use crate::codec::AtMost;
use crate::engine::peer::{FrameStream, knows_members, until_sure, until_voter_linked};
use crate::engine::protocol::{Follow, News, PLACES_A_FRAME};
use crate::engine::raft::StreamKind;
use crate::engine::server::FollowerSession;
use crate::engine::state_machine::Place;
use crate::id::NodeId;
use crate::sync::lock;

/// How long to wait before the voters are tried again when none of them is connected.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// A voter that hears no leader is left for another one after so long. Elections are shorter.
const LEAVE_AFTER: Duration = Duration::from_millis(1_000);

/// How long to wait between two lists of places to follow. A handle that is dropped meanwhile costs
/// the voters nothing.
const FOLLOW_PAUSE: Duration = Duration::from_millis(5);

/// How long to wait before places are followed again that found no room. The voter does not say
/// when there is room.
const RETRY_AFTER: Duration = Duration::from_millis(5_000);

pub(super) struct Follower {
    pub(super) client: Arc<Client>,
    /// The voter that this node follows has a leader and reaches a majority.
    pub(super) is_connected: watch::Sender<bool>,
}

/// Where the news come from.
enum Source {
    Here(FollowerSession),
    At(FrameStream),
}

impl Source {
    async fn next(&mut self) -> Option<News> {
        match self {
            Self::Here(session) => session.next().await,
            Self::At(stream) => {
                let frame = stream.recv().await.ok()??;
                News::decode(&frame).ok()
            }
        }
    }

    async fn follow(&mut self, added: Vec<Place>, removed: Vec<Place>) -> Option<()> {
        match self {
            Self::Here(session) => {
                session.remove(removed);
                session.add(added);
            }
            Self::At(stream) => {
                let pages =
                    |places: Vec<Place>, frame: fn(AtMost<Place, PLACES_A_FRAME>) -> Follow| {
                        let pages = places.chunks(PLACES_A_FRAME);
                        pages
                            .map(|page| frame(AtMost::new(page.to_vec())))
                            .collect::<Vec<_>>()
                    };
                let frames = pages(removed, Follow::Remove).into_iter();
                for frame in frames.chain(pages(added, Follow::Add)) {
                    stream.send(frame.encode()).await.ok()?;
                }
            }
        }
        Some(())
    }
}

impl Follower {
    /// Runs for as long as the node does.
    pub(super) async fn run(self) {
        loop {
            if let Some(server) = &self.client.server {
                self.follow(Source::Here(FollowerSession::new(server.clone(), None)))
                    .await;
                tracing::debug!(
                    "this voter hears no leader or is behind: another one tells what changes"
                );
            } else {
                until_voter_linked(&self.client.links).await;
            }
            for voter in self.voters() {
                if let Ok(mut stream) = self.client.links.open(voter).await
                    && stream.send(StreamKind::Watch.encode()).await.is_ok()
                {
                    tracing::debug!(%voter, "follows at another voter");
                    self.follow(Source::At(stream)).await;
                }
            }
            let mut links = self.client.links.changes();
            // A new link may lead to a voter that is connected to a majority.
            let _ = tokio::time::timeout(AGAIN_AFTER, links.changed()).await;
        }
    }

    /// The linked voters, in an order that differs from node to node.
    fn voters(&self) -> Vec<NodeId> {
        let mut voters = self.client.links.linked_voters();
        let me = self.client.links.me().as_u64();
        voters.sort_by_key(|voter| (voter.as_u64() ^ me).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        voters
    }

    /// Follows at one source until it ends, or hears no leader for long.
    async fn follow(&self, mut source: Source) {
        let all = self.client.views.all();
        type_conflicts::look(&self.client, &all);
        if source.follow(all, Vec::new()).await.is_some() {
            self.take_news(&mut source).await;
        }
        if let Source::At(..) = source {
            self.client.views.all_offline();
            self.is_connected.send_replace(false);
        }
    }

    async fn take_news(&self, source: &mut Source) -> Option<()> {
        let (mut leave_at, mut is_full, mut retry_at) = (None, false, None);
        let mut follow_at = Instant::now();
        let is_here = matches!(source, Source::Here(..));
        let is_back = self.server_is_back(!is_here);
        tokio::pin!(is_back);
        loop {
            let until = async |at: Option<Instant>| match at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            };
            tokio::select! {
                news = source.next() => {
                    let news = news?;
                    // A voter knows the members from its own log.
                    if self.client.server.is_none() {
                        self.take_members(&news).await?;
                    }
                    if !news.is_connected {
                        self.client.views.all_offline();
                    }
                    let is_connected = news.is_connected && news.leader.is_some();
                    self.is_connected.send_replace(is_connected);
                    // This voter hears from its leader, even if it reaches nobody else.
                    let stays = is_connected || (is_here && news.leader.is_some());
                    let leaves_at = leave_at.unwrap_or_else(|| Instant::now() + LEAVE_AFTER);
                    leave_at = (!stays).then_some(leaves_at);
                    if news.refused > 0 {
                        retry_at = retry_at.or(Some(Instant::now() + RETRY_AFTER));
                    }
                    if news.refused > 0 && !is_full {
                        is_full = true;
                        tracing::warn!(
                            "the voter lets this node follow no more cells: drop some handles, or \
                             raise `subscriptions_per_observer_max` and `subscriptions_max` on all \
                             voters"
                        );
                    }
                    *lock(&self.client.leader) = news.leader;
                    self.client.views.take_in(&news);
                }
                () = self.client.views.changed_after(follow_at) => {
                    let (added, removed) = self.client.views.take_changes();
                    type_conflicts::look(&self.client, &added);
                    source.follow(added, removed).await?;
                    follow_at = Instant::now() + FOLLOW_PAUSE;
                }
                () = until(retry_at) => {
                    source.follow(self.client.views.offline(), Vec::new()).await?;
                    retry_at = None;
                }
                () = &mut is_back => return None,
                () = until(leave_at) => return None,
            }
        }
    }

    /// Takes in who the members are, and waits until this node may believe the rest. `None`: the voter
    /// is about to start, and does not know the members itself.
    async fn take_members(&self, news: &News) -> Option<()> {
        if !news.voters.is_empty() {
            self.client.links.set_members(&news.voters, &[]);
        } else if !knows_members(&self.client.links) {
            return None;
        }
        until_sure(&self.client.links).await;
        Some(())
    }

    /// Resolves when this voter, which follows elsewhere, knows as much itself.
    async fn server_is_back(&self, follows_elsewhere: bool) {
        match self.client.server.as_ref().filter(|_| follows_elsewhere) {
            Some(server) => server.until_up_to_date().await,
            None => std::future::pending().await,
        }
    }
}
