//! Which voters do not reach each other.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::bootstrap::ask;
use super::bootstrap::messages::{FirstStartAnswer, Question, unreached};
use super::link::registry::Links;

/// One voter does not reach another one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokenLink {
    /// The name of the voter that says so.
    pub from: String,
    /// The name of the voter that it does not reach.
    pub to: String,
    /// Why, in words.
    pub reason: String,
}

/// The first level whose voters know the question.
const LEVEL: u32 = 2;

/// A killed voter stays linked for a while, and must not delay the report.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the linked voters say, and this node, if it votes.
pub(crate) async fn broken_links(links: &Links) -> Vec<BrokenLink> {
    let own = links.own_member().map(|own| (own.name, unreached(links)));
    let peers = links.peers().into_iter();
    let asked = peers.filter(|peer| peer.level >= LEVEL).filter_map(|peer| {
        let name = peer.name()?.to_owned();
        let answer = ask(links, peer.id, Question::Unreached);
        Some(async move {
            match timeout(RESPONSE_TIMEOUT, answer).await.ok()? {
                Some(FirstStartAnswer::Unreached(unreached)) => Some((name, unreached.into_vec())),
                _ => None,
            }
        })
    });
    let told = join_all(asked).await.into_iter().flatten().chain(own);
    let broken = told.flat_map(|(from, unreached)| {
        unreached.into_iter().map(move |(to, reason)| BrokenLink {
            from: from.clone(),
            to,
            reason,
        })
    });
    broken.collect()
}
