//! An invalid configuration is refused before anything is sent or stored, with an error that says
//! what is wrong and how to fix it.

use std::io::{BufRead, BufReader};
use std::net::UdpSocket;
use std::process::Stdio;

use raft_once::admin::VoterListError;
use raft_once::{
    EmptyDisk, EncodeError, Error, Network, NetworkBuilder, NetworkError, Once, OnceConfig, Secret,
    SecretError, Ticket, TicketError,
};

use crate::support::output::Finished;
use crate::support::ports::free_addr;
use crate::support::process::{SECRET, current_test};
use crate::support::wait::{HANG_TIMEOUT, finish, until_async};

const OTHER_SECRET: &str = "2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";

fn three_voters() -> [(&'static str, String); 3] {
    ["a", "b", "c"].map(|name| (name, free_addr()))
}

/// Starts the node, and expects an error that contains all `phrases`.
async fn refused(builder: NetworkBuilder, phrases: &[&str]) -> NetworkError {
    let error = match finish("an error", builder.start()).await {
        Ok(network) => panic!("{network:?} started"),
        Err(error) => error,
    };
    let text = error.to_string();
    for phrase in phrases {
        assert!(text.contains(phrase), "{phrase:?} is not in: {text}");
    }
    // `main` and `unwrap` print this.
    assert_eq!(format!("{error:?}"), text);
    error
}

/// Waits until the node reports a connection error for `voter` that contains all `phrases`.
async fn expect_voter_error(network: &Network, voter: &str, phrases: &[&str]) {
    let voter_error = || {
        let status = network.status();
        let voter = status.voters.into_iter().find(|v| v.name == voter).unwrap();
        assert!(!voter.linked);
        voter.error
    };
    until_async(format!("an error for {voter}"), || voter_error().is_some()).await;
    // The first error may be a transient one.
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(15);
    loop {
        let text = voter_error().unwrap_or_default();
        let missing: Vec<_> = phrases
            .iter()
            .filter(|phrase| !text.contains(**phrase))
            .collect();
        if missing.is_empty() {
            return;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "{missing:?} missing in the error for {voter}: {text:?}"
        );
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn voter_missing_from_the_voter_list_is_refused() {
    let builder = Network::builder("bad")
        .voters(three_voters())
        .name("d")
        .in_memory();
    let error = refused(
        builder,
        &["\"d\"", "a, b, c", "start this node under one of"],
    )
    .await;
    assert!(matches!(error, NetworkError::UnknownVoter { name, .. } if name == "d"));
}

#[tokio::test]
async fn invalid_voter_list_is_refused() {
    let with_voters = |count: usize| {
        let voters = (0..count).map(|n| (format!("v{n}"), format!("127.0.0.1:{}", 7_000 + n)));
        Network::builder("bad")
            .voters(voters.collect::<Vec<_>>())
            .name("v0")
            .in_memory()
    };
    refused(with_voters(0), &["empty", "1, 3 or 5"]).await;
    refused(
        with_voters(2),
        &[
            "list of 2 voters",
            "no more failures than one of 1",
            "1, 3 or 5",
        ],
    )
    .await;
    refused(
        with_voters(4),
        &[
            "list of 4 voters",
            "no more failures than one of 3",
            "1, 3 or 5",
        ],
    )
    .await;
    for count in [6, 7] {
        let error = refused(with_voters(count), &["too large", "observers", "1, 3 or 5"]).await;
        let expected = VoterListError::TooLarge { voters: count };
        assert!(matches!(error, NetworkError::VoterList(error) if error == expected));
    }

    let pairs = |pairs: [(&str, &str); 3]| {
        let pairs = pairs.map(|(name, addr)| (name.to_string(), addr.to_string()));
        Network::builder("bad").voters(pairs).name("a").in_memory()
    };
    let same = [
        ("a", "127.0.0.1:7001"),
        ("b", "127.0.0.1:7002"),
        ("a", "127.0.0.1:7003"),
    ];
    refused(
        pairs(same),
        &["two voters are called \"a\"", "give each a unique name"],
    )
    .await;
    let same = [
        ("a", "127.0.0.1:7001"),
        ("b", "127.0.0.1:7002"),
        ("c", "127.0.0.1:7002"),
    ];
    refused(
        pairs(same),
        &["\"b\"", "\"c\"", "same address", "127.0.0.1:7002"],
    )
    .await;
    let nameless = [
        ("a", "127.0.0.1:7001"),
        ("", "127.0.0.1:7002"),
        ("c", "127.0.0.1:7003"),
    ];
    refused(pairs(nameless), &["empty name", "give it one"]).await;
    let solo = || {
        Network::builder("")
            .voters([("a", "127.0.0.1:0")])
            .name("a")
            .in_memory()
    };
    refused(solo(), &["network name", "1 to 64 bytes"]).await;
}

#[tokio::test]
async fn address_that_does_not_parse_is_refused_for_every_voter() {
    for (bad, what) in [
        ("not an address", "has no port"),
        ("127.0.0.1", "has no port"),
        ("127.0.0.1:http", "port that is not a number"),
        ("127.0.0.1:70000", "port that is not a number"),
        ("::1:7400", "IPv6 address without brackets"),
        ("300.0.0.1:7400", "is not an IPv4 address"),
        ("under the bridge:7400", "no host name has"),
    ] {
        for own in [true, false] {
            let mut voters = three_voters();
            voters[if own { 0 } else { 1 }].1 = bad.into();
            let builder = Network::builder("bad").voters(voters).name("a").in_memory();
            let name = if own { "\"a\"" } else { "\"b\"" };
            refused(builder, &[bad, what, name, "write host:port"]).await;
        }
    }
}

#[tokio::test]
async fn own_address_that_does_not_resolve_is_refused() {
    let mut voters = three_voters();
    voters[0].1 = "no-such-host.invalid:7400".into();
    let builder = Network::builder("bad").voters(voters).name("a").in_memory();
    let phrases = [
        "no-such-host.invalid:7400",
        "cannot resolve",
        "check the address",
    ];
    let error = refused(builder, &phrases).await;
    assert!(matches!(error, NetworkError::Resolve { .. }), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresolvable_peer_address_is_reported_in_the_status() {
    let mut voters = three_voters();
    voters[1].1 = "no-such-host.invalid:7400".into();
    let builder = Network::builder("bad")
        .voters(voters)
        .name("a")
        .secret(SECRET)
        .in_memory();
    // The node binds its own address, which is on loopback although not all voters are.
    let network = finish("the start", builder.start()).await.unwrap();
    expect_voter_error(&network, "b", &["no-such-host.invalid:7400"]).await;
    assert!(!network.status().is_connected);
    network.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_secret_nothing_but_loopback_is_bound_and_nothing_is_sent() {
    let peers = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let voters = [
        ("a", free_addr()),
        ("b", peers[0].local_addr().unwrap().to_string()),
        ("c", peers[1].local_addr().unwrap().to_string()),
    ];
    let open = "0.0.0.0:0".parse().unwrap();
    for voter in [Some("a"), None] {
        let mut builder = Network::builder("bad")
            .voters(voters.clone())
            .in_memory()
            .bind(open);
        if let Some(voter) = voter {
            builder = builder.name(voter);
        }
        let phrases = [
            "0.0.0.0:0",
            "needs a secret",
            "Secret::generate()",
            "loopback",
        ];
        let error = refused(builder, &phrases).await;
        assert!(matches!(error, NetworkError::SecretMissing { addr } if addr == open));
    }
    for peer in &peers {
        peer.set_nonblocking(true).unwrap();
        let received = peer.recv_from(&mut [0; 2048]);
        assert!(received.is_err(), "something was sent: {received:?}");
    }
}

#[tokio::test]
async fn without_a_secret_only_a_sole_voter_starts_and_it_admits_no_other_node() {
    let phrases = ["need a secret", "openssl rand", "RAFT_ONCE_SECRET_FILE"];
    let one_of_three = Network::builder("shop").voters(three_voters()).name("a");
    refused(one_of_three.in_memory(), &phrases).await;

    let dir = tempfile::tempdir().unwrap();
    let cluster = Network::builder("shop").voters([("a", free_addr())]);
    let sole = cluster.clone().name("a").data_dir(dir.path());
    let first = sole.clone().start().await.unwrap();
    Once::<u8>::writer(&first, "cell").write(7).await.unwrap();
    refused(cluster.clone(), &phrases).await;

    // Releases before 0.2.0 used this secret instead of none.
    let guess = cluster.secret("raft-once: loopback, no secret");
    let ticket = first.ticket();
    first.shutdown().await;

    let second = sole.start().await.unwrap();
    assert_eq!(Once::<u8>::reader(&second, "cell").wait().await, Ok(&7));
    for builder in [guess, NetworkBuilder::from_ticket(ticket)] {
        let other = builder.write_timeout_ms(1_000).start().await.unwrap();
        let read = Once::<u8>::reader(&other, "cell").read_linearizable().await;
        assert!(read.is_err(), "{read:?}");
        other.shutdown().await;
    }
    second.shutdown().await;
}

#[tokio::test]
async fn weak_secret_is_refused() {
    let with = |secret: &str| {
        Network::builder("bad")
            .voters(three_voters())
            .name("a")
            .in_memory()
            .secret(secret)
    };
    let error = refused(with("hunter2"), &["128", "Secret::generate()"]).await;
    assert!(
        matches!(error, NetworkError::Secret(SecretError::TooShort { .. })),
        "{error:?}"
    );
    assert!(!error.to_string().contains("hunter2"), "{error}");
    refused(with(""), &["128"]).await;
    refused(with(&"ab".repeat(40)), &["Secret::generate()"]).await;
    assert!(Secret::try_from("hunter2").is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_different_secrets_do_not_connect_and_report_why() {
    let voters = three_voters();
    let start = async |name: &str, secret: &str| {
        // The first write waits for bootstrap.
        let write_timeout_ms = if secret == SECRET { 30_000 } else { 1_000 };
        let builder = Network::builder("secrets")
            .voters(voters.clone())
            .secret(secret);
        let started = builder
            .name(name)
            .in_memory()
            .write_timeout_ms(write_timeout_ms)
            .start();
        finish("the start", started).await.unwrap()
    };
    let right = [start("a", SECRET).await, start("b", SECRET).await];
    let wrong = start("c", OTHER_SECRET).await;
    let phrases = ["secret"];
    expect_voter_error(&wrong, "a", &phrases).await;
    expect_voter_error(&wrong, "b", &phrases).await;
    expect_voter_error(&right[0], "c", &phrases).await;
    expect_voter_error(&right[1], "c", &phrases).await;
    let write = Once::<u64>::writer(&wrong, "cell").write(1).await;
    assert!(matches!(write, Err(Error::Refused(1, _))), "{write:?}");

    // Restarted with the right secret, the voter joins.
    wrong.shutdown().await;
    let corrected = start("c", SECRET).await;
    for network in [&right[0], &right[1], &corrected] {
        until_async("all are connected", || {
            network.status().voters.iter().all(|v| v.linked)
        })
        .await;
    }
    let cell = Once::<u64>::writer(&corrected, "cell");
    finish("the write", cell.write(2)).await.unwrap();
    assert_eq!(cell.read(), Some(2));
    for network in right.into_iter().chain([corrected]) {
        network.shutdown().await;
    }
}

#[tokio::test]
async fn voter_without_storage_and_observer_with_storage_are_refused() {
    let builder = Network::builder("bad").voters(three_voters()).name("a");
    let error = refused(builder, &["\"a\"", "data_dir", "in_memory()"]).await;
    assert!(matches!(error, NetworkError::NoStorage { .. }), "{error:?}");

    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("kept");
    let builder = Network::builder("bad")
        .voters(three_voters())
        .data_dir(&data_dir);
    let error = refused(builder, &["observer", "remove data_dir", "name the voter"]).await;
    assert!(
        matches!(error, NetworkError::StorageOfObserver),
        "{error:?}"
    );
    assert!(
        !data_dir.exists(),
        "something was made for a node that did not start"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_in_use_is_reported_and_the_data_directory_stays_unlocked() {
    let taken = UdpSocket::bind(free_addr()).unwrap();
    let addr = taken.local_addr().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let builder = || {
        Network::builder("bad")
            .voters([("a", addr.to_string())])
            .name("a")
            .data_dir(dir.path())
    };
    let error = refused(
        builder(),
        &[&addr.to_string(), "cannot be bound", "no other process"],
    )
    .await;
    assert!(matches!(error, NetworkError::Bind { addr: named, .. } if named == addr));
    let elsewhere = Network::builder("bad").voters([("a", "192.0.2.1:7400")]);
    let elsewhere = elsewhere.name("a").secret(SECRET).in_memory();
    refused(elsewhere, &["192.0.2.1:7400", "address of this machine"]).await;
    drop(taken);
    let network = finish("the start", builder().start()).await.unwrap();
    assert_eq!(network.local_addr(), addr);
    network.shutdown().await;
}

#[tokio::test]
async fn empty_corrupt_or_foreign_text_is_not_a_ticket() {
    let network = Network::new("tickets").await.unwrap();
    let good = network.ticket().to_string();
    assert!(good.parse::<Ticket>().is_ok());
    let parsed = |text: &str| text.parse::<Ticket>().unwrap_err();
    for none in ["", "  \n", "hunter2", "https://example.com"] {
        assert_eq!(parsed(none), TicketError::NotATicket, "{none:?}");
        assert!(parsed(none).to_string().contains("starts with \"once1\""));
    }
    let half = &good[..good.len() / 2];
    let mut swapped = good.clone().into_bytes();
    let middle = swapped.len() / 2;
    let at = (middle..)
        .find(|at| swapped[*at] != swapped[*at + 1])
        .unwrap();
    swapped.swap(at, at + 1);
    let swapped = String::from_utf8(swapped).unwrap();
    for corrupt in [half, &swapped, "once1", &format!("{good}a")] {
        let error = parsed(corrupt);
        assert_eq!(error, TicketError::Damaged, "{corrupt}");
        assert!(error.to_string().contains("copy it again"), "{error}");
    }
    assert!(matches!(
        parsed(&"once1".repeat(4_000)),
        TicketError::TooLong { .. }
    ));
    network.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ticket_for_another_secret_is_refused_and_the_status_reports_why() {
    let addr = free_addr();
    let start = async |secret: &str| {
        let builder = Network::builder("tickets")
            .voters([("a", addr.clone())])
            .secret(secret);
        finish("the start", builder.name("a").in_memory().start())
            .await
            .unwrap()
    };
    let old = start(OTHER_SECRET).await;
    let stale = old.ticket();
    old.shutdown().await;
    let network = start(SECRET).await;

    let observer = finish("joining", Network::join(&stale)).await.unwrap();
    expect_voter_error(&observer, "a", &["secret", "ticket"]).await;
    assert!(!observer.status().is_connected);
    assert_eq!(network.status().observers, 0);
    observer.shutdown().await;

    let observer = finish("joining", Network::join(network.ticket()))
        .await
        .unwrap();
    until_async("the new ticket admits", || observer.status().is_connected).await;
    observer.shutdown().await;
    network.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_value_is_returned_and_the_cell_stays_usable() {
    let network = Network::new("large").await.unwrap();
    let observer = Network::join(network.ticket()).await.unwrap();
    let small = OnceConfig::new().value_bytes_max(100);
    let mib = 1024 * 1024;
    for node in [&network, &observer] {
        for (config, limit) in [(OnceConfig::new(), mib), (small.clone(), 100)] {
            let cell = Once::<String>::writer_with_config(node, format!("cell-{limit}"), config);
            let version = cell.version();
            let value = "x".repeat(limit);
            let Err(Error::Encoding(returned, error)) = cell.write(value.clone()).await else {
                panic!("a value of more than {limit} bytes was taken");
            };
            assert_eq!(returned, value);
            assert_eq!(error, EncodeError::TooLarge { bytes_max: limit });
            let text = error.to_string();
            assert!(text.contains(&limit.to_string()), "{text}");
            assert!(text.contains("OnceConfig::value_bytes_max"), "{text}");
            assert_eq!(cell.version(), version, "something was sent");
        }
    }
    // A value just below the limit reaches another node intact.
    let fits = "x".repeat(mib - 8);
    let cell = Once::<String>::writer(&observer, format!("cell-{mib}"));
    finish("the write", cell.write(fits.clone())).await.unwrap();
    let there = Once::<String>::reader(&network, format!("cell-{mib}"));
    let found = finish("the value", there.await_value()).await.unwrap();
    assert!(found == fits);
    observer.shutdown().await;
    network.shutdown().await;
}

#[tokio::test]
async fn relay_needs_a_valid_url_and_a_secret() {
    let voter = Network::builder("test").voters([("a", "127.0.0.1:0")]);
    let voter = voter.name("a").in_memory();
    let invalid = voter.clone().secret(SECRET).relay("relay.test:3340");
    refused(invalid, &["invalid relay URL", "https://HOST"]).await;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let open = voter.relay(format!("http://{}", listener.local_addr().unwrap()));
    let error = refused(open, &["through its relay", "needs a secret"]).await;
    assert!(matches!(error, NetworkError::Relay { .. }));
}

#[tokio::test]
async fn join_reads_the_relay_from_the_environment() {
    const RELAY: &str = "RAFT_ONCE_RELAY";
    if std::env::var_os(RELAY).is_none() {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child
            .args([&current_test(), "--exact"])
            .env(RELAY, "no URL");
        assert!(Finished::run(&mut child).expect(0).contains("1 passed"));
        return;
    }
    let cluster = Network::builder("test")
        .voters(three_voters())
        .secret(SECRET);
    let ticket = cluster.ticket().unwrap();
    let error = Network::join(&ticket).await.unwrap_err().to_string();
    assert!(error.starts_with("RAFT_ONCE_RELAY: invalid"), "{error}");
}

#[tokio::test]
async fn in_memory_cluster_does_not_start_where_the_environment_names_one() {
    const VARIABLES: [&str; 3] = [
        "RAFT_ONCE_VOTERS",
        "RAFT_ONCE_TICKET",
        "RAFT_ONCE_TICKET_FILE",
    ];

    let is_set = |variable: &&str| std::env::var_os(variable).is_some();
    let Some(variable) = VARIABLES.into_iter().find(is_set) else {
        for variable in VARIABLES {
            // An empty variable counts as unset, as it does for `from_env`.
            for value in ["a=127.0.0.1:7400", ""] {
                let mut child = std::process::Command::new(std::env::current_exe().unwrap());
                child
                    .args([&current_test(), "--exact"])
                    .env(variable, value);
                assert!(Finished::run(&mut child).expect(0).contains("1 passed"));
            }
        }
        return;
    };

    let started = Network::new("demo").await;
    if std::env::var_os(variable).unwrap().is_empty() {
        return started.unwrap().shutdown().await;
    }
    let error = started.unwrap_err().to_string();
    assert!(error.starts_with(&format!("{variable}: ")), "{error}");
    assert!(error.contains("Network::from_env"), "{error}");
    assert!(error.contains(&format!("`env -u {variable}`")), "{error}");
}

#[tokio::test]
async fn waiting_voter_names_the_next_step_without_a_subscriber() {
    const DATA_DIR: &str = "WAITING_VOTER_DATA_DIR";

    if let Some(dir) = std::env::var_os(DATA_DIR) {
        let builder = Network::builder("test")
            .voters([("a", free_addr())])
            .name("a");
        let builder = builder.data_dir(dir).empty_disk(EmptyDisk::Wait);
        let network = builder.start().await.unwrap();
        let cell = Once::<u8>::writer(&network, "cell");
        let _ = tokio::time::timeout(HANG_TIMEOUT, cell.get_or_init_exclusive(async || 1)).await;
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let mut child = std::process::Command::new(std::env::current_exe().unwrap())
        .args([&current_test(), "--exact"])
        .env(DATA_DIR, dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let line = BufReader::new(child.stderr.take().unwrap()).lines().next();
    child.kill().unwrap();
    child.wait().unwrap();

    let line = line.expect("the voter prints why it waits").unwrap();
    let restore = line.find("restore a backup").expect(&line);
    assert!(restore < line.find("`once init`").expect(&line), "{line}");
}
