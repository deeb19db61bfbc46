//! Golden encodings of the handshake, bootstrap messages, identities and tickets. See
//! `codec/released.rs`.

use std::time::{Duration, UNIX_EPOCH};

use super::super::auth::proof::{ChannelBinding, ProofKeys, ProofKind};
use super::super::control::{BootstrapState, ControlRequest, ControlResponse};
use super::super::identity::{Identity, Member, NetworkProposal, ProposalRejection};
use super::super::link::handshake::{
    Hello, PeerInfo, VoterInfo, Welcome, decode_response, encode_response,
};
use super::super::link::{code, kind};
use super::super::refusal::Refusal;
use super::super::rollback::STALE_DISK_REASON;
use super::super::{Contact, Secret, Standing, Ticket, TicketScope, Work};
use crate::codec::released::{Line, check, hex, line};
use crate::engine::transport::PeerKey;
use crate::id::{NetworkId, NodeId};

const NETWORK: NetworkId = NetworkId([7; 16]);

fn secret() -> Secret {
    Secret::try_from("correct horse battery").unwrap()
}

fn scope() -> TicketScope {
    let at = UNIX_EPOCH + Duration::from_millis(1_704_067_200_000);
    TicketScope::run()
        .name("web")
        .namespace("shop")
        .expires_at(at)
}

fn peer_info(is_voter: bool) -> PeerInfo {
    PeerInfo {
        network: Some(NETWORK),
        incarnation: 300,
        level: 1,
        voter: is_voter.then(|| VoterInfo {
            id: NodeId::from_u64(70_000),
            name: "b".into(),
            addr: "b.example:7400".into(),
            synced: 251,
        }),
    }
}

/// Returns samples of each hello, a welcome and each refusal.
fn handshake_lines() -> Vec<Line> {
    let binding = ChannelBinding {
        exported: [1; 32],
        dialer: [2; 32],
        acceptor: [3; 32],
    };
    let keys = ProofKeys::from_secret(&secret(), "orders");
    let scope = scope().encode();
    let ticket_keys = ProofKeys::from_ticket(secret().ticket_key("orders", &scope), scope);
    let mut lines = Vec::new();
    for (name, dialer_keys, is_voter) in [
        ("hello of a voter", &keys, true),
        ("hello of an observer with the secret", &keys, false),
        ("hello of an observer with a ticket", &ticket_keys, false),
    ] {
        let bytes = Hello::new(dialer_keys, &binding, peer_info(is_voter))
            .unwrap()
            .to_bytes();
        let (admitted, _) = Hello::authenticate(&bytes, &keys, &binding).unwrap();
        assert_eq!(admitted.info, peer_info(is_voter), "{name}");
        lines.push((name.into(), hex(&bytes)));
    }
    let welcome = Welcome::new(&keys, ProofKind::Observer, &binding, peer_info(true)).unwrap();
    let bytes = encode_response(&Ok(welcome));
    let decoded = decode_response(&bytes).unwrap().unwrap();
    assert!(decoded.check(&keys, ProofKind::Observer, &binding).is_ok());
    lines.push(("welcome".into(), hex(&bytes)));

    let (theirs, ours) = (NETWORK, NetworkId([8; 16]));
    for (name, refusal) in [
        ("WrongSecret", Refusal::WrongSecret),
        (
            "UnknownVersion",
            Refusal::UnknownVersion {
                found: 5,
                supported: 4,
            },
        ),
        ("Malformed", Refusal::Malformed("why".into())),
        ("NotAVoter", Refusal::NotAVoter),
        ("OtherNetwork", Refusal::NetworkMismatch { theirs, ours }),
        (
            "Restored",
            Refusal::RolledBack {
                actual: 1,
                expected: 300,
            },
        ),
        ("Duplicate", Refusal::Duplicate),
        ("Crowded", Refusal::TooManyObservers { links_max: 1_000 }),
        ("NotReady", Refusal::NotReady),
        ("Expired", Refusal::Expired),
        ("Revoked", Refusal::Revoked { name: "web".into() }),
    ] {
        let bytes = encode_response(&Err(refusal.clone()));
        assert_eq!(decode_response(&bytes).unwrap().unwrap_err(), refusal);
        lines.push((format!("refusal {name}"), hex(&bytes)));
    }
    lines
}

fn proposal() -> NetworkProposal {
    let member = |(id, name): (u64, &str)| Member {
        id: NodeId::from_u64(id),
        name: name.into(),
        addr: format!("{name}.example:7400"),
        key: PeerKey([id as u8; 32]),
    };
    NetworkProposal {
        network: NETWORK,
        members: [(1, "a"), (300, "b"), (70_000, "c")].map(member).into(),
    }
}

