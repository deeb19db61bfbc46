//! Maintains a link to every voter, redialing with jittered exponential backoff.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::contacts::{Contact, LinkError};
use super::establish::{self, Route};
use super::identity::Member;
use super::link::registry::Links;
use super::refusal::Refusal;
use crate::backoff::Backoff;
use crate::id::NodeId;

/// The redial backoffs. Up to its cap, each delay is at least as long as the failed attempt took.
/// Observers back off further, because thousands of them could otherwise keep a busy voter
/// overloaded.
const VOTER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
const OBSERVER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(4));

/// The redial backoff after a permanent refusal.
const REFUSED_BACKOFF_MS: u64 = 2_500;

/// How long an observer waits before dialing the next voter, unless the dial fails sooner for a
/// transient reason. One link is enough to start, and staggering keeps a burst of observers from
/// making three handshakes each.
const DIAL_STAGGER_DELAY: Duration = Duration::from_millis(250);

/// How long after its first link an observer normally has a second: the stagger and a handshake.
const SECOND_LINK_DELAY: Duration = DIAL_STAGGER_DELAY.saturating_mul(3);

/// When two voters lose their link, the one with the greater name waits this long so that the other
/// dials first.
const TIE_BREAK_DELAY: Duration = Duration::from_millis(50);

/// How long [`link_voter`] waits for a dial.
const DIAL_TIMEOUT: Duration = Duration::from_millis(500);

/// How long [`answers_at_address`] waits, which allows for one address of two that is unreachable.
const DIRECT_DIAL_TIMEOUT: Duration = Duration::from_secs(6);

/// Spawns a redial loop for each voter as it becomes known, in random order. A voter starts them
/// all immediately; an observer staggers them.
pub(super) async fn run_dialer(links: Arc<Links>) {
    let mut contacts_rx = links.contacts.table.subscribe();

    // This node's own name counts as dialed from the start, so that it never dials itself.
    let mut dialed = BTreeSet::from([links.local.identity().borrow().name.clone()]);
    loop {
        let mut new_voters: Vec<_> = contacts_rx.borrow_and_update().keys().cloned().collect();
        new_voters.retain(|name| !dialed.contains(name));
        dialed.extend(new_voters.iter().cloned());

        // Sorting by a random key shuffles the voters.
        new_voters.sort_by_cached_key(|_| links.context.random());
        for name in new_voters {
            let stagger = links.dial_stagger.child_token();
            let redial_loop = run_redial_loop(links.clone(), name, stagger.clone());
            links.context.spawn(redial_loop);
            if !links.local.is_voter() {
                stagger.run_until_cancelled(wait_for_next_dial()).await;
            }
        }

        if contacts_rx.changed().await.is_err() {
            return;
        }
    }
}

/// Delays an observer's next dial long enough for a short-lived process to exit first.
async fn wait_for_next_dial() {
    loop {
        let started_at = Instant::now();
        sleep(DIAL_STAGGER_DELAY).await;

        // A late wakeup means that the machine is overloaded and the process has had no time to
        // finish, so wait again.
        if started_at.elapsed() < 2 * DIAL_STAGGER_DELAY {
            return;
        }
    }
}

/// Waits until the observers that are linked now have had time to link another voter too.
pub(crate) async fn wait_for_new_observers(links: &Links) {
    let peers = links.peers();
    let observers = peers.iter().filter(|peer| !peer.is_voter());
    let opened_at = observers.filter_map(|peer| Some(links.link(peer.id)?.opened_at));

    if let Some(newest) = opened_at.max() {
        sleep_until(newest + SECOND_LINK_DELAY).await;
    }
}

