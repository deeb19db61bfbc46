//! Runs the handshake (see `link::handshake`) on a connection, as dialer or acceptor.
//!
//! A connection becomes a link only after mutual authentication and after the peer has passed the
//! checks for a rolled-back disk, a duplicate process and a different cluster. Handshakes are
//! bounded in number and duration, so unauthenticated peers cannot exhaust this node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{Semaphore, SetOnce};
use tokio::time::{Instant, timeout};

use super::auth::proof::{ChannelBinding, ProofKeys};
use super::auth::scope::TicketScope;
use super::auth::ticket::Ticket;
use super::contacts::{Contact, LinkError};
use super::identity::Member;
use super::limits::{HEARTBEAT_STREAMS, budget, client_requests_max};
use super::link::handshake::{
    HELLO_BYTES_MAX, Hello, PeerInfo, Welcome, decode_response, encode_response,
};
use super::link::registry::Links;
use super::link::stream::SyncTracker;
use super::link::{Link, Peer, code};
use super::refusal::Refusal;
use super::{VoterStore, rollback, serve};
use crate::engine::transport::{Connection, NO_ADDRESS, PeerKey, TransportError};
use crate::id::{NetworkId, NodeId};
use crate::sync::lock;

/// Time limit for the whole handshake.
const HELLO_TIMEOUT: Duration = Duration::from_millis(3_000);

/// How long a refused connection stays open so that the peer can read the reason.
const REFUSAL_LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long an existing link may take to respond to a ping when another process presents the same
/// voter ID. This delays the link to a restarted voter.
const DUPLICATE_PING_TIMEOUT: Duration = Duration::from_millis(700);

/// A connection attempt that is younger than this is not repeated when another link waits for it.
const FRESH_ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);

/// Accepts connections until the transport closes.
pub(super) async fn run_acceptor(links: Arc<Links>) {
    while let Some(connection) = links.config.transport.accept().await {
        // TLS has already authenticated the key. Voters have their own pool, which
        // unauthenticated peers cannot exhaust.
        let [unauthenticated_pool, voter_pool] = &links.handshake_pools;
        let pending = if links.contacts.is_voter_key(connection.remote_key()) {
            voter_pool.acquire()
        } else {
            unauthenticated_pool.acquire()
        };

        let task_links = links.clone();
        links.context.spawn(async move {
            let accepting = async {
                let reason = match timeout(HELLO_TIMEOUT, accept(&task_links, &connection)).await {
                    Ok(Ok(())) => return true,
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "the handshake timed out".into(),
                };

                let key = connection.remote_key();
                let addr = connection.remote_addr();
                tracing::debug!(?key, ?addr, %reason, "not admitted");

                // Closing immediately could discard the refusal before the peer has read it.
                let _ = timeout(REFUSAL_LINGER_TIMEOUT, connection.closed()).await;
                false
            };

            let is_admitted = pending.run_until_evicted(accepting).await == Some(true);
            if !is_admitted {
                connection.close(code::REFUSED, "not admitted");
            }
        });
    }
}

/// Runs the acceptor's side of the handshake.
async fn accept(links: &Arc<Links>, connection: &Arc<dyn Connection>) -> Result<(), LinkError> {
    let binding = ChannelBinding {
        exported: connection.channel_binding()?,
        dialer: connection.remote_key().0,
        acceptor: links.config.transport.local_key().0,
    };

    let mut incoming = connection.incoming().await?;
    let (hello, _) = incoming.read(HELLO_BYTES_MAX, None).await?;
    let response = handle_hello(links, connection, &hello, &binding).await;
    if let Err(refusal) = &response {
        record_refusal(links, refusal);
    }

    incoming.reply(encode_response(&response)).await?;
    response?;
    Ok(())
}

/// Verifies the hello against each accepted secret. Returns it with the keys that matched.
fn authenticate(
    links: &Links,
    hello: &[u8],
    binding: &ChannelBinding,
) -> Result<(Hello, ProofKeys), Refusal> {
    for keys in &links.keys {
        match Hello::authenticate(hello, keys, binding) {
            Err(Refusal::WrongSecret) => {}
            result => return result,
        }
    }

    Err(Refusal::WrongSecret)
}

