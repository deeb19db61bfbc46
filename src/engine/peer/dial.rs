//! Keeps a link to each voter up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::admission;
use super::contacts::{Contact, Trouble};
use super::link::registry::Links;
use super::refusal::Refusal;
use crate::id::NodeId;

/// Pauses between attempts to link a voter, in milliseconds: the first, and the longest of a voter
/// and of an observer. Each is twice the one before, and at least as long as the attempt.
/// There may be thousands of observers: a voter that is too busy to answer must get less to do.
const REDIAL_MS: u64 = 20;
const VOTER_REDIAL_MS_MAX: u64 = 500;
const OBSERVER_REDIAL_MS_MAX: u64 = 4_000;

/// The same after a refusal that will not go away by itself.
const REDIAL_REFUSED_MS: u64 = 2_500;

/// How long an observer waits before it dials one more voter. One link is enough to begin with, and
/// a crowd of observers that start at once must not make three handshakes each.
const DIAL_ANOTHER_AFTER: Duration = Duration::from_millis(250);

/// Of two voters that lost their link, one lets the other dial first.
const GIVE_WAY: Duration = Duration::from_millis(50);

/// How long [`link_voter`] waits for a dial.
const DIAL_WAIT: Duration = Duration::from_millis(500);

/// Dials every voter that this node knows of, now or later: a voter all at once, an observer one
/// after the other, in random order.
pub(super) async fn dial_all(links: Arc<Links>) {
    let mut places = links.contacts.places.subscribe();
    let mut dialed = BTreeSet::from([links.identity().borrow().name.clone()]);
    loop {
        let mut known: Vec<_> = places.borrow_and_update().keys().cloned().collect();
        known.retain(|name| dialed.insert(name.clone()));
        known.sort_by_cached_key(|_| links.random());
        for name in known {
            links.spawn(keep_linked(links.clone(), name));
            if !links.is_voter() {
                pause_before_next_dial().await;
            }
        }
        if places.changed().await.is_err() {
            return;
        }
    }
}

/// An observer waits before it dials one more voter. A short process has ended by then.
async fn pause_before_next_dial() {
    loop {
        let began = Instant::now();
        sleep(DIAL_ANOTHER_AFTER).await;
        // If this took much longer, this machine is busy, and the process had no time to end.
        if began.elapsed() < 2 * DIAL_ANOTHER_AFTER {
            return;
        }
    }
}

/// Tries once to link a voter at an address that this node may not know yet. A dial that takes
/// longer than the caller waits goes on, so that the next call finds a distant voter linked.
pub(crate) async fn link_voter(links: &Arc<Links>, name: &str, addr: &str) -> Result<(), Trouble> {
    let mut last = Refusal::NotAVoter.into();
    for key in links.keys_of(name) {
        let (name, addr) = (name.to_owned(), addr.to_owned());
        let silent = Trouble::Silent { addr: addr.clone() };
        let (contact, dialer) = (Contact { name, addr, key }, links.clone());
        let (done, dialed) = oneshot::channel();
        links.spawn(async move { drop(done.send(admission::dial(&dialer, &contact).await)) });
        last = match timeout(DIAL_WAIT, dialed).await {
            Ok(Ok(Ok(()))) => return Ok(()),
            Ok(Ok(Err(trouble))) => trouble,
            Ok(Err(_)) | Err(_) => silent,
        };
    }
    Err(last)
}

/// Resolves when a voter is linked. Until then, an observer has nobody to ask.
pub(crate) async fn until_voter_linked(links: &Links) {
    let mut changes = links.changes();
    while links.linked_voters().is_empty() && changes.changed().await.is_ok() {}
}

/// Resolves when another voter has said that the disk of this one was put back from a copy.
pub(crate) async fn until_called_old(links: &Links) {
    links.split_brain.has_old_disk.cancelled().await;
}

/// Whether a linked node answers now.
pub(crate) async fn responds(links: &Links, node: NodeId) -> bool {
    let Some(link) = links.link(node) else {
        return false;
    };
    link.ping().await
}

async fn keep_linked(links: Arc<Links>, name: String) {
    let (mut changes, mut identity) = (links.changes(), links.identity());
    let gives_way = links.is_voter() && links.identity().borrow().name > name;
    let mut pause_ms = REDIAL_MS;
    let pause_ms_max = if links.is_voter() {
        VOTER_REDIAL_MS_MAX
    } else {
        OBSERVER_REDIAL_MS_MAX
    };
    loop {
        changes.mark_unchanged();
        identity.mark_unchanged();
        if links.peer_named(&name).is_some() {
            pause_ms = REDIAL_MS;
            // It fails only when nobody holds the links any more.
            if changes.changed().await.is_err() {
                return;
            }
            if gives_way && links.peer_named(&name).is_none() {
                sleep(GIVE_WAY).await;
            }
            continue;
        }
        let mut needs_a_person = false;
        let began = Instant::now();
        // A voter that is no member any more has no place.
        for place in links.contacts.places_of(&name) {
            match admission::dial(&links, &place).await {
                Ok(()) => break,
                Err(trouble) => {
                    needs_a_person = trouble.lasting_refusal().is_some();
                    links.outages.note(&name, trouble);
                }
            }
        }
        let took_ms = began.elapsed().as_millis() as u64;
        pause_ms = pause_ms.max(took_ms).min(pause_ms_max);
        let pause = links.pause(if needs_a_person {
            REDIAL_REFUSED_MS
        } else {
            pause_ms
        });
        pause_ms *= 2;
        // A link that the voter makes meanwhile ends the pause, and so does another identity.
        let linked =
            async { while links.peer_named(&name).is_none() && changes.changed().await.is_ok() {} };
        let _ = timeout(pause, async {
            tokio::select! {
                () = linked => {}
                _ = identity.changed() => {}
            }
        })
        .await;
    }
}
