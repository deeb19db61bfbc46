//! What a fuzzer does with the frames of admission and of a first start, with what a voter keeps
//! about itself, and with the texts that people hand on.

use super::auth::proof::{AdmissionKeys, AdmissionKind, Binding, ConnectionSide};
use super::auth::secret::Secret;
use super::auth::ticket::{self, Ticket};
use super::bootstrap::messages::{FirstStartAnswer, Question};
use super::identity::Identity;
use super::link::handshake::{HELLO_VERSION, Hello, Welcome, answer_from_bytes, answer_to_bytes};
use super::refusal::Refusal;
use super::voter_list::VoterList;
use crate::id::NodeId;

/// The two sides of one connection on which frames are tried.
fn scene() -> (AdmissionKeys, Binding) {
    let secret = Secret::try_from("correct horse battery").expect("21 bytes");
    let binding = Binding {
        exported: [1; 32],
        dialer: [2; 32],
        acceptor: [3; 32],
    };
    (AdmissionKeys::of_secret(&secret, "n"), binding)
}

/// The first byte says which frame it is, and whether a good proof is put in front of it.
pub(crate) fn admission(bytes: &[u8]) {
    let Some((&what, bytes)) = bytes.split_first() else {
        return;
    };
    let (keys, binding) = scene();
    let kind = AdmissionKind::from_u8(1 + what / 4 % 2).expect("two kinds");
    let prove = |role| {
        keys.prove(kind, role, &binding)
            .expect("it has the secret")
            .0
    };
    match what % 4 {
        0 => hello(bytes, &keys, &binding),
        1 => hello(
            &[&[kind.as_u8()], &prove(ConnectionSide::Dialer)[..], bytes].concat(),
            &keys,
            &binding,
        ),
        2 => welcome(bytes, &keys, &binding),
        // Behind the kind of the answer and the version.
        _ => welcome(
            &[
                &[0, HELLO_VERSION],
                &prove(ConnectionSide::Acceptor)[..],
                bytes,
            ]
            .concat(),
            &keys,
            &binding,
        ),
    }
}

fn hello(bytes: &[u8], keys: &AdmissionKeys, binding: &Binding) {
    match Hello::admit(bytes, keys, binding) {
        Ok((hello, _)) => {
            let _ = hello.scope();
            assert_eq!(
                hello.kind == AdmissionKind::Voter,
                hello.about.voter.is_some()
            );
            let again = Hello::admit(&hello.to_bytes(), keys, binding);
            assert_eq!(again.expect("it was admitted before").0.about, hello.about);
        }
        Err(refusal) => said(&refusal),
    }
}