fn bootstrap_lines() -> Vec<Line> {
    let request = |name: &str, request| {
        let name = format!("question {name}");
        line(
            &name,
            &request,
            ControlRequest::encode,
            ControlRequest::decode,
        )
    };
    let response = |name: &str, response| {
        let name = format!("answer {name}");
        line(
            &name,
            &response,
            ControlResponse::encode,
            ControlResponse::decode,
        )
    };
    let (proposal, members) = (proposal(), proposal().members);
    let previous = Some(NetworkId([8; 16]));
    let state = BootstrapState {
        configured: vec!["a".into(), "b".into(), "c".into()],
        accepted: Some(NETWORK),
        has_log: true,
    };
    let numbers = crate::codec::AtMost::new(vec![(NodeId::from_u64(300), 7)]);
    vec![
        request("Standing", ControlRequest::State),
        request("Propose", ControlRequest::Propose { proposal, previous }),
        request("Invite", ControlRequest::Invite { members }),
        request(
            "Removed",
            ControlRequest::Removed {
                members_at: (3, 300),
            },
        ),
        response("Standing", ControlResponse::State(state)),
        response("Yes", ControlResponse::Accepted),
        response(
            "No, NotNow",
            ControlResponse::Rejected(ProposalRejection::Retry),
        ),
        response(
            "No, Bound",
            ControlResponse::Rejected(ProposalRejection::AlreadyPromised),
        ),
        request("RecordNumbers", ControlRequest::RecordNumbers),
        response(
            "RecordNumbers",
            ControlResponse::RecordNumbers {
                numbers,
                members_index: 9,
            },
        ),
        request("Work", ControlRequest::Work),
        response("Work", ControlResponse::Work(Work::Finishing)),
        request(
            "Standing of a voter",
            ControlRequest::Standing { committed: 9 },
        ),
        response(
            "Standing of a voter",
            ControlResponse::Standing(Standing {
                is_ready: true,
                own_work: Work::Finishing,
            }),
        ),
        response(
            "Guarded",
            ControlResponse::Guarded {
                consents: true,
                are_all_empty: false,
            },
        ),
    ]
}

fn first_start_lines() -> Vec<Line> {
    let request = |name, it| line(name, &it, ControlRequest::encode, ControlRequest::decode);
    let response = |name, it| line(name, &it, ControlResponse::encode, ControlResponse::decode);
    let voters = || crate::codec::AtMost::new(vec!["a".into()]);

    vec![
        request("question Init", ControlRequest::Init { voters: voters() }),
        request(
            "question Permit",
            ControlRequest::Permit { voters: voters() },
        ),
        response("answer Blocked", ControlResponse::Blocked("b".into())),
    ]
}

fn identity_lines() -> Vec<Line> {
    let identity_line =
        |name: &str, identity| line(name, &identity, Identity::encode, Identity::decode);

    let new = Identity::with_id("orders", "b", NodeId::from_u64(300));
    let mut agreed = new.clone();
    agreed.accept(proposal(), None).unwrap();
    let mut removed = agreed.clone();
    removed.join(NETWORK);
    removed.is_removed = true;

    vec![
        identity_line("identity of a new disk", new),
        identity_line("identity that has agreed", agreed),
        identity_line("identity that was removed", removed),
    ]
}

fn ticket_lines() -> Vec<Line> {
    let voter = |name: &str| Contact {
        name: name.into(),
        addr: format!("{name}.example:7400"),
        key: PeerKey([name.as_bytes()[0]; 32]),
    };
    let ticket = Ticket::new(
        "orders",
        &secret(),
        scope(),
        ["a", "b", "c"].map(voter).into(),
    );
    let with_id = Ticket {
        id: Some(NETWORK),
        ..ticket.clone()
    };
    let text = |name: &str, ticket: &Ticket| {
        assert_eq!(ticket.to_string().parse().as_ref(), Ok(ticket));
        (name.into(), ticket.to_string())
    };
    let scope = |name, scope| line(name, &scope, TicketScope::encode, TicketScope::decode);
    vec![
        scope("scope read", TicketScope::read()),
        scope("scope run", TicketScope::run()),
        scope("scope admin", TicketScope::admin()),
        scope("scope of a namespace", self::scope()),
        text("ticket before the first start", &ticket),
        text("ticket", &with_id),
    ]
}

/// Returns the stream kinds, which end a stream's first frame.
fn kinds_line() -> Line {
    let kinds = [
        kind::HELLO,
        kind::REQUEST,
        kind::STREAM,
        kind::CONTROL,
        kind::PING,
    ];
    ("kinds of frames".into(), hex(&kinds))
}

#[test]
fn peer_formats_match_released_bytes() {
    let mut lines = handshake_lines();
    lines.extend(bootstrap_lines());
    lines.extend(first_start_lines());
    lines.extend(identity_lines());
    lines.extend(ticket_lines());
    lines.push(kinds_line());
    let refusal = format!("{} {STALE_DISK_REASON}9", code::STALE_DISK);
    lines.push(("refusal of a stale disk".into(), refusal));
    let text = include_str!("../released.txt");
    check("src/engine/peer/released.txt", text, &lines);
}
