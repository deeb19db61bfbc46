//! A voter that is the whole network, as far as its disk knows. It needs nobody's vote, so it must not
//! lead while another network decides the same things:
//!
//! - Its disk was put back from a copy, and the network has grown since. Then it stops.
//! - Other voters of its list belong to another network: each of them was started alone, or a backup
//!   was restored on each machine. Then it waits until a person has chosen one network.

use std::time::Duration;

use futures::FutureExt;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::peer::bootstrap::Waiting;
use crate::engine::peer::{
    Links, close_to_observers, until_called_old, until_no_others, until_others,
};
use crate::engine::raft::{Members, Raft};
use crate::id::NodeId;

const OLD_COPY: &str = "another voter says that the disk of this voter was put back from a copy; if the \
     network has grown since, empty the data directory, start the voter, and run `once members replace`";

/// How long the other voters of its list may take to answer before a voter leads alone.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

fn is_alone(members: &Members, me: NodeId) -> bool {
    let mut sets = members.voters.iter();
    !members.voters.is_empty() && sets.all(|voters| voters.len() == 1 && voters.contains(&me))
}

/// Lets the other voters of its list answer before this voter begins, if it would lead alone.
/// Returns why it must not. It has written nothing by then: with a few records more, an old disk
/// would seem to be a new one.
pub(super) async fn ask_others(
    links: &Links,
    members: &Members,
    waiting: &watch::Sender<Waiting>,
) -> Option<String> {
    let me = links.own_member().map(|member| member.name);
    let mut others = links.listed();
    others.retain(|name| Some(name) != me.as_ref());
    if others.is_empty() || !is_alone(members, links.me()) {
        return None;
    }
    close_to_observers(links, true);
    loop {
        let all_answer = async {
            let mut changes = links.changes();
            let is_linked = |name: &String| links.peer_named(name).is_some();
            while !others.iter().all(is_linked) && changes.changed().await.is_ok() {}
        };
        let found = tokio::select! {
            biased;
            () = until_called_old(links) => return Some(OLD_COPY.into()),
            strangers = until_others(links) => Waiting::OtherNetwork(strangers),
            _ = timeout(ANSWER_WITHIN, all_answer) => break,
        };
        tracing::error!("{found}");
        tokio::select! {
            biased;
            () = until_called_old(links) => return Some(OLD_COPY.into()),
            () = until_no_others(links, waiting) => {}
        }
        waiting.send_replace(Waiting::Nothing);
    }
    close_to_observers(links, false);
    None
}

/// Resolves when this voter has to stop: the others have answered later.
pub(super) async fn found(links: &Links, raft: &Raft) -> String {
    // With others in its membership it has no say alone.
    let until_alone = async || {
        let mut status = raft.status();
        let alone = status.wait_for(|status| is_alone(&status.members, links.me()));
        if alone.await.is_err() {
            // The core has ended, and tells why.
            std::future::pending::<()>().await;
        }
    };
    let old_copy = async {
        until_called_old(links).await;
        until_alone().await;
    };
    let other_network = async {
        loop {
            until_others(links).await;
            until_alone().await;
            // They may have come over meanwhile.
            if let Some(others) = until_others(links).now_or_never() {
                return Waiting::OtherNetwork(others).to_string();
            }
        }
    };
    tokio::select! {
        biased;
        () = old_copy => OLD_COPY.into(),
        reason = other_network => reason,
    }
}
