//! Admission over a connection, both sides.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::auth::proof::{AdmissionKeys, Binding};
use super::auth::scope::TicketScope;
use super::auth::ticket::Ticket;
use super::contacts::{Contact, Trouble};
use super::identity::Member;
use super::limits::{REQUESTS_OF_OBSERVER_MAX, REQUESTS_OF_PROGRAMS_MAX, budget};
use super::link::handshake::{
    About, HELLO_BYTES_MAX, Hello, Welcome, answer_from_bytes, answer_to_bytes,
};
use super::link::registry::Links;
use super::link::stream::SyncedRecords;
use super::link::{Link, Peer, code};
use super::refusal::Refusal;
use super::{VoterStore, serve};
use crate::engine::transport::{Connection, NO_ADDRESS, PeerKey, TransportError};
use crate::id::{NetworkId, NodeId};

/// How long admission may take, from the first byte to the last.
const ADMISSION: Duration = Duration::from_millis(3_000);

/// How long a refused peer is given to read why.
const FAREWELL: Duration = Duration::from_millis(500);

/// How long a linked process may take to show that it lives. A restarted voter waits this long.
const DUPLICATE_PING_TIMEOUT: Duration = Duration::from_millis(700);

/// Accepts connections until the transport closes.
pub(super) async fn accept_all(links: Arc<Links>) {
    while let Some(connection) = links.config.transport.accept().await {
        // TLS has proved the key: strangers cannot use up the places of voters.
        let is_voter = links.contacts.is_voter_key(connection.remote_key());
        let place = links.places[usize::from(is_voter)].take();
        let accepting = links.clone();
        links.spawn(async move {
            let admission = async {
                let refused = match timeout(ADMISSION, accept(&accepting, &connection)).await {
                    Ok(Ok(())) => return true,
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "admission took too long".into(),
                };
                let (key, addr) = (connection.remote_key(), connection.remote_addr());
                tracing::debug!(?key, ?addr, %refused, "not admitted");
                // What was sent must arrive before the connection goes.
                let _ = timeout(FAREWELL, connection.closed()).await;
                false
            };
            if place.hold(admission).await != Some(true) {
                connection.close(code::REFUSED, "not admitted");
            }
        });
    }
}

/// The acceptor's side.
async fn accept(links: &Arc<Links>, connection: &Arc<dyn Connection>) -> Result<(), Trouble> {
    let binding = Binding {
        exported: connection.binding()?,
        dialer: connection.remote_key().0,
        acceptor: links.config.transport.local_key().0,
    };
    let mut incoming = connection.incoming().await?;
    let (hello, _) = incoming.read(HELLO_BYTES_MAX, None).await?;
    let answer = welcome(links, connection, &hello, &binding).await;
    if let Err(refusal) = &answer {
        count(links, refusal);
    }
    incoming.reply(answer_to_bytes(&answer)).await?;
    Ok(answer.map(drop)?)
}

/// What the dialer says, and the keys that it has proved to hold.
fn admitted(
    links: &Links,
    hello: &[u8],
    binding: &Binding,
) -> Result<(Hello, AdmissionKeys), Refusal> {
    for keys in &links.keys {
        match Hello::admit(hello, keys, binding) {
            Err(Refusal::WrongSecret) => {}
            admitted => return admitted,
        }
    }
    Err(Refusal::WrongSecret)
}

async fn welcome(
    links: &Arc<Links>,
    connection: &Arc<dyn Connection>,
    hello: &[u8],
    binding: &Binding,
) -> Result<Welcome, Refusal> {
    let (hello, keys) = admitted(links, hello, binding)?;
    // Nobody links an observer.
    if !links.is_voter() {
        return Err(Refusal::NotAVoter);
    }
    if let Some(voter) = &hello.about.voter
        && !links
            .keys_of(&voter.name)
            .contains(&connection.remote_key())
    {
        return Err(Refusal::NotAVoter);
    }
    let scope = hello.scope()?.filter(|_| hello.about.voter.is_none());
    if let Some(scope) = &scope {
        check_ticket(links, scope)?;
    }
    if hello.about.voter.is_none()
        && let Some(refusal) = links.split_brain.refuses_observers(&links.outages)
    {
        return Err(refusal);
    }
    let about = links.about();
    let (kind, told) = (hello.kind, about.network);
    let mut peer = judge(links, hello.about, connection.remote_key()).await?;
    peer.scope = scope;
    let welcome = Welcome::new(&keys, kind, binding, about).ok_or(Refusal::NotReady)?;
    let dialer = peer.id;
    link_up(links, peer, connection, dialer, told)?;
    Ok(welcome)
}

