//! Fuzz targets for handshake frames, bootstrap messages, saved identities, tickets, secrets and
//! voter lists.

use super::auth::proof::{ChannelBinding, ConnectionSide, ProofKeys, ProofKind};
use super::auth::secret::Secret;
use super::auth::ticket::{self, Ticket};
use super::control::{ControlRequest, ControlResponse};
use super::identity::Identity;
use super::link::handshake::{HELLO_VERSION, Hello, Welcome, decode_response, encode_response};
use super::refusal::Refusal;
use super::voter_list::VoterList;
use crate::engine::state_machine::level::FLOOR;
use crate::id::NodeId;

/// Returns the keys and channel binding of the connection under test.
fn fixture() -> (ProofKeys, ChannelBinding) {
    let secret = Secret::try_from("correct horse battery").expect("21 bytes");
    let binding = ChannelBinding {
        exported: [1; 32],
        dialer: [2; 32],
        acceptor: [3; 32],
    };
    (ProofKeys::from_secret(&secret, "n"), binding)
}

/// Fuzzes the handshake. The first byte selects the frame type and whether a valid proof is
/// prepended.
pub(crate) fn handshake(bytes: &[u8]) {
    let Some((&selector, bytes)) = bytes.split_first() else {
        return;
    };
    let (keys, binding) = fixture();
    let kind = ProofKind::from_u8(1 + selector / 4 % 2).expect("two kinds");
    let prove = |side| {
        keys.prove(kind, side, &binding)
            .expect("the keys come from the secret")
            .0
    };
    match selector % 4 {
        0 => check_hello(bytes, &keys, &binding),
        1 => check_hello(
            &[&[kind.as_u8()], &prove(ConnectionSide::Dialer)[..], bytes].concat(),
            &keys,
            &binding,
        ),
        2 => check_welcome(bytes, &keys, &binding),
        // The proof follows the response tag and the version.
        _ => check_welcome(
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

fn check_hello(bytes: &[u8], keys: &ProofKeys, binding: &ChannelBinding) {
    match Hello::authenticate(bytes, keys, binding) {
        Ok((hello, _)) => {
            let _ = hello.scope();
            assert_eq!(hello.kind == ProofKind::Voter, hello.info.voter.is_some());
            let decoded = Hello::authenticate(&hello.to_bytes(), keys, binding);
            assert_eq!(
                decoded.expect("an admitted hello round-trips").0.info,
                hello.info
            );
        }
        Err(refusal) => assert_has_message(&refusal),
    }
}

fn check_welcome(bytes: &[u8], keys: &ProofKeys, binding: &ChannelBinding) {
    match decode_response(bytes) {
        Ok(response) => {
            if let Err(refusal) = &response {
                assert_has_message(refusal);
            }
            let checks = |welcome: &Welcome| {
                [ProofKind::Voter, ProofKind::Observer]
                    .map(|kind| welcome.check(keys, kind, binding).is_ok())
            };
            assert!(
                !response
                    .as_ref()
                    .is_ok_and(|welcome| checks(welcome) == [true; 2])
            );
            let decoded = decode_response(&encode_response(&response))
                .expect("a decoded response round-trips");
            assert_eq!(
                decoded.map(|welcome| welcome.info),
                response.map(|welcome| welcome.info)
            );
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

fn assert_has_message(refusal: &Refusal) {
    assert!(!refusal.to_string().is_empty());
}

/// Decodes the input as a bootstrap message and as a saved identity, then exercises the proposal
/// rules.
pub(crate) fn identity(bytes: &[u8]) {
    let _ = ControlResponse::decode(bytes);
    if let Ok(ControlRequest::Propose { proposal, previous }) = ControlRequest::decode(bytes) {
        let id = proposal
            .members
            .first()
            .map_or(NodeId::from_u64(1), |member| member.id);
        let mut identity = Identity::with_id("n", "a", id);
        let is_valid = proposal.is_valid();
        let accepted = identity.accept(proposal.clone(), previous).is_ok();
        assert_eq!(accepted, is_valid && previous.is_none());
        assert_eq!(identity.commit(proposal.network), accepted);
    }
    if let Ok(mut identity) = Identity::decode(bytes) {
        assert_eq!(Identity::decode(&identity.encode()).as_ref(), Ok(&identity));
        let proposals = identity.proposals.clone();
        for proposal in proposals {
            for member in &proposal.members {
                identity.observe_joined_peer(member.id, proposal.network);
            }
            let _ = identity.accept(proposal, None);
        }
    }
}

/// Fuzzes the text formats. The first byte selects the format.
pub(crate) fn ticket(bytes: &[u8]) {
    let Some((&selector, bytes)) = bytes.split_first() else {
        return;
    };
    let text = String::from_utf8_lossy(bytes);
    match selector % 5 {
        0 => check_ticket(&text),
        // An attacker can compute a valid checksum, so fuzz behind it too.
        1 => check_ticket(&ticket::to_text(bytes.to_vec())),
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
        // One `name address` pair per line.
        _ => {
            let pairs = text
                .lines()
                .map(|line| line.split_once(' ').unwrap_or((line, "h:1")));
            let pairs = pairs.map(|(name, addr)| (name.to_owned(), addr.to_owned()));
            match VoterList::new(pairs.collect()) {
                Ok(voter_list) => {
                    let voters = voter_list.voters();
                    assert!(voters.is_sorted_by(|a, b| a.name < b.name));
                    assert!(matches!(voters.len(), 1 | 3 | 5));
                }
                Err(error) => assert!(!error.to_string().is_empty()),
            }
        }
    }
}

fn check_ticket(text: &str) {
    match text.parse::<Ticket>() {
        Ok(ticket) => {
            assert_eq!(ticket.to_string().parse().as_ref(), Ok(&ticket));
            assert!(
                ticket.voter_list().is_ok(),
                "parsing validates the voter list"
            );
            assert!(!ticket.network().is_empty());
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

#[cfg(test)]
pub(crate) mod samples {
    use super::super::auth::scope::TicketScope;
    use super::super::identity::{Member, NetworkProposal};
    use super::super::link::handshake::{PeerInfo, VoterInfo};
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

    /// Returns valid seed inputs, each with the name of its fuzz target.
    pub(crate) fn all() -> Vec<(&'static str, Vec<u8>)> {
        let (keys, binding) = fixture();
        let voter = VoterInfo {
            id: NodeId::from_u64(6),
            name: "b".into(),
            addr: "h:1".into(),
            synced: 300,
        };
        let info = |voter| PeerInfo {
            network: Some(NetworkId([7; 16])),
            incarnation: 5,
            level: FLOOR,
            voter,
        };
        let hello = Hello::new(&keys, &binding, info(Some(voter.clone()))).unwrap();
        let welcome =
            Welcome::new(&keys, ProofKind::Observer, &binding, info(Some(voter))).unwrap();
        let observer = Hello::new(&keys, &binding, info(None)).unwrap();
        let welcome = encode_response(&Ok(welcome));
        let hello = hello.to_bytes();
        let refused = encode_response(&Err(Refusal::RolledBack {
            actual: 1,
            expected: 2,
        }));
        let mut identity = Identity::with_id("n", "a", NodeId::from_u64(1));
        identity.accept(proposal(), None).unwrap();
        let proposal = proposal();
        let previous = None;
        let propose = ControlRequest::Propose { proposal, previous };
        let secret = Secret::try_from("correct horse battery").unwrap();
        let ticket = Ticket::new("n", &secret, TicketScope::run(), contacts("abc"));
        vec![
            ("handshake", [&[0], &hello[..]].concat()),
            ("handshake", [&[1], &hello[33..]].concat()),
            ("handshake", [&[5], &observer.to_bytes()[33..]].concat()),
            ("handshake", [&[2], &welcome[..]].concat()),
            ("handshake", [&[2], &refused[..]].concat()),
            ("handshake", [&[7], &welcome[34..]].concat()),
            ("identity", identity.encode()),
            ("identity", propose.encode()),
            ("ticket", [&[0], ticket.to_string().as_bytes()].concat()),
            ("ticket", [&[1], &ticket.encode(3)[..]].concat()),
            ("ticket", b"\x04a h:1\nb h:2\nc h:3".to_vec()),
        ]
    }
}
