//! How a voter gets into its network when it starts for the first time.
//!
//! Nothing tells an empty disk that is new from one that was lost. So no voter begins before all
//! voters in its list have said that they have the same list, no log and no network:
//!
//! ```text
//! all have the same list and nothing else -> the first by name proposes a network to them
//! all have accepted it                    -> the first takes part in it
//! a peer takes part in what was accepted  -> so does this voter
//! a peer takes part in another network    -> this voter is a guest: it waits to be invited
//! ```
//!
//! Each step is on disk before anybody hears of it. A voter that crashes goes on with what is
//! there, and a new proposal replaces one that nobody has begun.

pub(crate) mod messages;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::MembershipPosition;
use super::contacts::Trouble;
use super::identity::{Disagreement, Identity, Member, NetworkProposal};
use super::link::registry::Links;
use super::link::{CallError, Peer, kind};
use crate::id::{NetworkId, NodeId};
use messages::{DiskStanding, FirstStartAnswer, Question};

/// How long a response may take. Accepting a proposal costs two fsyncs, and each retry is a new
/// proposal, so a timeout that is too short would prevent the bootstrap for good.
const ANSWER: Duration = Duration::from_secs(5);

/// The pause before the next try, and a random part of it.
const AGAIN_MS: u64 = 250;

/// After how long the log says for whom this voter waits.
const LOG_WAIT_AFTER: Duration = Duration::from_millis(1_000);

/// What a voter is to do when it takes part in a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Begin {
    pub(crate) network: NetworkId,
    pub(crate) initialize: Option<Initialize>,
}

/// The first membership of a network. All that agreed to it may initialize it, with the same
/// result; the first by name does it at once, and the others only if they hear nothing of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Initialize {
    pub(crate) members: Vec<Member>,
    pub(crate) after: Duration,
}

/// Why a voter cannot take part in a network at all.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error(
        "the data directory has a log, but not the identity of its voter; restore the whole \
         directory"
    )]
    NoIdentity,
    #[error("the identity of this voter cannot be saved: {0}")]
    NotSaved(#[from] io::Error),
}

/// For whom or for what a voter waits.
#[derive(Debug, Clone, Default, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Waiting {
    #[default]
    #[error("nothing")]
    Nothing,
    /// These voters, by name, and why.
    #[error("the first start needs all voters once: {}", in_words(_0))]
    For(Vec<(String, Missing)>),
    /// These voters have a network, and this one has an empty disk.
    #[error(
        "the network has begun with {}, and the data directory of this voter is empty; {}",
        of.join(", "),
        guest_remedy(name)
    )]
    Guest { name: String, of: Vec<String> },
    /// The same, and so have most voters of its list.
    #[error(
        "the network has begun with {}, and the data directories of most voters are empty; if they are \
         new, run `once members set`; if not, {MOST_LOST}",
        of.join(", ")
    )]
    Guests { of: Vec<String> },
    /// This voter is alone in its network, and these voters of its list belong to another one.
    #[error(
        "this voter is alone in its network, and others of its list belong to another one: {}. So it does \
         not lead: {ONE_NETWORK}",
        _0.join(", ")
    )]
    OtherNetwork(Vec<String>),
}