/// Whether this voter accepts a ticket with this scope now.
fn check_ticket(links: &Links, scope: &TicketScope) -> Result<(), Refusal> {
    if scope.time_left(links.config.clock.now_ms()) == Some(Duration::ZERO) {
        return Err(Refusal::Expired);
    }
    let handler = links.handler().ok_or(Refusal::NotReady)?;
    let name = scope.ticket_name();
    if handler.is_revoked(name) {
        Err(Refusal::Revoked { name: name.into() })
    } else {
        Ok(())
    }
}

/// Whether this voter accepts a ticket that a client shows without a link.
pub(crate) fn check_shown_ticket(links: &Links, ticket: &Ticket) -> Result<(), Refusal> {
    let handler = links.handler().ok_or(Refusal::NotReady)?;
    let scope = ticket.scope();
    let encoded = scope.encode();
    let mut keys = links.keys.iter();
    if !keys.any(|keys| keys.has_made(&encoded, &ticket.key)) {
        return Err(Refusal::WrongSecret);
    }
    check_ticket(links, scope)?;
    handler.ticket_used(scope);
    Ok(())
}

/// The dialer's side.
pub(super) async fn dial(links: &Arc<Links>, at: &Contact) -> Result<(), Trouble> {
    let silent = || Trouble::Silent {
        addr: at.addr.clone(),
    };
    let (mut addresses, unresolved) = links.contacts.resolver.resolve(&at.addr).await;
    // A voter's name may resolve only inside its own network.
    if addresses.is_empty() && links.config.transport.has_relay() {
        addresses.push(NO_ADDRESS);
    }
    let mut last = silent();
    for address in addresses {
        let connection = match links.config.transport.dial(at.key, address).await {
            Ok(connection) => connection,
            Err(error) => {
                last = match error {
                    TransportError::TimedOut => silent(),
                    TransportError::Handshake { .. } => Trouble::OtherKey {
                        addr: at.addr.clone(),
                    },
                    error => error.into(),
                };
                continue;
            }
        };
        last = match timeout(ADMISSION, ask(links, &connection)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(trouble)) => trouble,
            Err(_) => silent(),
        };
        // The other side may have taken this link for a good one: it learns why it is not.
        let code = match last {
            Trouble::Refused(Refusal::NotReady) => code::JOINED,
            _ => code::REFUSED,
        };
        connection.close(code, &last.to_string());
    }
    Err(match (unresolved, last) {
        (Some(reason), Trouble::Silent { addr }) => Trouble::Resolve { addr, reason },
        (_, last) => last,
    })
}

async fn ask(links: &Arc<Links>, connection: &Arc<dyn Connection>) -> Result<(), Trouble> {
    let binding = Binding {
        exported: connection.binding()?,
        dialer: links.config.transport.local_key().0,
        acceptor: connection.remote_key().0,
    };
    let about = links.about();
    let told = about.network;
    let keys = links.keys.first().ok_or(Refusal::NotAVoter)?;
    let hello = Hello::new(keys, &binding, about).ok_or(Refusal::NotAVoter)?;
    let answer = connection
        .request(hello.to_bytes(), HELLO_BYTES_MAX)
        .await?;
    let answer = answer_from_bytes(&answer);
    let answer = answer.map_err(|error| Refusal::Malformed(error.to_string()))?;
    if let Err(Refusal::Restored { had, .. }) = answer {
        // Only this voter knows what it has: another link may have overtaken its hello.
        if links.store().is_some_and(|store| store.synced() >= had) {
            return Err(Refusal::NotReady.into());
        }
        links.split_brain.has_old_disk.cancel();
    }
    let welcome = answer?;
    welcome.check(keys, hello.kind, &binding)?;
    let voter = welcome.about.voter.as_ref();
    let synced = voter.map_or(0, |voter| voter.synced);
    let peer = judge(links, welcome.about, connection.remote_key()).await?;
    let (id, store) = (peer.id, store_for(links, &peer, told));
    link_up(links, peer, connection, links.me(), told)?;
    // Only the dialer notes this at once, since the peer has admitted it already. The other side
    // learns it from the first frame. A disk that was put back from a copy is refused, and must not
    // note anything: each note is a record, so the disk would seem to be newer after a while.
    if let Some(store) = store {
        store.note_peer(id, synced);
    }
    Ok(())
}

