//! Maps whose entries expire, by HTTP.

use std::net::SocketAddr;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use raft_once::{Claim, Network, OnceMap, Ticket};

use crate::jobs::api::Contract;
use crate::support::once::{Cluster, KillOnDrop, Lab};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::{Response, TOKEN, addr_of, request};

const ROUTE: &str = "/api/expiring-maps/{name}/{key}";

/// Sends requests for the keys of the expiring map `m`.
struct Client {
    addr: SocketAddr,
    bearer: String,
}

impl Client {
    fn new(addr: SocketAddr, credential: &str) -> Self {
        let bearer = format!("Bearer {}", credential.trim());
        Self { addr, bearer }
    }

    fn send(&self, method: &str, key: &str, body: Option<&str>) -> Response {
        let path = format!("/api/expiring-maps/m/{key}");
        let headers = [("Authorization", &*self.bearer)];
        request(self.addr, method, &path, &headers, body)
    }

    fn get(&self, key: &str) -> Response {
        self.send("GET", key, None)
    }

    fn put(&self, key: &str, value: &str) -> Response {
        self.send("PUT", key, Some(value))
    }

    fn wait_for_expiry(&self, key: &str) {
        until("the entry expires", || self.get(key).status == 404);
    }
}

fn start() -> (Voter, Client) {
    let voter = Voter::with_http("");
    let client = Client::new(voter.api(), TOKEN);
    (voter, client)
}

/// Checks the response to a write, and returns its version.
#[track_caller]
fn expect_write(response: &Response, value: &str, is_won: bool) -> u64 {
    response.expect_text(value);
    assert_eq!(response.header("once-won"), Some(&*is_won.to_string()));
    response.header("once-version").unwrap().parse().unwrap()
}

#[apply(test_case!)]
fn first_value_and_its_ttl_win_and_retries_get_the_same_response() {
    let (_node, client) = start();
    client.get("k").expect(404);
    let first = expect_write(&client.put("k?ttl=1h&id=a", "one"), "one", true);
    for (query, value, is_won) in [
        ("id=a", "one", true),
        ("id=b", "one", false),
        ("id=b", "two", false),
        ("", "one", false),
        ("", "two", false),
    ] {
        let response = client.put(&format!("k?ttl=1ms&{query}"), value);
        assert_eq!(expect_write(&response, "one", is_won), first);
    }
    // The TTLs of those writes have passed once a later entry has expired.
    client.put("later?ttl=1ms", "x").expect_text("x");
    client.wait_for_expiry("later");
    client.get("k").expect_text("one");
}

#[apply(test_case!)]
fn retry_after_expiry_is_a_new_write() {
    let (_node, client) = start();
    let first = expect_write(&client.put("k?ttl=100ms&id=a", "one"), "one", true);
    // Retries do not extend the TTL, so one of them finds the key vacant.
    let second = until("a retry wins again", || {
        let version = expect_write(&client.put("k?ttl=100ms&id=a", "one"), "one", true);
        (version > first).then_some(version)
    });
    client.wait_for_expiry("k");
    let third = expect_write(&client.put("k?ttl=1h&id=b", "two"), "two", true);
    assert!(third > second);
    expect_write(&client.put("k?ttl=100ms&id=a", "one"), "two", false);
}

#[apply(test_case!)]
fn reader_waits_for_the_entry_after_an_expired_one() {
    let (_node, client) = start();
    client.put("k?ttl=1ms", "old").expect_text("old");
    client.wait_for_expiry("k");
    thread::scope(|scope| {
        let waiting = scope.spawn(|| client.get("k?wait=50s"));
        client.get("k?wait=500ms").expect(404);
        client.put("k?ttl=1h", "new").expect_text("new");
        waiting.join().unwrap().expect_text("new");
    });
}

#[apply(test_case!)]
fn invalid_requests_write_neither_map() {
    let (voter, client) = start();
    for (query, field, reason) in [
        ("", "ttl", "is required"),
        ("ttl=", "ttl", "at least 1ms"),
        ("ttl=0s", "ttl", "at least 1ms"),
        ("ttl=60", "ttl", "with units"),
        ("ttl=-1s", "ttl", "with units"),
        ("ttl=99999w", "ttl", "a hundred years"),
        ("ttl=1h&ttl=1s", "ttl", "only once"),
        ("ttl=1h&id=", "id", "1 to 200"),
        ("ttl=1h&wait=1s", "wait", "no such parameter"),
    ] {
        let error = &client.put(&format!("k?{query}"), "x").expect(400)["error"];
        assert_eq!(error["field"], field, "{query}");
        assert!(error.to_string().contains(reason), "{query}: {error}");
    }
    client.put("k?ttl=1h", "").expect(400);
    client.put("k?ttl=1h", &"x".repeat(1 << 20)).expect(413);
    client.get("k?ttl=1h").expect(400);
    request(voter.api(), "PUT", "/api/maps/m/k?ttl=1h", &[], Some("x")).expect(400);
    client.get("k").expect(404);

    let largest = "x".repeat(1_048_571);
    assert!(client.put("k?ttl=36500d", &largest).body == largest);
    voter.request("GET", "/api/maps/m/k").expect(404);
}

