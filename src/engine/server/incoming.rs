//! What other nodes send to this voter.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::permissions::check_place;
use super::watch::session::FollowerSession;
use super::{Server, backup, health, request_queue, request_stream, tickets};
use crate::engine::peer::{
    FrameStream, Handler, MembershipPosition, Peer, Permission, TicketScope,
};
use crate::engine::protocol::{FRAME, Follow};
use crate::engine::raft::{RAFT_FRAME, StreamKind};
use crate::engine::state_machine::{Place, SLOT_BYTES_MAX};
use crate::engine::transport::TransportError;

/// How long a follower may take to read one frame of news. This voter holds the frame meanwhile.
const READ_WITHIN: Duration = Duration::from_secs(60);

impl Handler for Server {
    fn answer(self: Arc<Self>, from: Arc<Peer>, frame: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        async move {
            match (frame.first(), self.raft()) {
                (Some(&RAFT_FRAME), Some(raft)) if from.is_voter() => raft.answer(&frame).await,
                (Some(&FRAME), _) => self.answer_frame(&from, &frame, |_| true).await.encode(),
                (Some(&request_queue::FRAME), _) => {
                    request_queue::answer(&self, &from, &frame).await
                }
                (Some(&health::FRAME), _) => health::answer(&self, &frame).await,
                // The asker cannot read this, and tries again.
                _ => Vec::new(),
            }
        }
        .boxed()
    }

    fn stream(self: Arc<Self>, from: Arc<Peer>, mut stream: FrameStream) -> BoxFuture<'static, ()> {
        async move {
            let Ok(Some(kind)) = stream.recv().await else {
                return;
            };
            match (StreamKind::decode(&kind), self.raft().cloned()) {
                (Ok(StreamKind::Appends), Some(raft)) if from.is_voter() => {
                    raft.take_appends(stream).await;
                }
                (Ok(StreamKind::Watch), _) => {
                    let places_max = self.limits.subscriptions_per_observer_max;
                    let places_max = (!from.is_voter()).then_some(places_max);
                    let session = FollowerSession::new(self.clone(), places_max);
                    self.followers
                        .serve(from.id, serve_watch(&self, &from, session, stream))
                        .await;
                }
                (Ok(StreamKind::Requests), Some(_)) => {
                    let serve = request_stream::serve(&self, &from, stream);
                    self.askers.serve(from.id, serve).await;
                }
                (Ok(StreamKind::Backup), Some(_)) if may_backup(&from) => {
                    backup::serve(&self, &from, stream).await;
                }
                _ => {}
            }
        }
        .boxed()
    }

    fn is_member_since(&self, at: MembershipPosition) -> bool {
        // A voter that starts does not know its members yet.
        let Some(raft) = self.raft() else { return true };
        let members = raft.status().borrow().members.clone();
        let applied = self.state.applied().ok().and_then(|applied| applied.at);
        let Some(known) = members.at else {
            return applied.is_some();
        };
        // This voter may have applied its own entry with the index of the other. Then the two logs
        // are not of one network any more.
        let is_newer = (known.term, known.index) > (at.term, at.index);
        let is_other_log = applied.is_some_and(|applied| applied.index >= at.index);
        (is_newer || is_other_log) && members.nodes.contains_key(&self.me)
    }

    fn is_revoked(&self, ticket: &str) -> bool {
        tickets::is_revoked(&self.state, ticket)
    }

    fn ticket_used(self: Arc<Self>, scope: &TicketScope) {
        tickets::note_use(&self, scope);
    }

    fn make_way(self: Arc<Self>) -> BoxFuture<'static, bool> {
        async move {
            // It would have to begin anew.
            if self.backups.is_any() {
                return false;
            }
            let Some(raft) = self.raft().filter(|raft| raft.leads()) else {
                return true;
            };
            raft.give_way().await;
            !raft.leads() || self.voters().len() == 1
        }
        .boxed()
    }
}

/// Longer names could fill the memory of this voter.
fn can_exist(place: &Place) -> bool {
    place.slot.len() <= SLOT_BYTES_MAX
}

fn may_backup(observer: &Peer) -> bool {
    let scope = observer.scope.as_ref();
    scope.is_none_or(|scope| scope.allows_everywhere(Permission::Admin).is_ok())
}

/// The places that a node may follow.
fn allowed(from: &Peer, places: Vec<Place>) -> Vec<Place> {
    match &from.scope {
        None => places,
        Some(scope) => {
            let places = places.into_iter();
            places
                .filter(|place| check_place(place, scope).is_ok())
                .collect()
        }
    }
}

/// Tells a node what changes in the places that it follows, until the stream ends.
async fn serve_watch(
    server: &Server,
    from: &Peer,
    mut session: FollowerSession,
    stream: FrameStream,
) {
    let (mut told, mut asked) = stream.split();
    loop {
        let news = tokio::select! {
            frame = asked.recv() => match take_follow(server, from, &mut session, frame) {
                Some(()) => continue,
                None => return,
            },
            news = session.next() => match news {
                Some(news) => news,
                None => return,
            },
        };
        let mut sent = pin!(timeout(READ_WITHIN, told.send(news.encode())));
        // The node may have to say all that it follows before it reads: both must not wait for each
        // other.
        loop {
            tokio::select! {
                done = &mut sent => match done {
                    Ok(Ok(())) => break,
                    _ => return,
                },
                frame = asked.recv() => if take_follow(server, from, &mut session, frame).is_none() {
                    return;
                },
            }
        }
        server.counts.updates_pushed.add(news.places.len() as u64);
    }
}

/// `None`: the stream is over.
fn take_follow(
    server: &Server,
    from: &Peer,
    session: &mut FollowerSession,
    frame: Result<Option<Vec<u8>>, TransportError>,
) -> Option<()> {
    match Follow::decode(&frame.ok()??) {
        Ok(Follow::Add(places)) if places.iter().all(can_exist) => {
            session.add(allowed(from, places.into_vec()));
        }
        Ok(Follow::Remove(places)) => session.remove(places.into_vec()),
        _ => {
            server.counts.refused_malformed.one();
            return None;
        }
    }
    Some(())
}
