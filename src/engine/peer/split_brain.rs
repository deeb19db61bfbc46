//! What happens when voters of one list belong to different networks. Each was started alone by
//! mistake, say, or a backup was restored on each machine. All of them would decide everything anew.
//!
//! ```text
//! a voter that is alone in its network -> does not lead (node/alone.rs), and takes no observers
//! an observer that has met one network -> uses it only if it knows that there is no other one
//! ```

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::bootstrap::{ONE_NETWORK, Waiting};
use super::contacts::Trouble;
use super::dial::until_voter_linked;
use super::link::registry::Links;
use super::refusal::Refusal;

/// How long the other voters of its list may take to answer an observer that has met a network of
/// one voter. A handshake may take as long.
const OTHERS_WITHIN: Duration = Duration::from_secs(3);

/// Whether this voter takes no observers, since it does not know yet whether it may lead. They would
/// keep its network.
pub(crate) fn close_to_observers(links: &Links, is_closed: bool) {
    let closed = &links.split_brain.is_closed_to_observers;
    closed.store(is_closed, Ordering::SeqCst);
}

/// Resolves when a voter is linked, or when a majority of the voters refuses this node and only a
/// person can end that. Returns why they refuse.
pub(crate) async fn until_linked_or_refused(links: &Links) -> Option<String> {
    let majority = links.listed().len() / 2 + 1;
    let refusal = tokio::select! {
        () = until_voter_linked(links) => None,
        refusal = links.outages.until_refused(majority) => refusal,
    }?;
    let several = || several(links.outages.of_other_networks());
    Some(match refusal {
        Trouble::Refused(Refusal::OtherNetwork { .. }) => astray(links).unwrap_or_else(several),
        Trouble::OtherKey { addr } => format!(
            "the voter at {addr} belongs to another cluster, or has a new secret: get a new ticket"
        ),
        Trouble::Refused(refusal) => refusal.to_string(),
        trouble => trouble.to_string(),
    })
}

/// The voters in the list of this node that belong to another network.
fn others(links: &Links) -> Vec<String> {
    let mut others = links.outages.of_other_networks();
    let listed = links.listed();
    others.retain(|name| listed.contains(name));
    others
}

/// Resolves when voters in the list of this voter belong to another network. Returns their names.
pub(crate) async fn until_others(links: &Links) -> Vec<String> {
    let mut outages = links.outages.by_voter.subscribe();
    loop {
        let others = others(links);
        if !others.is_empty() || outages.changed().await.is_err() {
            return others;
        }
    }
}

/// Resolves when all these voters have come over: they have an empty disk now, for example. One that
/// is down may still have its data. Until then `waiting` names them.
pub(crate) async fn until_no_others(links: &Links, waiting: &watch::Sender<Waiting>) {
    let mut outages = links.outages.by_voter.subscribe();
    loop {
        let others = others(links);
        if others.is_empty() {
            return;
        }
        waiting.send_replace(Waiting::OtherNetwork(others));
        // It fails only when nobody holds the links any more.
        let _ = outages.changed().await;
    }
}

/// Whether the network has told this node who its members are.
pub(crate) fn knows_members(links: &Links) -> bool {
    !links.contacts.members.borrow().is_empty()
}

/// Resolves when an observer may use the network that it has met: at once if this network has
/// several voters, since they have agreed on it. A single voter may be one of several that began
/// alone. So the others get time to answer, and one that is down hinders nobody for longer.
///
/// # Cancel safety
///
/// Cancel safe. The time goes on when a caller gives up.
pub(crate) async fn until_sure(links: &Links) {
    let is_sure = &links.split_brain.is_one_network;
    is_sure.get_or_init(|| others_answer(links)).await;
}

async fn others_answer(links: &Links) {
    until_voter_linked(links).await;
    let (mut changes, mut members) = (links.changes(), links.contacts.members.subscribe());
    // The cell begins this anew for the next caller. If the time began anew, too, impatient callers
    // would hold up all who wait behind them.
    let since = links
        .split_brain
        .awaits_others_since
        .get_or_init(Instant::now);
    let mut late = pin!(sleep_until(*since + OTHERS_WITHIN));
    let listed = links.listed();
    loop {
        changes.mark_unchanged();
        let is_alone = members.borrow_and_update().len() < 2 && links.linked_voters().len() < 2;
        let has_answered = |name: &String| links.peer_named(name).is_some();
        let is_late = late.is_elapsed() && others(links).is_empty();
        if !is_alone || listed.iter().all(has_answered) || is_late {
            return;
        }
        tokio::select! {
            _ = changes.changed() => {}
            _ = members.changed() => {}
            () = &mut late, if !late.is_elapsed() => {}
        }
    }
}

/// Resolves when this observer can do nothing more: its voters belong to several networks, or to
/// another one than it has met. Returns why.
pub(crate) async fn until_astray(links: &Links) -> String {
    let (mut outages, mut members) = (
        links.outages.by_voter.subscribe(),
        links.contacts.members.subscribe(),
    );
    loop {
        outages.mark_unchanged();
        members.mark_unchanged();
        if let Some(why) = astray(links) {
            return why;
        }
        tokio::select! {
            _ = outages.changed() => {}
            _ = members.changed() => {}
        }
    }
}

fn astray(links: &Links) -> Option<String> {
    // Without a network, it may still find one.
    links.identity().borrow().network?;
    let gone = links.outages.of_other_networks();
    let voters = links.voters().into_iter().map(|voter| voter.name);
    let voters: BTreeSet<String> = voters.collect();
    if gone.iter().filter(|name| voters.contains(*name)).count() > voters.len() / 2 {
        return Some(format!(
            "the network was restored or begun anew: {} belong to another one now. Start this \
             program again; if it says the same then, give it a new ticket",
            gone.join(", ")
        ));
    }
    let others = others(links);
    let is_alone = links.contacts.members.borrow().len() == 1;
    (is_alone && !others.is_empty()).then(|| several(voters.into_iter().chain(others)))
}

fn several(voters: impl IntoIterator<Item = String>) -> String {
    let voters: BTreeSet<String> = voters.into_iter().collect();
    let voters: Vec<String> = voters.into_iter().collect();
    format!(
        "the voters {} belong to different networks, so nothing is done: {ONE_NETWORK}",
        voters.join(", ")
    )
}