/// Authenticates and validates the dialer, registers the link, and builds the response.
async fn handle_hello(
    links: &Arc<Links>,
    connection: &Arc<dyn Connection>,
    hello: &[u8],
    binding: &ChannelBinding,
) -> Result<Welcome, Refusal> {
    let (hello, keys) = authenticate(links, hello, binding)?;

    // Only voters accept connections.
    if !links.local.is_voter() {
        return Err(Refusal::NotAVoter);
    }

    if let Some(cause) = links.local.retirement() {
        // No `Refusal` carries this cause, so the reason for closing the connection does.
        connection.close(cause.close_code(), &cause.to_string());
        return Err(Refusal::NotReady);
    }

    // Knowing the secret is not enough to be a voter: the TLS key must match the claimed name.
    if let Some(voter) = &hello.info.voter
        && !links
            .voter_keys(&voter.name)
            .contains(&connection.remote_key())
    {
        return Err(Refusal::NotAVoter);
    }

    // A ticket's scope applies only to an observer.
    let is_observer = hello.info.voter.is_none();
    let presented_scope = hello.scope()?;
    let scope = if is_observer { presented_scope } else { None };
    if let Some(scope) = &scope {
        check_ticket(links, scope)?;
    }
    if is_observer && let Some(refusal) = links.split_brain.refusal_for_observers(&links.outages) {
        return Err(refusal);
    }

    let local_info = links.local.info();
    let kind = hello.kind;
    let advertised_network = local_info.network;
    let mut peer = validate_peer(links, hello.info, connection.remote_key()).await?;
    peer.scope = scope;

    let welcome = Welcome::new(&keys, kind, binding, local_info).ok_or(Refusal::NotReady)?;
    let dialer = peer.id;
    establish_link(links, peer, connection, dialer, advertised_network)?;
    Ok(welcome)
}

/// Checks that the ticket has neither expired nor been revoked.
fn check_ticket(links: &Links, scope: &TicketScope) -> Result<(), Refusal> {
    if scope.time_left(links.config.clock.now_ms()) == Some(Duration::ZERO) {
        return Err(Refusal::Expired);
    }

    let handler = links.handler().ok_or(Refusal::NotReady)?;
    let name = scope.ticket_name();
    if handler.is_revoked(name).ok_or(Refusal::NotReady)? {
        Err(Refusal::Revoked { name: name.into() })
    } else {
        Ok(())
    }
}

/// Authenticates a ticket that a client presents without establishing a link.
pub(crate) fn check_presented_ticket(links: &Links, ticket: &Ticket) -> Result<(), Refusal> {
    let handler = links.handler().ok_or(Refusal::NotReady)?;

    let scope = ticket.scope();
    let encoded = scope.encode();
    let is_authentic = links
        .keys
        .iter()
        .any(|keys| keys.verify_ticket_key(&encoded, &ticket.key));
    if !is_authentic {
        return Err(Refusal::WrongSecret);
    }

    check_ticket(links, scope)?;
    handler.on_ticket_used(scope);
    Ok(())
}

/// The paths by which a dial may reach a voter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// Any path to a holder of the voter's key, including the relay.
    Any,
    /// Only the voter's address.
    Direct,
}

/// Dials each address of `contact` in turn until one completes the handshake. Returns the ID of the
/// voter that has answered.
pub(super) async fn dial(
    links: &Arc<Links>,
    contact: &Contact,
    route: Route,
) -> Result<NodeId, LinkError> {
    let unresponsive = || LinkError::Unresponsive {
        addr: contact.addr.clone(),
    };

    let (mut addresses, resolve_error) = links.contacts.resolver.resolve(&contact.addr).await;
    // A voter's host name may resolve only inside its private network. The relay can still reach it
    // by key.
    if addresses.is_empty() && route == Route::Any && links.config.transport.has_relay() {
        addresses.push(NO_ADDRESS);
    }

    let mut last_error = unresponsive();
    for address in addresses {
        let connected = match route {
            Route::Any => connect(links, contact.key, address).await,
            Route::Direct => {
                links
                    .config
                    .transport
                    .dial_direct(contact.key, address)
                    .await
            }
        };
        let connection = match connected {
            Ok(connection) => connection,
            Err(error) => {
                last_error = match error {
                    TransportError::TimedOut => unresponsive(),
                    TransportError::Handshake { .. } => LinkError::KeyMismatch {
                        addr: contact.addr.clone(),
                    },
                    error => error.into(),
                };
                continue;
            }
        };

        let hello = send_only_hello(links, &contact.name, &connection);
        last_error = match timeout(HELLO_TIMEOUT, hello).await {
            Ok(Ok(voter)) => return Ok(voter),
            Ok(Err(error)) => error,
            Err(_) => unresponsive(),
        };

        // The acceptor may already have registered the link, so send it the reason for closing.
        let reason = last_error.to_string();
        match last_error {
            // This voter has found the acceptor's disk stale. If this voter has retired, it was
            // itself refused instead, and the number says nothing about the acceptor's disk.
            LinkError::Refused(Refusal::RolledBack { expected, .. })
                if links.local.retirement().is_none() =>
            {
                rollback::refuse_stale_disk(&*connection, expected);
            }
            LinkError::Refused(Refusal::NotReady) => connection.close(code::JOINED, &reason),
            _ => connection.close(code::REFUSED, &reason),
        }
    }

    // If the lookup failed or is still pending, the dial had only cached addresses or none, so the
    // lookup is the better explanation for a missing response.
    Err(match (resolve_error, last_error) {
        (Some(reason), LinkError::Unresponsive { addr }) => LinkError::Resolve { addr, reason },
        (_, last_error) => last_error,
    })
}