#[apply(test_case!)]
fn tickets_have_the_permissions_that_they_have_for_cells() {
    let (voter, _) = start();
    for (scope, statuses) in [
        ("--may run", [200, 200]),
        ("--may read", [403, 200]),
        ("--may admin --namespace m", [403, 403]),
    ] {
        let client = Client::new(voter.api(), &voter.ticket(scope));
        let responses = [client.put("k?ttl=1h", "x"), client.get("k")];
        assert_eq!(responses.map(|it| it.status), statuses, "{scope}");
    }
}

#[tokio::main]
#[apply(test_case!)]
async fn rust_and_http_share_a_map() {
    let (voter, client) = start();
    let by_http = expect_write(&client.put("a%2Fb?ttl=1h", "http"), "http", true);
    let ticket: Ticket = voter.lab.lines("ticket")[0].parse().unwrap();
    let network = Network::join(ticket).await.unwrap();
    let map = OnceMap::<String, String>::expiring(&network, "m", Duration::from_secs(3_600));
    let claim = async |key: &str| map.claim(key.into(), "rust".to_string()).await.unwrap();

    let lost = claim("a/b").await;
    assert!(matches!(&lost, Claim::Lost { winner, .. } if winner == "http"));
    assert_eq!(lost.version().as_u64(), by_http);

    client.put("k?ttl=1ms", "http").expect_text("http");
    client.wait_for_expiry("k");
    let won = claim("k").await;
    assert!(won.is_won());
    let version = expect_write(&client.put("k?ttl=1h", "http"), "rust", false);
    assert_eq!(version, won.version().as_u64());
    network.shutdown().await;
}

#[apply(test_case!)]
fn retry_at_another_voter_is_idempotent_and_a_lone_voter_serves_no_entry() {
    let mut cluster = Cluster::start_with("--http 127.0.0.1:0");
    let ticket = &cluster.lab.lines("ticket")[0];
    let logs = ["a.log", "b.log", "c.log"];
    let clients = logs.map(|log| Client::new(addr_of(&cluster.lab, log), ticket));
    let put = |at: usize, id: &str| {
        until("a quorum responds", || {
            let response = clients[at].put(&format!("k?ttl=1h&id={id}"), "x");
            (response.status != 503).then_some(response)
        })
    };
    let first = expect_write(&put(0, "a"), "x", true);
    cluster.kill(0);
    assert_eq!(expect_write(&put(1, "a"), "x", true), first);
    assert_eq!(expect_write(&put(2, "b"), "x", false), first);
    cluster.kill(1);
    until("the quorum is lost", || clients[2].get("k").status == 503);
    clients[2].put("k?ttl=1h&id=a", "x").expect(503);
}

#[apply(test_case!)]
#[requires(PYTHON_JSONSCHEMA)]
fn cluster_with_data_of_feature_level_2_needs_no_finalizing() {
    let mut lab = Lab::new();
    let stored = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/released/0.1.1/one.tar.gz"
    );
    lab.script(&format!("tar --no-same-owner -xpzf '{stored}'"))
        .expect(0);
    lab.write_private("token", TOKEN);
    let cluster = format!("--voters a={} --secret-file secret", free_addr());
    // Without `--jobs`, the stored jobs do not run.
    let serve = format!(
        "serve --voter a {cluster} --data-dir data-a --http 127.0.0.1:0 --http-token-file token"
    );
    let log = std::fs::File::create(lab.path("log")).unwrap();
    let mut command = lab.command(env!("CARGO_BIN_EXE_once"));
    command
        .args(serve.split(' '))
        .stdout(Stdio::null())
        .stderr(log);
    let _voter = KillOnDrop(command.spawn().unwrap());
    let client = Client::new(addr_of(&lab, "log"), TOKEN);
    let ticket = lab.once(&format!("ticket --may admin {cluster}")).expect(0);
    lab.write_private("admin", &ticket);
    lab.ticket = Some(lab.path("admin"));
    until("the voter leads", || lab.once("list").code == Some(0));

    let mut contract = Contract::at(client.addr);
    contract.check("GET", ROUTE, client.get("k")).expect(404);
    expect_write(&client.put("k?ttl=1h", "first"), "first", true);
    assert_eq!(lab.json("upgrade --json")["level"], 4);
}