/// Makes one attempt to link a voter at an address that may not be in the contact table yet. The
/// dial continues in the background after `DIAL_TIMEOUT`, so a later call finds a distant voter
/// linked.
pub(crate) async fn link_voter(
    links: &Arc<Links>,
    name: &str,
    addr: &str,
) -> Result<(), LinkError> {
    // Without the secret, only the keys that a ticket or the membership lists are known.
    let mut keys = links.voter_keys(name);
    if keys.is_empty() {
        let contacts = links.contacts.candidates(name);
        keys.extend(contacts.first().map(|contact| contact.key));
    }

    let mut last_error = Refusal::NotAVoter.into();
    for key in keys {
        let name = name.to_owned();
        let addr = addr.to_owned();
        let unresponsive = LinkError::Unresponsive { addr: addr.clone() };
        let contact = Contact { name, addr, key };

        let task_links = links.clone();
        let (tx, rx) = oneshot::channel();
        links.context.spawn(async move {
            let result = establish::dial(&task_links, &contact, Route::Any).await;
            let _ = tx.send(result);
        });

        last_error = match timeout(DIAL_TIMEOUT, rx).await {
            Ok(Ok(Ok(_))) => return Ok(()),
            Ok(Ok(Err(error))) => error,
            Ok(Err(_)) | Err(_) => unresponsive,
        };
    }
    Err(last_error)
}

/// Returns whether this voter, and no other process of its name, answers at the address that it
/// advertises. An existing link does not show that, because the voter may have dialed it.
///
/// Whichever voter answers is linked, and the new link may replace an older one.
pub(crate) async fn answers_at_address(links: &Arc<Links>, voter: &Member) -> bool {
    let contact = Contact::from_member(voter);
    let dial = establish::dial(links, &contact, Route::Direct);
    let result = timeout(DIRECT_DIAL_TIMEOUT, dial).await;

    tracing::debug!(voter = voter.name, ?result, "dialed the address of a voter");
    result == Ok(Ok(voter.id))
}

/// Waits until at least one voter is linked. An observer cannot send requests before that.
pub(crate) async fn wait_for_voter_link(links: &Links) {
    links.wait_until(|| !links.linked_voters().is_empty()).await;
}

/// Returns whether the node is linked and responds to a ping.
pub(crate) async fn is_responsive(links: &Links, node: NodeId) -> bool {
    let Some(link) = links.link(node) else {
        return false;
    };
    link.ping().await
}

/// Backs off on a congested link, where a voter's dials time out while handshakes from others arrive
/// and time out too. A dead or partitioned voter sends none, so it alone causes no such backoff.
///
/// No congestion control limits a series of handshakes. At the usual rate, those of five voters
/// take over 1 Mbit/s, and would keep a slow link's queue so long that all of them time out.
///
/// Nothing tells a voter that the link has recovered, so the cap also delays the end of an outage.
/// It is therefore as low as the number of links allows: three voters take up to 8 s to reconnect,
/// and more take up to 32 s, or about a minute if their link stays slow.
struct Congestion {
    /// The transport's count after the previous dial.
    failed_handshakes: u64,
    backoff: Backoff,
}

impl Congestion {
    /// Begins an outage.
    fn new(failed_handshakes: u64, voters: usize) -> Self {
        let max = Duration::from_secs(if voters <= 3 { 4 } else { 16 });
        Self {
            failed_handshakes,
            backoff: Backoff::new(Duration::from_secs(2), max),
        }
    }

    /// Records the end of a dial, and returns the delay before the next if the link is congested.
    ///
    /// A round without failed handshakes does not reset the backoff, because the other voters may
    /// merely have backed off too.
    fn next_delay(&mut self, has_timed_out: bool, failed_handshakes: u64) -> Option<Duration> {
        let previous = std::mem::replace(&mut self.failed_handshakes, failed_handshakes);
        (has_timed_out && failed_handshakes > previous).then(|| self.backoff.next_delay())
    }
}