/// Connects to a voter.
///
/// An attempt that got no response repeats its packet only after a second or more, which can be
/// too late for the vetting of a link. Whenever a new link waits for this voter, a further attempt
/// therefore starts beside the earlier ones, and the first result counts.
async fn connect(
    links: &Links,
    key: PeerKey,
    address: SocketAddr,
) -> Result<Arc<dyn Connection>, TransportError> {
    let mut redials = links.redials.subscribe();
    let attempt = || links.config.transport.dial(key, address);
    let mut attempts = FuturesUnordered::from_iter([attempt()]);
    let mut attempted_at = Instant::now();

    loop {
        tokio::select! {
            biased;
            result = attempts.select_next_some() => return result,
            _ = redials.changed() => {}
        }

        if attempted_at.elapsed() >= FRESH_ATTEMPT_INTERVAL {
            attempts.push(attempt());
            attempted_at = Instant::now();
        }
    }
}

/// Runs the handshake, unless this is an observer that another dial links to the voter `name`.
///
/// A voter keeps only an observer's newest link, so a second one would cut off the requests on the
/// first. Even the dial of an outdated address can succeed, once the transport knows the new one.
async fn send_only_hello(
    links: &Arc<Links>,
    name: &str,
    connection: &Arc<dyn Connection>,
) -> Result<NodeId, LinkError> {
    if links.local.is_voter() {
        return send_hello(links, connection).await;
    }

    let turn = Arc::clone(lock(&links.hello_turns).entry(name.into()).or_default());
    let _turn = turn.lock().await;
    match links.peer_named(name) {
        Some(voter) => Ok(voter.id),
        None => send_hello(links, connection).await,
    }
}

/// Runs the dialer's side of the handshake, and returns the acceptor's ID.
async fn send_hello(
    links: &Arc<Links>,
    connection: &Arc<dyn Connection>,
) -> Result<NodeId, LinkError> {
    let binding = ChannelBinding {
        exported: connection.channel_binding()?,
        dialer: links.config.transport.local_key().0,
        acceptor: connection.remote_key().0,
    };

    let local_info = links.local.info();
    let advertised_network = local_info.network;
    let keys = links.keys.first().ok_or(Refusal::NotAVoter)?;
    let hello = Hello::new(keys, &binding, local_info).ok_or(Refusal::NotAVoter)?;
    let response = connection
        .request(hello.to_bytes(), HELLO_BYTES_MAX)
        .await?;
    let response =
        decode_response(&response).map_err(|error| Refusal::Malformed(error.to_string()))?;

    // A refusal as an old copy may be a false alarm, because a frame on another link can overtake
    // the hello and report a higher record number. Only the local log can confirm a rollback. If it
    // does, `is_own_disk_current` retires this voter; otherwise the dial is retried.
    if let Err(Refusal::RolledBack { expected, .. }) = response
        && rollback::is_own_disk_current(links, expected)
    {
        return Err(Refusal::NotReady.into());
    }

    let welcome = response?;
    welcome.check(keys, hello.kind, &binding)?;

    let acceptor = welcome.info.voter.as_ref();
    let peer_synced = acceptor.map_or(0, |voter| voter.synced);
    let peer = validate_peer(links, welcome.info, connection.remote_key()).await?;
    let peer_id = peer.id;
    let store = store_for(links, &peer, advertised_network);
    establish_link(
        links,
        peer,
        connection,
        links.local.id(),
        advertised_network,
    )?;

    // Only the dialer records the peer's number during the handshake, because the peer has already
    // admitted it. The acceptor learns the number from the first frame. A rolled-back voter must
    // record nothing: each update appends a log record, which would eventually make its disk look
    // current.
    if let Some(store) = store {
        store.record_peer_synced(peer_id, peer_synced);
    }
    Ok(peer_id)
}