/// Whether this node and the one that says this may be linked.
async fn judge(links: &Arc<Links>, about: About, key: PeerKey) -> Result<Peer, Refusal> {
    let start = about.start;
    let mut peer = Peer {
        id: NodeId::of_key(&key.0),
        start,
        network: about.network,
        level: about.level,
        voter: None,
        scope: None,
    };
    if let Some(voter) = about.voter {
        let had = links.store().map_or(0, |store| store.peer_synced(voter.id));
        // The same process may have told a newer number on the link that this one replaces. A
        // machine that was put back with its memory loses that link first.
        let is_linked = |link: Arc<Link>| link.peer.start == start;
        if voter.synced < had && !links.link(voter.id).is_some_and(is_linked) {
            let has = voter.synced;
            return Err(Refusal::Restored { has, had });
        }
        if voter.id == links.me() || lives_elsewhere(links, voter.id, start).await {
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

/// Whether another process with this voter id is linked and answers. If it does not, it has died,
/// and its link gives way.
async fn lives_elsewhere(links: &Links, voter: NodeId, start: u64) -> bool {
    let Some(old) = links.link(voter).filter(|old| old.peer.start != start) else {
        return false;
    };
    timeout(DUPLICATE_PING_TIMEOUT, old.ping()).await == Ok(true)
}

/// The store that remembers how many records this peer has synced. `None` for an observer, which
/// has no log and could send any number. Also `None` while this voter waits for its first start:
/// then it cannot judge others.
fn store_for(links: &Links, peer: &Peer, told: Option<NetworkId>) -> Option<Arc<dyn VoterStore>> {
    links.store().filter(|_| peer.is_voter() && told.is_some())
}

/// Makes the connection the link to its peer, and serves what the peer asks on it.
fn link_up(
    links: &Arc<Links>,
    peer: Peer,
    connection: &Arc<dyn Connection>,
    dialer: NodeId,
    told: Option<NetworkId>,
) -> Result<(), Refusal> {
    let store = store_for(links, &peer, told);
    let link = Arc::new(Link {
        synced: Arc::new(SyncedRecords::new(store, peer.id)),
        budget: budget(peer.is_voter(), &links.of_observers),
        peer: Arc::new(peer),
        connection: connection.clone(),
        dialer,
        told,
        requests: Semaphore::new(if links.is_voter() {
            REQUESTS_OF_PROGRAMS_MAX
        } else {
            REQUESTS_OF_OBSERVER_MAX
        }),
    });
    if let Err(refusal) = links.add(&link) {
        // This voter may not reach the other one, and must know it soon: see `one_network.rs`.
        if let (Refusal::OtherNetwork { .. }, Some(name)) = (&refusal, link.peer.name())
            && links.peer_named(name).is_none()
        {
            links.outages.note(name, refusal.clone().into());
        }
        return Err(refusal);
    }
    if links.is_voter() && link.peer.is_voter() {
        links.spawn(serve::tell_synced(link.clone()));
    }
    if let Some(scope) = &link.peer.scope {
        links.spawn(serve::end_with_ticket(
            links.clone(),
            link.clone(),
            scope.clone(),
        ));
        if let Some(handler) = links.handler() {
            // It may have been revoked after it was checked, and before the link was known.
            if handler.is_revoked(scope.ticket_name()) {
                link.connection
                    .close(code::REFUSED, "the ticket was revoked");
            }
            handler.ticket_used(scope);
        }
    }
    links.spawn(serve::run(links.clone(), link));
    Ok(())
}

fn count(links: &Links, refusal: &Refusal) {
    let counts = &links.config.counts;
    let counted = match refusal {
        Refusal::WrongSecret | Refusal::Expired | Refusal::Revoked { .. } => &counts.refused_secret,
        Refusal::UnknownVersion { .. }
        | Refusal::Malformed(_)
        | Refusal::NotAVoter
        | Refusal::OtherNetwork { .. } => &counts.refused_incompatible,
        Refusal::Restored { .. } | Refusal::Duplicate => &counts.refused_old_disk,
        Refusal::Crowded { .. } => &counts.refused_observer_links,
        Refusal::NotReady => &counts.refused_not_ready,
    };
    counted.one();
}
