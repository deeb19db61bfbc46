//! `examples/http` with three voters, one of which is killed.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Child;

use crate::support::once::Cluster;
use crate::support::once::kill;
use crate::support::wait::until;
use crate::support::webhook::Webhook;
use crate::voter::Voter;
use crate::web::{addr_of, request};

fn example(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "examples/http", name]
        .iter()
        .collect()
}

/// Starts three voters with the HTTP API, and returns their URLs.
fn start() -> (Cluster, Vec<String>) {
    let cluster = Cluster::start_with("--http 127.0.0.1:0");
    let logs = ["a.log", "b.log", "c.log"];
    let urls = logs.map(|log| format!("http://{}", addr_of(&cluster.lab, log)));
    (cluster, urls.to_vec())
}

#[apply(test_case!)]
#[requires(PYTHON_REQUESTS)]
fn leader_in_python_is_replaced_when_it_dies() {
    let (mut cluster, mut urls) = start();
    let lead = |cluster: &Cluster, name: &str, urls: &[String]| {
        let mut command = cluster.lab.command("python3");
        let log = std::fs::File::create(cluster.lab.path(name)).unwrap();
        let command = command.arg(example("leader.py")).arg(name);
        let command = command.env("ONCE_URLS", urls.join(",")).env("TTL", "3");
        command.stdout(log).spawn().unwrap()
    };
    // Each prefers its own voter, and fails over to the others.
    let mut leaders: Vec<(String, Child)> = Vec::new();
    for at in 0..3 {
        let name = format!("web-{at}");
        let child = lead(&cluster, &name, &urls);
        leaders.push((name, child));
        urls.rotate_left(1);
    }
    let token_of = |cluster: &Cluster, name: &str| -> Option<u64> {
        let last = cluster.lab.lines(name).pop()?;
        last.rsplit(' ').next()?.parse().ok()
    };
    let mut last = 0;
    for round in 0..3 {
        // A slow machine may make a leader give up. The latest one has the greatest token.
        let (token, at) = until("another one leads", || {
            let tokens = leaders.iter().map(|(name, _)| token_of(&cluster, name));
            let latest = tokens.zip(0..).max()?;
            latest.0.filter(|token| *token > last).zip(Some(latest.1))
        });
        last = token;
        if round == 0 {
            // The voter on its host dies, too.
            cluster.kill(at);
        }
        kill(leaders.remove(at).1);
    }
}

#[apply(test_case!)]
#[requires(PYTHON_REQUESTS)]
fn leader_in_python_skips_proxies_of_dead_voters_and_uses_its_namespace() {
    let voter = Voter::with_http("");
    voter.lab.write_private("shop", &voter.ticket("-n shop"));
    let proxies =
        ["502 Bad Gateway", "504 Gateway Timeout"].map(|status| Webhook::start(move |_| status));
    let urls = [proxies[0].addr, proxies[1].addr, voter.api()].map(|addr| format!("http://{addr}"));
    let mut command = voter.lab.command("python3");
    command.arg(example("leader.py")).arg("web-1");
    command
        .env("ONCE_URLS", urls.join(","))
        .env("ONCE_TICKET_FILE", "shop")
        .env("ONCE_NAMESPACE", "shop");
    let log = std::fs::File::create(voter.lab.path("out")).unwrap();
    let mut leader = command.stdout(log).spawn().unwrap();
    until("it leads", || {
        assert_eq!(leader.try_wait().unwrap(), None);
        !voter.lab.lines("out").is_empty()
    });
    kill(leader);
    assert!(proxies.iter().all(|proxy| !proxy.received().is_empty()));
}

/// A frozen voter is noticed only when a request times out, so no wait may outlast the TTL.
#[apply(test_case!)]
#[requires(PYTHON_REQUESTS)]
fn standby_in_python_waits_less_than_a_ttl_and_then_avoids_a_frozen_voter() {
    let voter = Voter::with_http("");
    let lease = "/api/leases/leader";
    request(
        voter.api(),
        "PUT",
        &format!("{lease}?id=a&ttl=1h"),
        &[],
        Some("a"),
    )
    .expect(200);
    // This voter reports the holder, and then freezes.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = format!(
        "http://{},http://{}",
        frozen.local_addr().unwrap(),
        voter.api()
    );
    let mut command = voter.lab.command("python3");
    command.arg(example("leader.py")).arg("web-1");
    let log = std::fs::File::create(voter.lab.path("out")).unwrap();
    let standby = command.env("ONCE_URLS", urls).env("TTL", "15").stdout(log);
    let standby = standby.spawn().unwrap();
    let receive = || {
        let (stream, _) = frozen.accept().unwrap();
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line).unwrap();
        (stream, line)
    };
    let (mut first, _) = receive();
    let holder = r#"{"mine":false,"token":1}"#;
    let length = holder.len();
    write!(
        first,
        "HTTP/1.1 409 Conflict\r\nContent-Length: {length}\r\n\r\n{holder}"
    )
    .unwrap();
    let (_unanswered, poll) = receive();
    let token = voter.request("GET", lease).expect(200)["token"].clone();
    voter
        .request("POST", &format!("{lease}/release?id=a&token={token}"))
        .expect(200);
    voter.lab.until_written("out");
    frozen.set_nonblocking(true).unwrap();
    let has_returned = frozen.accept().is_ok();
    kill(standby);
    assert!(poll.contains("wait=5000ms"), "{poll}");
    assert!(!has_returned);
}

#[apply(test_case!)]
#[requires(CURL)]
fn shell_script_gets_the_same_seed_from_every_voter() {
    let (mut cluster, mut urls) = start();
    let seed = |cluster: &Cluster, urls: &[String]| {
        let script = example("seed.sh");
        let line = format!("ONCE_URLS='{}' {} key", urls.join(" "), script.display());
        cluster.lab.script(&line).expect(0)
    };
    let first = seed(&cluster, &urls);
    assert_eq!(first.len(), 64, "{first}");
    cluster.kill(0);
    for _ in 0..3 {
        assert_eq!(seed(&cluster, &urls), first);
        urls.rotate_left(1);
    }
    assert_eq!(cluster.lab.once("cell key").expect(0), first);
}