/// Keeps the voter called `name` linked, redialing whenever the link is lost. Cancels `stagger` once
/// a dial has failed in a way that the next voter's may not.
async fn run_redial_loop(links: Arc<Links>, name: String, stagger: CancellationToken) {
    let mut changes = links.changes();
    let mut identity = links.local.identity();
    let mut redials = links.redials.subscribe();

    let dials_second = links.local.is_voter() && links.local.identity().borrow().name > name;
    let initial_backoff = if links.local.is_voter() {
        VOTER_BACKOFF
    } else {
        OBSERVER_BACKOFF
    };
    let mut backoff = initial_backoff.clone();
    let initial_congestion = || {
        let failed_handshakes = links.config.transport.failed_handshakes();
        Congestion::new(failed_handshakes, links.voters().len())
    };
    let mut congestion = initial_congestion();

    while links.local.retirement().is_none() {
        changes.mark_unchanged();
        identity.mark_unchanged();
        redials.mark_unchanged();

        // While the voter is linked, only wait for the links to change.
        if links.peer_named(&name).is_some() {
            backoff = initial_backoff.clone();
            // This fails only after `Links` has been dropped.
            if changes.changed().await.is_err() {
                return;
            }

            congestion = initial_congestion();
            if dials_second && links.peer_named(&name).is_none() {
                sleep(TIE_BREAK_DELAY).await;
            }
            continue;
        }

        let started_at = Instant::now();
        let error = dial_candidates(&links, &name).await;
        let is_permanent = error.as_ref().is_some_and(LinkError::is_permanent);
        let has_timed_out = matches!(error, Some(LinkError::Unresponsive { .. }));
        if error.is_some() && !is_permanent {
            stagger.cancel();
        }

        let elapsed_ms = started_at.elapsed().as_millis() as u64;
        backoff.raise_to(Duration::from_millis(elapsed_ms));
        let usual_delay = backoff.next_delay();
        let failed_handshakes = links.config.transport.failed_handshakes();
        let congested_delay = congestion.next_delay(has_timed_out, failed_handshakes);
        let backoff_ms = congested_delay.unwrap_or(usual_delay).as_millis() as u64;
        let delay_ms = if is_permanent {
            REFUSED_BACKOFF_MS
        } else {
            backoff_ms
        };
        let delay = links.context.jittered(delay_ms);

        // Cut the backoff short if the voter dials this node, the local identity changes, or
        // another link waits for the voter.
        let linked = links.wait_until(|| links.peer_named(&name).is_some());
        let interrupted = async {
            tokio::select! {
                () = linked => {}
                _ = identity.changed() => {}
                _ = redials.changed() => {}
            }
        };
        let _ = timeout(delay, interrupted).await;
    }
}

/// Dials the contacts of a voter until one links it, and records the errors. Returns the last error
/// that it has recorded.
///
/// During a secret rotation a voter has two keys, so one of them is always wrong. A wrong key
/// counts as a refusal, and is therefore recorded only if no contact is left to try, and no other
/// key has got further at that address.
async fn dial_candidates(links: &Arc<Links>, name: &str) -> Option<LinkError> {
    // A voter that is neither a member nor configured has no candidates, so nothing is dialed.
    let candidates = links.contacts.candidates(name);
    let mut failed_otherwise = BTreeSet::new();
    let mut last_error = None;

    for contact in &candidates {
        let is_decisive =
            candidates.last() == Some(contact) && !failed_otherwise.contains(&contact.addr);
        match establish::dial(links, contact, Route::Any).await {
            Ok(_) => break,
            // The voter has dialed this node meanwhile, which may be the only direction that works,
            // so this is no outage.
            Err(LinkError::Unresponsive { .. }) if links.peer_named(name).is_some() => break,
            Err(LinkError::KeyMismatch { .. }) if !is_decisive => {}
            Err(error) => {
                failed_otherwise.insert(&contact.addr);
                links.record_outage(name, error.clone());
                last_error = Some(error);
            }
        }
    }
    last_error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redials_back_off_only_while_handshakes_fail_in_both_directions() {
        let mut congestion = Congestion::new(5, 3);
        let dials = [
            (true, 5),
            (false, 6),
            (true, 7),
            (true, 7),
            (true, 9),
            (true, 10),
        ];

        let seconds = dials.map(|(has_timed_out, failed_handshakes)| {
            let delay = congestion.next_delay(has_timed_out, failed_handshakes);
            delay.map(|delay| delay.as_secs())
        });
        assert_eq!(seconds, [None, None, Some(2), None, Some(4), Some(4)]);
    }

    #[test]
    fn more_voters_back_off_further() {
        let mut congestion = Congestion::new(0, 5);
        let seconds = [1, 2, 3, 4, 5].map(|failed_handshakes| {
            let delay = congestion.next_delay(true, failed_handshakes);
            delay.unwrap().as_secs()
        });
        assert_eq!(seconds, [2, 4, 8, 16, 16]);
    }
}
