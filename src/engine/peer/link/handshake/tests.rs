use super::*;
use crate::engine::peer::Secret;

fn keys() -> ProofKeys {
    let secret = Secret::try_from("correct horse battery").unwrap();
    ProofKeys::from_secret(&secret, "orders")
}

fn ticket_keys() -> ProofKeys {
    let secret = Secret::try_from("correct horse battery").unwrap();
    let scope = TicketScope::run().encode();
    ProofKeys::from_ticket(secret.ticket_key("orders", &scope), scope)
}

fn binding() -> ChannelBinding {
    ChannelBinding {
        exported: [1; 32],
        dialer: [2; 32],
        acceptor: [3; 32],
    }
}

fn voter() -> PeerInfo {
    PeerInfo {
        network: Some(NetworkId([4; 16])),
        incarnation: 5,
        level: 1,
        voter: Some(VoterInfo {
            id: NodeId::from_u64(6),
            name: "b".into(),
            addr: "10.0.0.2:7400".into(),
            synced: 7,
        }),
    }
}

fn observer() -> PeerInfo {
    PeerInfo {
        voter: None,
        ..voter()
    }
}

fn hello(info: PeerInfo) -> Hello {
    Hello::new(&keys(), &binding(), info).unwrap()
}

fn admit(bytes: &[u8]) -> Result<Hello, Refusal> {
    Hello::authenticate(bytes, &keys(), &binding()).map(|(hello, _)| hello)
}

/// Golden bytes: every release must understand the first 35 bytes.
#[test]
fn hello_encoding_is_stable() {
    let bytes = hello(voter()).to_bytes();
    assert_eq!((bytes[0], &bytes[33..36]), (1, &[0, 0, HELLO_VERSION][..]));
    assert_eq!(
        &blake3::hash(&bytes).to_hex()[..32],
        "13d475196a4dcbf2e3b4292df6975a72"
    );
}

#[test]
fn hello_round_trips_and_longest_fits_limit() {
    for info in [voter(), observer()] {
        let decoded = admit(&hello(info.clone()).to_bytes()).unwrap();
        assert_eq!(decoded.info, info);
    }
    let mut long = voter();
    let voter = long.voter.as_mut().unwrap();
    voter.name = "n".repeat(64);
    voter.addr = format!("{}:65535", "h".repeat(253));
    (voter.synced, long.incarnation, long.level) = (u64::MAX, u64::MAX, u32::MAX);
    assert!(hello(long.clone()).to_bytes().len() <= HELLO_BYTES_MAX);
    let welcome = Welcome::new(&keys(), ProofKind::Voter, &binding(), long).unwrap();
    assert!(encode_response(&Ok(welcome)).len() <= HELLO_BYTES_MAX);
}

#[test]
fn unauthenticated_peer_always_gets_wrong_secret() {
    let valid = hello(voter()).to_bytes();
    let refusal_for = |bytes: &[u8]| admit(bytes).unwrap_err();
    let mut forged = valid.clone();
    forged[1] ^= 1;
    assert_eq!(refusal_for(&forged), Refusal::WrongSecret);
    // An unknown version, a malformed body, a truncated frame and an unknown kind.
    forged[35] = 9;
    assert_eq!(refusal_for(&forged), Refusal::WrongSecret);
    forged.truncate(40);
    assert_eq!(refusal_for(&forged), Refusal::WrongSecret);
    for len in 0..35 {
        assert_eq!(refusal_for(&valid[..len]), Refusal::WrongSecret);
    }
    let mut kind = valid;
    kind[0] = 3;
    assert_eq!(refusal_for(&kind), Refusal::WrongSecret);
}

#[test]
fn hello_is_bound_to_its_connection() {
    let other = ChannelBinding {
        exported: [9; 32],
        ..binding()
    };
    let error = Hello::authenticate(&hello(voter()).to_bytes(), &keys(), &other).unwrap_err();
    assert_eq!(error, Refusal::WrongSecret);
}

#[test]
fn authenticated_peer_gets_specific_refusal() {
    let mut version = hello(voter()).to_bytes();
    version[35] = 9;
    let expected = Refusal::UnknownVersion {
        found: 9,
        supported: HELLO_VERSION,
    };
    assert_eq!(admit(&version).unwrap_err(), expected);
    let mut trailing = hello(voter()).to_bytes();
    trailing.push(0);
    assert!(matches!(admit(&trailing), Err(Refusal::Malformed(_))));
    // An observer's proof with a voter's body.
    let mut disguised = hello(observer());
    disguised.info = voter();
    assert!(matches!(
        admit(&disguised.to_bytes()),
        Err(Refusal::Malformed(_))
    ));
}

#[test]
fn reflected_proof_does_not_authenticate_acceptor() {
    let hello = hello(voter());
    let mut welcome = Welcome::new(&keys(), ProofKind::Voter, &binding(), voter()).unwrap();
    assert_eq!(welcome.check(&keys(), ProofKind::Voter, &binding()), Ok(()));
    // A welcome is valid only for the kind of hello that it responds to.
    let other_kind = welcome.check(&keys(), ProofKind::Observer, &binding());
    assert_eq!(other_kind, Err(Refusal::WrongSecret));
    welcome.proof = hello.proof;
    let reflected = welcome.check(&keys(), ProofKind::Voter, &binding());
    assert_eq!(reflected, Err(Refusal::WrongSecret));
}

#[test]
fn ticket_admits_only_observers() {
    let hello = Hello::new(&ticket_keys(), &binding(), observer()).unwrap();
    let admitted = admit(&hello.to_bytes()).unwrap();
    assert_eq!(admitted.kind, ProofKind::Observer);
    assert_eq!(admitted.scope(), Ok(Some(TicketScope::run())));
    assert!(Hello::new(&ticket_keys(), &binding(), voter()).is_none());
    let (_, keys) = Hello::authenticate(&hello.to_bytes(), &keys(), &binding()).unwrap();
    let welcome = Welcome::new(&keys, ProofKind::Observer, &binding(), voter()).unwrap();
    assert_eq!(
        welcome.check(&ticket_keys(), ProofKind::Observer, &binding()),
        Ok(())
    );
    // Only voters accept.
    let observer = Welcome::new(&keys, ProofKind::Observer, &binding(), observer()).unwrap();
    let refused = observer.check(&ticket_keys(), ProofKind::Observer, &binding());
    assert!(matches!(refused, Err(Refusal::Malformed(_))));
}

/// Privilege escalation: a ticket holder claims a wider scope.
#[test]
fn tampered_scope_gets_wrong_secret() {
    let mut hello = Hello::new(&ticket_keys(), &binding(), observer()).unwrap();
    for scope in [TicketScope::admin().encode(), Vec::new()] {
        hello.scope = scope;
        assert_eq!(admit(&hello.to_bytes()).unwrap_err(), Refusal::WrongSecret);
    }
}

#[test]
fn responses_round_trip_and_refusal_encoding_is_stable() {
    let welcome = Welcome::new(&keys(), ProofKind::Voter, &binding(), voter()).unwrap();
    let decoded = decode_response(&encode_response(&Ok(welcome)))
        .unwrap()
        .unwrap();
    assert_eq!(decoded.info, voter());
    let refusal = Refusal::UnknownVersion {
        found: 1,
        supported: 2,
    };
    let bytes = encode_response(&Err(refusal.clone()));
    // Golden bytes.
    assert_eq!(bytes, [1, 1, 1, 1, 2]);
    assert!(matches!(decode_response(&bytes), Ok(Err(decoded)) if decoded == refusal));
    assert!(decode_response(&[2]).is_err() && decode_response(&[]).is_err());
}
