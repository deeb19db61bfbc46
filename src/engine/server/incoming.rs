//! Dispatches requests and streams from other nodes to their handlers, and serves watch streams.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::permissions::authorize_key;
use super::watch::session::WatchSession;
use super::{Server, backup, health, request_stream, tickets};
use crate::engine::peer::{
    FrameStream, Handler, MembershipPosition, Peer, Permission, TicketScope,
};
use crate::engine::protocol::{FRAME, WatchRequest};
use crate::engine::raft::{RAFT_FRAME, StreamKind, is_member_since};
use crate::engine::state_machine::{SLOT_BYTES_MAX, WatchKey};
use crate::engine::transport::TransportError;

/// How long a subscriber may take to read one update, which this voter buffers meanwhile.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

impl Handler for Server {
    fn handle_request(
        self: Arc<Self>,
        from: Arc<Peer>,
        frame: Vec<u8>,
    ) -> BoxFuture<'static, Vec<u8>> {
        async move {
            match (frame.first(), self.raft()) {
                (Some(&RAFT_FRAME), Some(raft)) if from.is_voter() => {
                    raft.handle_request(&frame).await
                }
                (Some(&FRAME), _) => self.handle_frame(&from, &frame).await.encode(),
                (Some(&(health::FRAME | health::DISK_FRAME)), _) => {
                    health::handle_request(&self, &frame).await
                }
                // The sender cannot decode an empty frame, and therefore retries.
                _ => Vec::new(),
            }
        }
        .boxed()
    }

    fn handle_stream(
        self: Arc<Self>,
        from: Arc<Peer>,
        mut stream: FrameStream,
    ) -> BoxFuture<'static, ()> {
        async move {
            // The first frame names the kind of stream.
            let Ok(Some(kind)) = stream.recv().await else {
                return;
            };

            match (StreamKind::decode(&kind), self.raft().cloned()) {
                (Ok(StreamKind::Appends), Some(raft)) if from.is_voter() => {
                    raft.serve_appends(stream).await;
                }
                (Ok(StreamKind::Watch), _) => {
                    // Only observers have a limit on their subscriptions.
                    let keys_max = if from.is_voter() {
                        None
                    } else {
                        Some(self.limits.subscriptions_per_observer_max)
                    };
                    let session = WatchSession::new(self.clone(), keys_max);
                    self.watch_streams
                        .serve(from.id, serve_watch(&self, &from, session, stream))
                        .await;
                }
                (Ok(StreamKind::Requests), Some(_)) => {
                    let serve = request_stream::serve(&self, &from, stream);
                    self.request_streams.serve(from.id, serve).await;
                }
                (Ok(StreamKind::Backup), Some(_)) if may_backup(&from) => {
                    backup::serve(&self, stream).await;
                }
                _ => {}
            }
        }
        .boxed()
    }

    fn is_member_since(&self, at: MembershipPosition) -> bool {
        // A starting voter does not know its membership yet.
        self.raft().is_none_or(|raft| is_member_since(raft, at))
    }

    fn is_revoked(&self, ticket: &str) -> Option<bool> {
        tickets::is_revoked(&self.state, ticket).ok()
    }

    fn on_ticket_used(self: Arc<Self>, scope: &TicketScope) {
        tickets::record_first_use(&self, scope);
    }

    fn prepare_rebind(self: Arc<Self>) -> BoxFuture<'static, bool> {
        async move {
            // A running backup would have to start over.
            if self.backup_permits.available_permits() < backup::BACKUPS_MAX {
                return false;
            }

            let Some(raft) = self.raft().filter(|raft| raft.is_leader()) else {
                return true;
            };
            raft.transfer_leadership().await;

            // A sole voter has no successor, so it rebinds as the leader.
            !raft.is_leader() || self.voters().len() == 1
        }
        .boxed()
    }
}

/// Returns whether the key's slot has a valid length. Longer ones could exhaust this voter's
/// memory.
fn is_valid_key(key: &WatchKey) -> bool {
    key.slot.len() <= SLOT_BYTES_MAX
}

/// Returns whether the peer has the cluster secret or an admin ticket for the whole cluster.
fn may_backup(observer: &Peer) -> bool {
    let scope = observer.scope.as_ref();
    scope.is_none_or(|scope| scope.allows_everywhere(Permission::Admin).is_ok())
}

/// Sends a peer the updates for the keys that it watches, until the stream ends.
async fn serve_watch(
    server: &Server,
    from: &Peer,
    mut session: WatchSession,
    stream: FrameStream,
) -> Option<!> {
    let (mut tx, mut rx) = stream.split();
    loop {
        let update = tokio::select! {
            frame = rx.recv() => {
                handle_watch_request(server, from, &mut session, frame)?;
                continue;
            }
            update = session.next() => update?,
        };

        let mut send = pin!(timeout(SEND_TIMEOUT, tx.send(update.encode())));
        // Keep receiving while the send is pending. The peer may send all its subscriptions before
        // it reads, and both sides would deadlock on flow control.
        loop {
            tokio::select! {
                sent = &mut send => break sent.ok()?.ok()?,
                frame = rx.recv() => handle_watch_request(server, from, &mut session, frame)?,
            }
        }

        server.metrics.updates_pushed.add(update.keys.len() as u64);
    }
}

/// Applies a subscription request. Returns `None` if the stream has ended or the frame is invalid.
fn handle_watch_request(
    server: &Server,
    from: &Peer,
    session: &mut WatchSession,
    frame: Result<Option<Vec<u8>>, TransportError>,
) -> Option<()> {
    match WatchRequest::decode(&frame.ok()??) {
        Ok(WatchRequest::Add(keys)) if keys.iter().all(is_valid_key) => {
            let mut keys = keys.into_vec();
            if let Some(scope) = &from.scope {
                keys.retain(|key| authorize_key(key, scope).is_ok());
            }
            session.add(keys);
        }
        Ok(WatchRequest::Remove(keys)) => session.remove(keys.into_vec()),
        _ => {
            server.metrics.refused_malformed.increment();
            return None;
        }
    }
    Some(())
}
