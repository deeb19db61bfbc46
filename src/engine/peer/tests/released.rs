//! What nodes of all releases say to each other before and while they are linked, and the texts that
//! people hand on. See `codec/released.rs`.

use std::time::{Duration, UNIX_EPOCH};

use super::super::auth::proof::{AdmissionKeys, AdmissionKind, Binding};
use super::super::bootstrap::messages::{DiskStanding, FirstStartAnswer, Question};
use super::super::identity::{Disagreement, Identity, Member, NetworkProposal};
use super::super::link::handshake::{
    About, AboutVoter, Hello, Welcome, answer_from_bytes, answer_to_bytes,
};
use super::super::link::kind;
use super::super::refusal::Refusal;
use super::super::{Contact, Secret, Ticket, TicketScope};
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

fn about(voter: bool) -> About {
    About {
        network: Some(NETWORK),
        start: 300,
        level: 1,
        voter: voter.then(|| AboutVoter {
            id: NodeId::from_u64(70_000),
            name: "b".into(),
            addr: "b.example:7400".into(),
            synced: 251,
        }),
    }
}

/// A hello, a welcome and each refusal.
fn of_admission() -> Vec<Line> {
    let binding = Binding {
        exported: [1; 32],
        dialer: [2; 32],
        acceptor: [3; 32],
    };
    let keys = AdmissionKeys::of_secret(&secret(), "orders");
    let scope = scope().encode();
    let of_ticket = AdmissionKeys::of_ticket(secret().ticket_key("orders", &scope), scope);
    let mut lines = Vec::new();
    for (name, own, is_voter) in [
        ("hello of a voter", &keys, true),
        ("hello of an observer with the secret", &keys, false),
        ("hello of an observer with a ticket", &of_ticket, false),
    ] {
        let bytes = Hello::new(own, &binding, about(is_voter))
            .unwrap()
            .to_bytes();
        let (admitted, _) = Hello::admit(&bytes, &keys, &binding).unwrap();
        assert_eq!(admitted.about, about(is_voter), "{name}");
        lines.push((name.into(), hex(&bytes)));
    }
    let welcome = Welcome::new(&keys, AdmissionKind::Observer, &binding, about(true)).unwrap();
    let bytes = answer_to_bytes(&Ok(welcome));
    let read = answer_from_bytes(&bytes).unwrap().unwrap();
    assert!(read.check(&keys, AdmissionKind::Observer, &binding).is_ok());
    lines.push(("welcome".into(), hex(&bytes)));

    let (theirs, ours) = (NETWORK, NetworkId([8; 16]));
    for (name, refusal) in [
        ("WrongSecret", Refusal::WrongSecret),
        (
            "UnknownVersion",
            Refusal::UnknownVersion { found: 5, known: 4 },
        ),
        ("Malformed", Refusal::Malformed("why".into())),
        ("NotAVoter", Refusal::NotAVoter),
        ("OtherNetwork", Refusal::OtherNetwork { theirs, ours }),
        ("Restored", Refusal::Restored { has: 1, had: 300 }),
        ("Duplicate", Refusal::Duplicate),
        ("Crowded", Refusal::Crowded { links_max: 1_000 }),
        ("NotReady", Refusal::NotReady),
        ("Expired", Refusal::Expired),
        ("Revoked", Refusal::Revoked { name: "web".into() }),
    ] {
        let bytes = answer_to_bytes(&Err(refusal.clone()));
        assert_eq!(answer_from_bytes(&bytes).unwrap().unwrap_err(), refusal);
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

fn of_first_start() -> Vec<Line> {
    let ask = |name: &str, question| {
        let name = format!("question {name}");
        line(&name, &question, Question::encode, Question::decode)
    };
    let answer = |name: &str, answer| {
        let name = format!("answer {name}");
        line(
            &name,
            &answer,
            FirstStartAnswer::encode,
            FirstStartAnswer::decode,
        )
    };
    let keep = |name: &str, identity| line(name, &identity, Identity::encode, Identity::decode);
    let (proposal, members) = (proposal(), proposal().members);
    let over = Some(NetworkId([8; 16]));
    let standing = DiskStanding {
        listed: vec!["a".into(), "b".into(), "c".into()],
        accepted: Some(NETWORK),
        has_log: true,
    };
    let new = Identity::with_id("orders", "b", NodeId::from_u64(300));
    let mut agreed = new.clone();
    agreed.accept(proposal.clone(), None).unwrap();
    let mut removed = agreed.clone();
    removed.join(NETWORK);
    removed.is_removed = true;
    vec![
        ask("Standing", Question::Standing),
        ask("Propose", Question::Propose { proposal, over }),
        ask("Invite", Question::Invite { members }),
        ask(
            "Removed",
            Question::Removed {
                members_at: (3, 300),
            },
        ),
        answer("Standing", FirstStartAnswer::Standing(standing)),
        answer("Yes", FirstStartAnswer::Yes),
        answer("No, NotNow", FirstStartAnswer::No(Disagreement::NotNow)),
        answer("No, Bound", FirstStartAnswer::No(Disagreement::Bound)),
        keep("identity of a new disk", new),
        keep("identity that has agreed", agreed),
        keep("identity that was removed", removed),
    ]
}

fn of_tickets() -> Vec<Line> {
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

/// The last byte of the first frame of a stream.
fn of_kinds() -> Line {
    let kinds = [
        kind::HELLO,
        kind::REQUEST,
        kind::STREAM,
        kind::QUESTION,
        kind::PING,
    ];
    ("kinds of frames".into(), hex(&kinds))
}

#[test]
fn nodes_of_all_releases_can_link() {
    let mut lines = of_admission();
    lines.extend(of_first_start());
    lines.extend(of_tickets());
    lines.push(of_kinds());
    let text = include_str!("../released.txt");
    check("src/engine/peer/released.txt", text, &lines);
}
