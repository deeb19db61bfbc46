use super::*;
use crate::engine::peer::Secret;

fn keys() -> AdmissionKeys {
    let secret = Secret::try_from("correct horse battery").unwrap();
    AdmissionKeys::of_secret(&secret, "orders")
}

/// What the holder of a ticket has.
fn ticket_keys() -> AdmissionKeys {
    let secret = Secret::try_from("correct horse battery").unwrap();
    let scope = TicketScope::run().encode();
    AdmissionKeys::of_ticket(secret.ticket_key("orders", &scope), scope)
}

fn binding() -> Binding {
    Binding {
        exported: [1; 32],
        dialer: [2; 32],
        acceptor: [3; 32],
    }
}

fn voter() -> About {
    About {
        network: Some(NetworkId([4; 16])),
        start: 5,
        level: 1,
        voter: Some(AboutVoter {
            id: NodeId::from_u64(6),
            name: "b".into(),
            addr: "10.0.0.2:7400".into(),
            synced: 7,
        }),
    }
}

fn observer() -> About {
    About {
        voter: None,
        ..voter()
    }
}

fn hello(about: About) -> Hello {
    Hello::new(&keys(), &binding(), about).unwrap()
}

fn admit(bytes: &[u8]) -> Result<Hello, Refusal> {
    Hello::admit(bytes, &keys(), &binding()).map(|(hello, _)| hello)
}

/// A fixture kept for ever: nodes of other versions must understand the first 35 bytes.
#[test]
fn the_bytes_of_a_hello_never_change() {
    let bytes = hello(voter()).to_bytes();
    assert_eq!((bytes[0], &bytes[33..36]), (1, &[0, 0, HELLO_VERSION][..]));
    assert_eq!(
        &blake3::hash(&bytes).to_hex()[..32],
        "13d475196a4dcbf2e3b4292df6975a72"
    );
}

#[test]
fn a_hello_round_trips_and_the_longest_fits() {
    for about in [voter(), observer()] {
        let read = admit(&hello(about.clone()).to_bytes()).unwrap();
        assert_eq!(read.about, about);
    }
    let mut long = voter();
    let voter = long.voter.as_mut().unwrap();
    voter.name = "n".repeat(64);
    voter.addr = format!("{}:65535", "h".repeat(253));
    (voter.synced, long.start, long.level) = (u64::MAX, u64::MAX, u32::MAX);
    assert!(hello(long.clone()).to_bytes().len() <= HELLO_BYTES_MAX);
    let welcome = Welcome::new(&keys(), AdmissionKind::Voter, &binding(), long).unwrap();
    assert!(answer_to_bytes(&Ok(welcome)).len() <= HELLO_BYTES_MAX);
}

#[test]
fn an_unproven_peer_hears_wrong_secret_whatever_it_sends() {
    let good = hello(voter()).to_bytes();
    let heard = |bytes: &[u8]| admit(bytes).unwrap_err();
    let mut unproven = good.clone();
    unproven[1] ^= 1;
    assert_eq!(heard(&unproven), Refusal::WrongSecret);
    // Another version, a malformed body, a cut frame, an unknown kind.
    unproven[35] = 9;
    assert_eq!(heard(&unproven), Refusal::WrongSecret);
    unproven.truncate(40);
    assert_eq!(heard(&unproven), Refusal::WrongSecret);
    for cut in 0..35 {
        assert_eq!(heard(&good[..cut]), Refusal::WrongSecret);
    }
    let mut kind = good;
    kind[0] = 3;
    assert_eq!(heard(&kind), Refusal::WrongSecret);
}

#[test]
fn a_hello_is_good_for_one_connection() {
    let other = Binding {
        exported: [9; 32],
        ..binding()
    };
    let error = Hello::admit(&hello(voter()).to_bytes(), &keys(), &other).unwrap_err();
    assert_eq!(error, Refusal::WrongSecret);
}

