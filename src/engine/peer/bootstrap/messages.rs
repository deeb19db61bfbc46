//! What voters ask each other at a first start, and the answers. Everybody may ask for whom a voter
//! does not reach.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::codec::{AtMost, Decode, Encode, versioned};
use crate::engine::peer::Handler;
use crate::engine::peer::MembershipPosition;
use crate::engine::peer::identity::{Disagreement, Identity, Member, NetworkProposal};
use crate::engine::peer::link::Peer;
use crate::engine::peer::link::registry::Links;
use crate::engine::peer::voter_list::VOTERS_MAX;
use crate::id::NetworkId;

const VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Question {
    /// What does this voter have?
    Standing,
    /// Does it agree to begin this network? Only if `over` is still the last proposal it accepted.
    Propose {
        proposal: NetworkProposal,
        over: Option<NetworkId>,
    },
    /// The leader of the asking voter's network has taken this disk for a member.
    Invite { members: Vec<Member> },
    /// The asking voter's network has removed this disk, or an earlier change did: the term and the
    /// index of its members.
    Removed { members_at: (u64, u64) },
    /// Which voters does this one not reach? Voters of level 1 do not know this question.
    Unreached,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum FirstStartAnswer {
    Standing(DiskStanding),
    Yes,
    No(Disagreement),
    /// The names of these voters, and why.
    Unreached(AtMost<(String, String), VOTERS_MAX>),
}

/// What a voter has before its first start.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DiskStanding {
    /// The names in the list that it was started with, in order.
    pub(crate) listed: Vec<String>,
    /// The last proposal that it accepted.
    pub(crate) accepted: Option<NetworkId>,
    /// It may have voted.
    pub(crate) has_log: bool,
}

versioned!(VERSION: Question, FirstStartAnswer);

pub(crate) fn standing(links: &Links) -> DiskStanding {
    let identity = links.identity();
    let identity = identity.borrow();
    DiskStanding {
        listed: links.contacts.listed(),
        accepted: identity.proposal().map(|proposal| proposal.network),
        has_log: has_log(links, &identity),
    }
}

fn has_log(links: &Links, identity: &Identity) -> bool {
    identity.network.is_some() || links.store().is_some_and(|store| store.has_log())
}

/// The voters that this one does not reach, and why.
pub(crate) fn unreached(links: &Links) -> Vec<(String, String)> {
    let own = links.identity().borrow().name.clone();
    let names: BTreeSet<_> = links.voters().into_iter().map(|voter| voter.name).collect();
    let others = names.into_iter().filter(|name| *name != own);
    let unreached = others.filter(|name| links.peer_named(name).is_none());
    let why = |name: &str| links.trouble_with(name).map(|trouble| trouble.to_string());
    let unreached = unreached.map(|name| {
        let why = why(&name).unwrap_or_else(|| "not linked yet".into());
        (name, why)
    });
    unreached.take(VOTERS_MAX).collect()
}

/// Answers another voter. What makes no sense is answered by a no.
pub(crate) fn answer(links: &Arc<Links>, peer: &Peer, question: &[u8]) -> Vec<u8> {
    let answer = match Question::decode(question) {
        Ok(Question::Unreached) => FirstStartAnswer::Unreached(AtMost::new(unreached(links))),
        Ok(question) if links.is_voter() && peer.is_voter() => decide(links, peer, question),
        _ => FirstStartAnswer::No(Disagreement::NotNow),
    };
    answer.encode()
}

fn decide(links: &Links, peer: &Peer, question: Question) -> FirstStartAnswer {
    let no = Err(Disagreement::NotNow);
    let changed = match question {
        Question::Standing => return FirstStartAnswer::Standing(standing(links)),
        Question::Unreached => return FirstStartAnswer::No(Disagreement::NotNow),
        Question::Propose { proposal, over } => {
            let names = proposal.members.iter().map(|member| &member.name);
            let is_listed = names.eq(&links.contacts.listed());
            links.change_identity(|identity| {
                if is_listed && !has_log(links, identity) {
                    identity.accept(proposal, over)
                } else {
                    no
                }
            })
        }
        Question::Invite { members } => links.change_identity(|identity| {
            let is_member = members.iter().any(|member| member.id == identity.id);
            let network = peer
                .network
                .filter(|_| is_member)
                .ok_or(Disagreement::NotNow)?;
            if !has_log(links, identity) {
                identity.join(network);
                links.set_members(&[], &members);
            }
            if identity.network == Some(network) {
                Ok(())
            } else {
                no
            }
        }),
        Question::Removed { members_at } => links.change_identity(|identity| {
            let is_ours = identity.network.is_some() && identity.network == peer.network;
            // An old copy of a disk may lead alone, and know no later members.
            let (term, index) = members_at;
            let members_at = MembershipPosition { term, index };
            let is_old = |handler: Arc<dyn Handler>| handler.is_member_since(members_at);
            let is_ours = is_ours && !links.handler().is_some_and(is_old);
            identity.is_removed |= is_ours;
            if is_ours { Ok(()) } else { no }
        }),
    };
    match changed {
        Ok(Ok(())) => FirstStartAnswer::Yes,
        Ok(Err(why)) => FirstStartAnswer::No(why),
        Err(error) => {
            tracing::error!(%error, "the identity of this voter cannot be saved");
            FirstStartAnswer::No(Disagreement::NotNow)
        }
    }
}