fn in_words(missing: &[(String, Missing)]) -> String {
    let voters = missing.iter().map(|(name, why)| format!("{name} ({why})"));
    voters.collect::<Vec<_>>().join(", ")
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Missing {
    #[error("not linked yet")]
    NotLinked,
    #[error(transparent)]
    Unreachable(Trouble),
    #[error("does not answer")]
    Silent,
    #[error("was started with the voters {}; start all with the same ones", _0.join(", "))]
    OtherList(Vec<String>),
    #[error("has a log without a network; restore its data directory")]
    HasLog,
    #[error("is about to begin the network")]
    Proposes,
    #[error("{0}")]
    Disagrees(Disagreement),
}

/// What to do about voters that belong to several networks.
pub(super) const ONE_NETWORK: &str = "keep the data of one network, empty the data directories of the \
     other voters, and start those again: see docs/operations.md#split-brain";

/// Nobody can be elected then, so nobody can replace a voter.
pub(crate) const MOST_LOST: &str =
    "most voters have lost their data: see docs/operations.md#quorum-loss";

/// Whether most voters of the network that this node has met run with an empty disk.
pub(crate) fn have_most_lost(links: &Links) -> bool {
    let members = links.contacts.members.borrow();
    let names: BTreeSet<&String> = members.iter().map(|member| &member.name).collect();
    let is_empty = |name: &&&String| {
        let peer = links.peer_named(name);
        peer.is_some_and(|peer| peer.network.is_none() && !is_bootstrapping(links, &peer))
    };
    let empty = names.iter().filter(is_empty).count();
    links.identity().borrow().network.is_some() && 2 * empty > names.len()
}

/// Returns whether `peer` agreed to found this cluster and has yet to learn that it has begun. Its ID
/// belongs to its data directory, so a voter that lost its disk has another one.
pub(crate) fn is_bootstrapping(links: &Links, peer: &Peer) -> bool {
    let own = links.identity().borrow().clone();
    let mut founders = own.proposal().into_iter().flat_map(|own| &own.members);
    peer.network.is_none() && founders.any(|founder| founder.id == peer.id)
}

/// What to do about a voter that runs with an empty disk in a network that has begun.
pub(crate) fn guest_remedy(name: &str) -> String {
    format!(
        "if it is new, run `once members set`; if not, bring its old disk back, or run \
         `once members replace {name}`"
    )
}

/// For whom the voters wait, as an observer sees it.
pub(crate) fn seen_by_observer(links: &Links) -> Waiting {
    let peers = links.peers();
    let mut voters = peers.iter().filter(|peer| peer.is_voter()).peekable();
    if voters.peek().is_none() || voters.any(|voter| voter.network.is_some()) {
        return Waiting::Nothing;
    }
    let listed = links.contacts.listed().into_iter();
    let missing: Vec<_> = listed
        .filter(|name| links.peer_named(name).is_none())
        .map(|name| {
            let why = why_not_linked(links, &name);
            (name, why)
        })
        .collect();
    if missing.is_empty() {
        Waiting::Nothing
    } else {
        Waiting::For(missing)
    }
}

fn why_not_linked(links: &Links, voter: &str) -> Missing {
    let trouble = links.trouble_with(voter);
    trouble.map_or(Missing::NotLinked, Missing::Unreachable)
}

/// Returns when this voter takes part in a network: at once if it did before. Until then `waiting`
/// says for whom it waits.
///
/// # Cancel safety
///
/// Cancel safe: the next call goes on where this one was.
pub(crate) async fn run(
    links: &Arc<Links>,
    waiting: &watch::Sender<Waiting>,
) -> Result<Begin, StartError> {
    let (mut changes, mut identity) = (links.changes(), links.identity());
    let (began_at, mut said) = (Instant::now(), Waiting::Nothing);
    loop {
        changes.mark_unchanged();
        let now = identity.borrow_and_update().clone();
        let has_log = links.store().is_some_and(|store| store.has_log());
        if let Some(network) = now.network {
            waiting.send_replace(Waiting::Nothing);
            let initialize = initialize(&now).filter(|_| !has_log);
            return Ok(Begin {
                network,
                initialize,
            });
        }
        if has_log {
            return Err(StartError::NoIdentity);
        }
        let why = step(links, &now).await?;
        let Some(why) = why else { continue };
        // What this voter has proposed changes its identity, too, and is no reason to go on at
        // once.
        if identity.borrow_and_update().network.is_some() {
            continue;
        }
        if why != said && began_at.elapsed() >= LOG_WAIT_AFTER {
            tracing::warn!(voter = now.name, "this voter takes no part yet: {why}");
            said = why.clone();
        }
        waiting.send_if_modified(|known| std::mem::replace(known, why.clone()) != why);
        let again = links.pause(AGAIN_MS);
        let _ = timeout(again, async {
            tokio::select! {
                _ = changes.changed() => {}
                _ = identity.changed() => {}
            }
        })
        .await;
    }
}

/// What the voter is to initialize, if it began the network with others.
fn initialize(identity: &Identity) -> Option<Initialize> {
    let proposal = identity.proposal()?;
    let members = proposal.members.iter();
    let rank = members
        .clone()
        .position(|member| member.id == identity.id)?;
    Some(Initialize {
        members: proposal.members.clone(),
        after: Duration::from_secs(rank as u64),
    })
}

/// One step ahead, if there is one. Returns what it waits for, or `None` if something has changed.
async fn step(links: &Arc<Links>, me: &Identity) -> Result<Option<Waiting>, StartError> {
    let peers = links.peers();
    let begun = peers
        .iter()
        .filter_map(|peer| Some((peer.name()?, peer.id, peer.network?)));
    for (_, id, network) in begun.clone() {
        links.change_identity(|identity| identity.hear(id, network))?;
    }
    if links.identity().borrow().network.is_some() {
        return Ok(None);
    }
    // Also one that is not in the list of this voter: it may be all that is left of an old list,
    // and the network has moved to other voters.
    let mut of: Vec<_> = begun.map(|(name, ..)| name.to_owned()).collect();
    if !of.is_empty() {
        of.sort_unstable();
        let listed = links.contacts.listed();
        let is_empty = |name: &&String| {
            let peer = links.peer_named(name);
            **name == me.name || peer.is_some_and(|peer| peer.network.is_none())
        };
        let name = me.name.clone();
        return Ok(Some(
            if 2 * listed.iter().filter(is_empty).count() > listed.len() {
                Waiting::Guests { of }
            } else {
                Waiting::Guest { name, of }
            },
        ));
    }
    let listed = links.contacts.listed();
    let others = listed.iter().filter(|name| **name != me.name);
    let asked = others.map(|name| async move {
        let answer = ask_standing(links, name, &messages::standing(links)).await;
        answer.map_err(|missing| (name.clone(), missing))
    });
    let mut there = Vec::new();
    let mut missing = Vec::new();
    for answer in join_all(asked).await {
        match answer {
            Ok(voter) => there.push(voter),
            Err(why) => missing.push(why),
        }
    }
    if let Some(first) = listed.first().filter(|_| missing.is_empty()) {
        if *first != me.name {
            missing.push((first.clone(), Missing::Proposes));
        } else {
            missing = propose(links, me, there).await?;
        }
        if missing.is_empty() {
            return Ok(None);
        }
    }
    Ok(Some(Waiting::For(missing)))
}

/// A voter that could begin a network with this one, and the proposal that it accepted last.
async fn ask_standing(
    links: &Links,
    name: &str,
    ours: &DiskStanding,
) -> Result<(Arc<Peer>, Option<NetworkId>), Missing> {
    let peer = links.peer_named(name);
    let peer = peer.ok_or_else(|| why_not_linked(links, name))?;
    match ask(links, peer.id, Question::Standing).await {
        Some(FirstStartAnswer::Standing(theirs)) if theirs.listed != ours.listed => {
            Err(Missing::OtherList(theirs.listed))
        }
        Some(FirstStartAnswer::Standing(theirs)) if theirs.has_log => Err(Missing::HasLog),
        Some(FirstStartAnswer::Standing(theirs)) => Ok((peer, theirs.accepted)),
        _ => Err(Missing::Silent),
    }
}

/// Proposes a new network to these voters and this one. If all of them accept, this voter takes
/// part in it from now on. Returns who has not.
async fn propose(
    links: &Arc<Links>,
    me: &Identity,
    others: Vec<(Arc<Peer>, Option<NetworkId>)>,
) -> Result<Vec<(String, Missing)>, StartError> {
    let own = links.own_member();
    let members = others.iter().filter_map(|(peer, _)| peer.voter.clone());
    let proposal = NetworkProposal {
        network: NetworkId(links.random()),
        members: own.into_iter().chain(members).collect(),
    };
    let known = me.proposal().map(|known| known.network);
    let accepted = |identity: &mut Identity| identity.accept(proposal.clone(), known);
    if let Err(why) = links.change_identity(accepted)? {
        return Ok(vec![(me.name.clone(), Missing::Disagrees(why))]);
    }
    let asked = others.into_iter().map(|(peer, over)| {
        let proposal = proposal.clone();
        async move {
            let missing = match ask(links, peer.id, Question::Propose { proposal, over }).await {
                Some(FirstStartAnswer::Yes) => return None,
                Some(FirstStartAnswer::No(why)) => Missing::Disagrees(why),
                _ => Missing::Silent,
            };
            Some((peer.name().unwrap_or_default().to_owned(), missing))
        }
    });
    let missing: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    if missing.is_empty() {
        links.change_identity(|identity| identity.begin(proposal.network))?;
    }
    Ok(missing)
}

pub(super) async fn ask(
    links: &Links,
    voter: NodeId,
    question: Question,
) -> Option<FirstStartAnswer> {
    let link = links.link(voter)?;
    let answer = timeout(ANSWER, link.ask(kind::QUESTION, question.encode())).await;
    FirstStartAnswer::decode(&answer.ok()?.ok()?).ok()
}

/// Tells a guest, or a voter that missed the begin, that the network of this leader has made it a
/// member. To be called once a majority has committed that; repeated, it does no harm. The link to
/// the guest is made anew then.
pub(crate) async fn invite(
    links: &Links,
    guest: NodeId,
    members: Vec<Member>,
) -> Result<(), CallError> {
    tell(links, guest, Question::Invite { members }).await
}

/// Tells a voter that its network has removed it. To be called once a majority has committed that.
/// `members_at`: the term and the index of its members.
pub(crate) async fn tell_removed(
    links: &Links,
    voter: NodeId,
    members_at: MembershipPosition,
) -> Result<(), CallError> {
    let members_at = (members_at.term, members_at.index);
    tell(links, voter, Question::Removed { members_at }).await
}

async fn tell(links: &Links, voter: NodeId, question: Question) -> Result<(), CallError> {
    let link = links.link(voter).ok_or(CallError::NoLink(voter))?;
    let answer = link.ask(kind::QUESTION, question.encode()).await;
    match answer.map(|answer| FirstStartAnswer::decode(&answer)) {
        Ok(Ok(FirstStartAnswer::No(_))) => Err(CallError::NoMember(voter)),
        // It has closed the link, since it is another node now.
        _ => Ok(()),
    }
}