#[test]
fn a_proven_peer_hears_what_is_wrong() {
    let mut version = hello(voter()).to_bytes();
    version[35] = 9;
    let expected = Refusal::UnknownVersion {
        found: 9,
        known: HELLO_VERSION,
    };
    assert_eq!(admit(&version).unwrap_err(), expected);
    let mut trailing = hello(voter()).to_bytes();
    trailing.push(0);
    assert!(matches!(admit(&trailing), Err(Refusal::Malformed(_))));
    // The proof of an observer, and the words of a voter.
    let mut disguised = hello(observer());
    disguised.about = voter();
    assert!(matches!(
        admit(&disguised.to_bytes()),
        Err(Refusal::Malformed(_))
    ));
}

#[test]
fn a_reflected_proof_does_not_prove_the_acceptor() {
    let hello = hello(voter());
    let mut welcome = Welcome::new(&keys(), AdmissionKind::Voter, &binding(), voter()).unwrap();
    assert_eq!(
        welcome.check(&keys(), AdmissionKind::Voter, &binding()),
        Ok(())
    );
    // Nor does a welcome for an observer prove a voter.
    let other_kind = welcome.check(&keys(), AdmissionKind::Observer, &binding());
    assert_eq!(other_kind, Err(Refusal::WrongSecret));
    welcome.proof = hello.proof;
    let reflected = welcome.check(&keys(), AdmissionKind::Voter, &binding());
    assert_eq!(reflected, Err(Refusal::WrongSecret));
}

#[test]
fn a_ticket_admits_observers_alone() {
    let hello = Hello::new(&ticket_keys(), &binding(), observer()).unwrap();
    let admitted = admit(&hello.to_bytes()).unwrap();
    assert_eq!(admitted.kind, AdmissionKind::Observer);
    assert_eq!(admitted.scope(), Ok(Some(TicketScope::run())));
    assert!(Hello::new(&ticket_keys(), &binding(), voter()).is_none());
    let (_, keys) = Hello::admit(&hello.to_bytes(), &keys(), &binding()).unwrap();
    let welcome = Welcome::new(&keys, AdmissionKind::Observer, &binding(), voter()).unwrap();
    assert_eq!(
        welcome.check(&ticket_keys(), AdmissionKind::Observer, &binding()),
        Ok(())
    );
    // Only voters accept.
    let observer = Welcome::new(&keys, AdmissionKind::Observer, &binding(), observer()).unwrap();
    let refused = observer.check(&ticket_keys(), AdmissionKind::Observer, &binding());
    assert!(matches!(refused, Err(Refusal::Malformed(_))));
}

/// The attack: the holder of a ticket says that it may do more.
#[test]
fn changed_scope_is_a_wrong_secret() {
    let mut hello = Hello::new(&ticket_keys(), &binding(), observer()).unwrap();
    for scope in [TicketScope::admin().encode(), Vec::new()] {
        hello.scope = scope;
        assert_eq!(admit(&hello.to_bytes()).unwrap_err(), Refusal::WrongSecret);
    }
}

#[test]
fn answers_round_trip_and_a_refusal_outlives_the_version_of_the_bodies() {
    let welcome = Welcome::new(&keys(), AdmissionKind::Voter, &binding(), voter()).unwrap();
    let read = answer_from_bytes(&answer_to_bytes(&Ok(welcome)))
        .unwrap()
        .unwrap();
    assert_eq!(read.about, voter());
    let refusal = Refusal::UnknownVersion { found: 1, known: 2 };
    let bytes = answer_to_bytes(&Err(refusal.clone()));
    // A fixture kept for ever.
    assert_eq!(bytes, [1, 1, 1, 1, 2]);
    assert!(matches!(answer_from_bytes(&bytes), Ok(Err(heard)) if heard == refusal));
    assert!(answer_from_bytes(&[2]).is_err() && answer_from_bytes(&[]).is_err());
}