/// Rejects a voter whose disk was rolled back or whose ID is in use by another live process.
async fn validate_peer(links: &Arc<Links>, info: PeerInfo, key: PeerKey) -> Result<Peer, Refusal> {
    let incarnation = info.incarnation;
    let mut peer = Peer {
        id: NodeId::of_key(&key.0),
        incarnation,
        network: info.network,
        level: info.level,
        voter: None,
        scope: None,
    };

    if let Some(voter) = info.voter {
        rollback::check_peer_disk(links, &voter, incarnation)?;
        if voter.id == links.local.id() || has_live_duplicate(links, voter.id, incarnation).await {
            return Err(Refusal::Duplicate);
        }

        peer.id = voter.id;
        peer.voter = Some(Member {
            id: voter.id,
            name: voter.name,
            addr: voter.addr,
            key,
        });
    }

    Ok(peer)
}

/// Returns whether a different process with this voter ID is linked and responds to a ping. A
/// process that does not respond is presumed dead, and its link is replaced.
async fn has_live_duplicate(links: &Links, voter: NodeId, incarnation: u64) -> bool {
    let Some(old) = links
        .link(voter)
        .filter(|old| old.peer.incarnation != incarnation)
    else {
        return false;
    };

    timeout(DUPLICATE_PING_TIMEOUT, old.ping()).await == Ok(true)
}

/// Returns the store that tracks this peer's synced record number. `None` if the peer is an
/// observer, which has no log and could send any number, or if this voter has not bootstrapped and
/// therefore cannot validate others.
fn store_for(
    links: &Links,
    peer: &Peer,
    advertised_network: Option<NetworkId>,
) -> Option<Arc<dyn VoterStore>> {
    if peer.is_voter() && advertised_network.is_some() {
        links.local.store()
    } else {
        None
    }
}

/// Registers the connection as the link to its peer and spawns the tasks that serve it.
fn establish_link(
    links: &Arc<Links>,
    peer: Peer,
    connection: &Arc<dyn Connection>,
    dialer: NodeId,
    advertised_network: Option<NetworkId>,
) -> Result<(), Refusal> {
    let store = store_for(links, &peer, advertised_network);
    let link = Arc::new(Link {
        sync_tracker: Arc::new(SyncTracker::new(store, peer.id)),
        vetted: SetOnce::new(),
        budget: budget(peer.is_voter(), &links.observer_pool),
        peer: Arc::new(peer),
        connection: connection.clone(),
        dialer,
        advertised_network,
        opened_at: Instant::now(),
        client_permits: Semaphore::new(client_requests_max(links.local.is_voter())),
        heartbeat_permits: Semaphore::new(HEARTBEAT_STREAMS),
    });

    // `add` runs the checks that need the link table: the cluster ID, the feature level and the
    // observer limit.
    if let Err(refusal) = links.add(&link) {
        // Record the mismatch on the accepting side too. This voter may be unable to dial the peer,
        // yet must detect a split brain promptly.
        if let (Refusal::NetworkMismatch { .. }, Some(name)) = (&refusal, link.peer.name())
            && links.peer_named(name).is_none()
        {
            links.outages.record(name, refusal.clone().into());
        }
        return Err(refusal);
    }

    if links.local.is_voter() && link.peer.is_voter() {
        let sync_reports = rollback::run_sync_reports(link.clone());
        links.context.spawn(sync_reports);
    }
    if link.is_between_voters() {
        let vetting = rollback::run_vetting(links.clone(), link.clone());
        links.context.spawn(vetting);
    }

    if let Some(scope) = &link.peer.scope {
        let expiry = serve::close_on_ticket_expiry(links.clone(), link.clone(), scope.clone());
        links.context.spawn(expiry);

        if let Some(handler) = links.handler() {
            // Check again: a revocation between the first check and the registration would have
            // missed this link.
            if handler.is_revoked(scope.ticket_name()) == Some(true) {
                link.connection
                    .close(code::REFUSED, "the ticket was revoked");
            }
            handler.on_ticket_used(scope);
        }
    }

    links.context.spawn(serve::run(links.clone(), link));
    Ok(())
}

/// Counts a refused handshake in the metric for its cause.
fn record_refusal(links: &Links, refusal: &Refusal) {
    let metrics = &links.config.metrics;
    let counter = match refusal {
        Refusal::WrongSecret | Refusal::Expired | Refusal::Revoked { .. } => {
            &metrics.refused_secret
        }
        Refusal::UnknownVersion { .. }
        | Refusal::Malformed(_)
        | Refusal::NotAVoter
        | Refusal::NetworkMismatch { .. } => &metrics.refused_incompatible,
        Refusal::RolledBack { .. } | Refusal::Duplicate => &metrics.refused_old_disk,
        Refusal::TooManyObservers { .. } => &metrics.refused_observer_links,
        Refusal::NotReady => &metrics.refused_not_ready,
    };
    counter.increment();
}
