//! What a linked node asks: read within its limits, and handed to who answers it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::auth::scope::TicketScope;
use super::bootstrap::messages;
use super::contacts::Trouble;
use super::link::registry::Links;
use super::link::stream::FrameStream;
use super::link::{END_BYTES_MAX, Link, code, kind};
use crate::codec::FRAME_BYTES_MAX;
use crate::engine::transport::{Incoming, TransportError};

/// How long a peer may take to send a request that it has begun, and to take in an answer.
const READ_MAX: Duration = Duration::from_millis(10_000);
const REPLY_MAX: Duration = Duration::from_millis(10_000);

/// How late this voter may notice that a ticket has expired.
const EXPIRY_CHECK_MAX: Duration = Duration::from_secs(60);

/// How late a peer may learn that the log of this voter has grown.
const TELL_EVERY: Duration = Duration::from_millis(1_000);

/// Serves the peer until the connection ends.
pub(super) async fn run(links: Arc<Links>, link: Arc<Link>) {
    let gone = CancellationToken::new();
    while let Ok(incoming) = link.connection.incoming().await {
        let (links_, link, gone) = (links.clone(), link.clone(), gone.clone());
        links.spawn(async move {
            let answering = answer(&links_, &link, incoming);
            if let Some(Err(error)) = gone.run_until_cancelled(answering).await {
                count(&links_, &error);
                tracing::debug!(peer = %link.peer, %error, "not answered");
            }
        });
    }
    if !link.peer.is_voter() {
        // What an observer asked for ends with its link, or by linking anew it could have any
        // number of requests under way. The requests of voters are few and come to an end.
        gone.cancel();
    }
    let closed = link.connection.closed().await;
    if !links.remove(&link) {
        return;
    }
    let is_well = matches!(
        closed.code,
        Some(code::SHUTDOWN | code::REPLACED | code::JOINED)
    );
    match link.peer.name() {
        Some(name) => {
            if !is_well {
                tracing::warn!(voter = name, %closed, "lost the link to a voter");
            }
            links.outages.note(name, Trouble::Lost(closed));
        }
        None => tracing::debug!(peer = %link.peer, %closed, "link lost"),
    }
}

/// Tells a peer how far the log of this voter is, also if there is nothing else to say. Followers
/// rarely talk to each other. One that knows no better would vote with a disk that was put back
/// from a copy.
pub(super) async fn tell_synced(link: Arc<Link>) {
    let tell = async {
        loop {
            tokio::time::sleep(TELL_EVERY).await;
            if link.synced.has_news() {
                // A link that does not answer is closed by the transport.
                let _ = timeout(READ_MAX, link.ask(kind::PING, Vec::new())).await;
            }
        }
    };
    tokio::select! {
        _ = link.connection.closed() => {}
        () = tell => {}
    }
}

/// Closes the link of an observer when its ticket expires.
pub(super) async fn end_with_ticket(links: Arc<Links>, link: Arc<Link>, scope: TicketScope) {
    let expires = async {
        // The wall clock may be set meanwhile.
        while let Some(left) = scope.time_left(links.config.clock.now_ms()) {
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left.min(EXPIRY_CHECK_MAX)).await;
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        _ = link.connection.closed() => {}
        () = expires => link.connection.close(code::REFUSED, "the ticket has expired"),
    }
}

async fn answer(
    links: &Arc<Links>,
    link: &Link,
    mut incoming: Incoming,
) -> Result<(), TransportError> {
    let read = incoming.read(FRAME_BYTES_MAX + END_BYTES_MAX, Some(&link.budget));
    let read = timeout(READ_MAX, read).await;
    let (mut frame, charge) = read.unwrap_or(Err(TransportError::TimedOut))?;
    let Some(kind @ kind::REQUEST..=kind::PING) = frame.pop() else {
        // Such a frame does not tell how far the peer's log is synced.
        return Err(TransportError::Malformed("a frame of an unknown kind"));
    };
    link.synced.hear(&mut frame)?;
    // Proposals of a voter that wait here must not stand in the way of its Raft messages, by which
    // they are committed.
    let is_voter = link.peer.is_voter();
    let charge = charge.filter(|_| !is_voter);
    let mut reply = match kind {
        kind::PING => Vec::new(),
        kind::QUESTION => messages::answer(links, &link.peer, &frame),
        // A request or a stream.
        _ => {
            // Nobody is there yet, or the two are not in one network: the peer hears a reset.
            let is_within_network = link.is_within_network(links.is_voter());
            let handler = links.handler().filter(|_| is_within_network);
            let handler = handler.ok_or(TransportError::Reset)?;
            if kind == kind::STREAM {
                let stream = incoming.into_stream()?;
                let stream = FrameStream::new(stream, link.synced.clone(), link.budget.clone());
                handler.stream(link.peer.clone(), stream).await;
                return Ok(());
            }
            handler.answer(link.peer.clone(), frame).await
        }
    };
    drop(charge);
    link.synced.tell(&mut reply);
    let bytes = reply.len();
    let charged = || {
        link.budget
            .take(bytes)
            .ok_or(TransportError::OverBudget { bytes })
    };
    let reply_charge = (!is_voter).then(charged).transpose()?;
    let sent = timeout(REPLY_MAX, incoming.reply(reply)).await;
    drop(reply_charge);
    sent.unwrap_or(Err(TransportError::TimedOut))
}

fn count(links: &Links, error: &TransportError) {
    let counts = &links.config.counts;
    match error {
        TransportError::OverBudget { .. } | TransportError::FrameTooLarge { .. } => {
            counts.refused_bytes.one();
        }
        TransportError::Malformed(_) => counts.refused_malformed.one(),
        _ => {}
    }
}