fn welcome(bytes: &[u8], keys: &AdmissionKeys, binding: &Binding) {
    match answer_from_bytes(bytes) {
        Ok(answer) => {
            if let Err(refusal) = &answer {
                said(refusal);
            }
            let checks = |welcome: &Welcome| {
                [AdmissionKind::Voter, AdmissionKind::Observer]
                    .map(|kind| welcome.check(keys, kind, binding).is_ok())
            };
            assert!(
                !answer
                    .as_ref()
                    .is_ok_and(|welcome| checks(welcome) == [true; 2])
            );
            let again = answer_from_bytes(&answer_to_bytes(&answer)).expect("it was one before");
            assert_eq!(
                again.map(|welcome| welcome.about),
                answer.map(|welcome| welcome.about)
            );
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

fn said(refusal: &Refusal) {
    assert!(!refusal.to_string().is_empty());
}

/// A frame of a first start; or the identity of a voter, to whom a proposal is made.
pub(crate) fn identity(bytes: &[u8]) {
    let _ = FirstStartAnswer::decode(bytes);
    if let Ok(Question::Propose { proposal, over }) = Question::decode(bytes) {
        let id = proposal
            .members
            .first()
            .map_or(NodeId::from_u64(1), |member| member.id);
        let mut identity = Identity::with_id("n", "a", id);
        let is_sound = proposal.is_sound();
        let accepted = identity.accept(proposal.clone(), over).is_ok();
        assert_eq!(accepted, is_sound && over.is_none());
        assert_eq!(identity.begin(proposal.network), accepted);
    }
    if let Ok(mut identity) = Identity::decode(bytes) {
        assert_eq!(Identity::decode(&identity.encode()).as_ref(), Ok(&identity));
        let peers = identity.proposals.clone();
        for proposal in peers {
            for member in &proposal.members {
                identity.hear(member.id, proposal.network);
            }
            let _ = identity.accept(proposal, None);
        }
    }
}

/// The first byte says what kind of text it is.
pub(crate) fn ticket(bytes: &[u8]) {
    let Some((&what, bytes)) = bytes.split_first() else {
        return;
    };
    let text = String::from_utf8_lossy(bytes);
    match what % 5 {
        0 => ticket_of(&text),
        // Anybody can compute a checksum.
        1 => ticket_of(&ticket::sealed(bytes.to_vec())),
        2 => {
            if let Ok(secret) = text.parse::<Secret>() {
                assert_eq!(secret.to_hex().parse::<Secret>().as_ref(), Ok(&secret));
                assert_eq!(format!("{secret:?}"), "Secret(..)");
            }
            let _ = Secret::try_from(bytes);
        }
        3 => {
            if let Some(decoded) = ticket::from_base32(&text) {
                assert_eq!(ticket::to_base32(&decoded), text);
            }
            assert_eq!(
                ticket::from_base32(&ticket::to_base32(bytes)).as_deref(),
                Some(bytes)
            );
        }
        // Lines of names and addresses.
        _ => {
            let pairs = text
                .lines()
                .map(|line| line.split_once(' ').unwrap_or((line, "h:1")));
            let pairs = pairs.map(|(name, addr)| (name.to_owned(), addr.to_owned()));
            match VoterList::new(pairs.collect()) {
                Ok(voter_list) => {
                    let voters = voter_list.voters();
                    assert!(voters.is_sorted_by(|one, next| one.name < next.name));
                    assert!(matches!(voters.len(), 1 | 3 | 5));
                }
                Err(error) => assert!(!error.to_string().is_empty()),
            }
        }
    }
}

fn ticket_of(text: &str) {
    match text.parse::<Ticket>() {
        Ok(ticket) => {
            assert_eq!(ticket.to_string().parse().as_ref(), Ok(&ticket));
            assert!(ticket.voter_list().is_ok(), "checked when it was read");
            assert!(!ticket.network().is_empty());
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

#[cfg(test)]
pub(crate) mod samples {
    use super::super::auth::scope::TicketScope;
    use super::super::identity::{Member, NetworkProposal};
    use super::super::link::handshake::{About, AboutVoter};
    use super::super::tests::contacts;
    use super::*;
    use crate::id::NetworkId;

    fn proposal() -> NetworkProposal {
        let members = contacts("abc").into_iter().zip(1..);
        let members = members.map(|(contact, id)| Member {
            id: NodeId::from_u64(id),
            name: contact.name,
            addr: contact.addr,
            key: contact.key,
        });
        NetworkProposal {
            network: NetworkId([7; 16]),
            members: members.collect(),
        }
    }

    /// Good bytes, each with the name of its target.
    pub(crate) fn all() -> Vec<(&'static str, Vec<u8>)> {
        let (keys, binding) = scene();
        let voter = AboutVoter {
            id: NodeId::from_u64(6),
            name: "b".into(),
            addr: "h:1".into(),
            synced: 300,
        };
        let about = |voter| About {
            network: Some(NetworkId([7; 16])),
            start: 5,
            level: 1,
            voter,
        };
        let hello = Hello::new(&keys, &binding, about(Some(voter.clone()))).unwrap();
        let welcome =
            Welcome::new(&keys, AdmissionKind::Observer, &binding, about(Some(voter))).unwrap();
        let observer = Hello::new(&keys, &binding, about(None)).unwrap();
        let (welcome, hello) = (answer_to_bytes(&Ok(welcome)), hello.to_bytes());
        let refused = answer_to_bytes(&Err(Refusal::Restored { has: 1, had: 2 }));
        let mut identity = Identity::with_id("n", "a", NodeId::from_u64(1));
        identity.accept(proposal(), None).unwrap();
        let (proposal, over) = (proposal(), None);
        let propose = Question::Propose { proposal, over };
        let secret = Secret::try_from("correct horse battery").unwrap();
        let ticket = Ticket::new("n", &secret, TicketScope::run(), contacts("abc"));
        vec![
            ("admission", [&[0], &hello[..]].concat()),
            ("admission", [&[1], &hello[33..]].concat()),
            ("admission", [&[5], &observer.to_bytes()[33..]].concat()),
            ("admission", [&[2], &welcome[..]].concat()),
            ("admission", [&[2], &refused[..]].concat()),
            ("admission", [&[7], &welcome[34..]].concat()),
            ("identity", identity.encode()),
            ("identity", propose.encode()),
            ("ticket", [&[0], ticket.to_string().as_bytes()].concat()),
            ("ticket", [&[1], &ticket.encode(3)[..]].concat()),
            ("ticket", b"\x04a h:1\nb h:2\nc h:3".to_vec()),
        ]
    }
}
