//! Cells, maps and leases by HTTP, for programs in any language.

use std::net::TcpStream;
use std::thread;

use raft_once::lease::Leases;
use raft_once::{Network, Once, OnceMap, Ticket};
use serde_json::{Value, json};

use crate::jobs::api::Contract;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::{NO_TOKEN, Response, TOKEN, raw, request};

fn put(voter: &Voter, path: &str, value: &str) -> Response {
    request(voter.api(), "PUT", path, &[], Some(value))
}

#[track_caller]
fn expect_value(response: &Response, value: &str, won: Option<&str>) {
    assert_eq!(
        (response.status, &*response.body),
        (200, value),
        "{response:?}"
    );
    assert_eq!(response.header("once-won"), won, "{response:?}");
    assert!(response.header("once-version").is_some(), "{response:?}");
}

#[apply(test_case!)]
fn first_value_wins_and_retries_get_the_same_value() {
    let voter = Voter::with_http("");
    for path in ["/api/cells/seed", "/api/maps/owners/shard%2F7"] {
        voter.request("GET", path).expect(404);
        for won in ["true", "false"] {
            expect_value(&put(&voter, path, "web-1"), "web-1", Some(won));
        }
        expect_value(&put(&voter, path, "web-2"), "web-1", Some("false"));
        expect_value(&voter.request("GET", path), "web-1", None);
    }
    // A client that retries needs an ID to learn whether it won.
    for (id, won) in [("a", "true"), ("b", "false"), ("a", "true")] {
        let response = put(&voter, &format!("/api/cells/done?id={id}"), "yes");
        expect_value(&response, "yes", Some(won));
    }
    put(&voter, "/api/cells/none", "").expect(400);
    let long = "x".repeat(1024 * 1024);
    put(&voter, "/api/cells/none", &long).expect(413);
    let longest = put(&voter, "/api/cells/long", &long[5..]);
    assert_eq!((longest.status, longest.body.len()), (200, long.len() - 5));
    voter.request("GET", "/api/cells/none").expect(404);
}

#[apply(test_case!)]
fn binary_value_is_stored_unchanged() {
    let voter = Voter::with_http("");
    let head = format!(
        "PUT /api/cells/key HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\nContent-Length: 3\r\n\r\n"
    );
    let response = raw(voter.api(), &[head.as_bytes(), &[0xff, 0, 0xfe]].concat());
    assert_eq!(
        response.header("content-type"),
        Some("application/octet-stream")
    );
    assert_eq!(response.header("content-length"), Some("3"));
    let cell = voter.lab.json("cell key --json");
    assert_eq!(cell["base64"], "/wD+");
}

#[apply(test_case!)]
fn waiting_readers_are_limited_and_do_not_block_writes() {
    let voter = Voter::with_http("");
    let start_get = |path: &str| {
        let mut stream = TcpStream::connect(voter.api()).unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\r\n");
        std::io::Write::write_all(&mut stream, request.as_bytes()).unwrap();
        stream
    };
    let shared = &voter;
    thread::scope(|scope| {
        let read = |path| scope.spawn(move || shared.request("GET", path));
        let readers = ["/api/cells/late?wait=50s", "/api/maps/m/late?wait=50s"].map(read);
        let mut waiting = Vec::new();
        until("the limit of waiting requests is reached", || {
            waiting.extend((0..128).map(|_| start_get("/api/cells/never?wait=50s")));
            let refused = voter.request("GET", "/api/cells/never?wait=1s").status;
            (refused == 429).then_some(())
        });
        for path in ["/api/cells/late", "/api/maps/m/late"] {
            put(&voter, path, "now").expect_text("now");
        }
        for wait in readers {
            wait.join().unwrap().expect_text("now");
        }
        drop(waiting);
    });
    // Disconnected clients release their permits.
    until("a request may wait again", || {
        let late = voter.request("GET", "/api/cells/never?wait=1s").status;
        (late == 404).then_some(())
    });
}

/// Returns a lease's holder and fencing token, and whether the caller holds it.
#[track_caller]
fn lease(response: &Response) -> (Value, u64, Value) {
    let lease = response.expect(200);
    let token = lease["token"].as_u64().unwrap();
    (lease["holder"].clone(), token, lease["mine"].clone())
}

#[apply(test_case!)]
fn one_client_holds_a_lease_until_release_or_expiry() {
    let voter = Voter::with_http("");
    let path = "/api/leases/leader";
    let hold = |id: &str, value: &str| lease(&put(&voter, &format!("{path}?ttl=2s&{id}"), value));
    assert_eq!(
        lease(&voter.request("GET", path)),
        (Value::Null, 0, Value::Null)
    );
    let (holder, first, mine) = hold("id=a", "web-1:80");
    assert_eq!((holder, mine), (json!("web-1:80"), json!(true)));
    // A retry after a lost response.
    assert_eq!(hold("id=a", "web-1:80").1, first);
    let other = hold("id=b&strict=false", "web-2:80");
    assert_eq!(other, (json!("web-1:80"), first, json!(false)));
    // The holder changes its value without releasing the lease.
    let (holder, second, _) = hold("id=a", "web-1:81");
    assert_eq!(holder, "web-1:81");
    assert!(second > first);

    let release =
        |id: &str| lease(&voter.request("POST", &format!("{path}/release?id={id}&token={second}")));
    assert_eq!(release("b"), (json!("web-1:81"), second, json!(false)));
    for _ in 0..2 {
        assert_eq!(release("a"), (Value::Null, 0, json!(false)));
    }
    let (_, third, _) = hold("id=b", "web-2:80");
    assert!(third > second);

    // Without renewals, the lease expires.
    let wait = format!("{path}?wait=50s&token={third}");
    assert_eq!(lease(&voter.request("GET", &wait)).0, Value::Null);
    let (_, fourth, mine) = hold("id=b", "web-2:80");
    assert!(fourth > third && mine == json!(true));
}

#[apply(test_case!)]
fn rust_and_http_clients_share_cells_and_leases() {
    let voter = Voter::with_http("");
    put(&voter, "/api/cells/seed", "s").expect_text("s");
    put(&voter, "/api/maps/owners/7", "web-1").expect_text("web-1");
    let held = lease(&put(&voter, "/api/leases/leader?id=a", "web-1:80"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let ticket = std::fs::read_to_string(voter.lab.path("ticket")).unwrap();
        let network = Network::join(ticket.parse::<Ticket>().unwrap());
        let network = network.await.unwrap();
        let seed = Once::<String>::reader(&network, "seed");
        assert_eq!(seed.wait().await.unwrap(), "s");
        let owners = OnceMap::<String, String>::reader(&network, "owners");
        assert_eq!(owners.wait("7").await.unwrap(), "web-1");
        let leases = Leases::new(&network, "default").identity("rust");
        let holders = leases.holders().await.unwrap();
        assert_eq!(
            (&*holders[0].who, holders[0].token.as_u64()),
            ("web-1:80", held.1)
        );
        assert!(leases.try_acquire("leader").await.unwrap().is_none());
        let mine = leases.acquire("other").await.unwrap();
        let other = lease(&put(&voter, "/api/leases/other?id=a&strict=false", "x"));
        assert_eq!(other, (json!("rust"), mine.token().as_u64(), json!(false)));
        network.shutdown().await;
    });
    // `once lock` competes for the same lease.
    voter.lab.once("lock leader --no-wait -- true").expect(75);
}

/// Sends a request with a ticket instead of the API token, and returns the status.
fn status_with(voter: &Voter, ticket: &str, method: &str, path: &str) -> u16 {
    let bearer = format!("Bearer {}", ticket.trim());
    let body = (method == "PUT").then_some("x");
    let headers = [("Authorization", &*bearer)];
    request(voter.api(), method, path, &headers, body).status
}

#[apply(test_case!)]
fn ticket_has_the_same_permissions_over_http() {
    let voter = Voter::with_http("");
    let ticket = |options| voter.ticket(options);
    let (cell, lease) = ("/api/cells/c", "/api/leases/l?id=a&namespace=shop");
    let web = ticket("--name web");
    for (ticket, expected) in [
        (web.clone(), [200, 200, 200, 403, 403]),
        (ticket("--may read --name r"), [403, 200, 403, 403, 403]),
        (
            ticket("--namespace shop --name s"),
            [403, 403, 200, 403, 403],
        ),
        (ticket("--may admin --name o"), [200, 200, 200, 200, 200]),
        (
            ticket("--may admin --namespace shop --name p"),
            [403, 403, 200, 403, 403],
        ),
    ] {
        let requests = [
            ("PUT", cell),
            ("GET", cell),
            ("PUT", lease),
            ("GET", "/api/jobs"),
            ("GET", "/api/overview"),
        ];
        let statuses = requests.map(|(method, path)| status_with(&voter, &ticket, method, path));
        assert_eq!(statuses, expected, "{ticket}");
    }
    // No ticket deletes tasks by `kubectl`.
    let task = "/apis/konductor.io/v1/namespaces/default/onces/t";
    assert_eq!(status_with(&voter, &web, "DELETE", task), 401);
    let listed = until("its use was noted", || {
        let listed = voter.lab.once("tickets").expect(0);
        listed.contains("web").then_some(listed)
    });
    assert!(listed.contains("good"), "{listed}");
    voter.lab.once("tickets revoke web").expect(0);
    assert_eq!(status_with(&voter, &web, "GET", cell), 401);
    let other_cluster = Voter::with_http("");
    assert_eq!(status_with(&other_cluster, &web, "GET", cell), 401);
}

/// Sends a request with the required parameters to an operation of the description.
fn request_as_described(
    voter: &Voter,
    (path, method): &(String, String),
    query: &str,
    headers: &[(&str, &str)],
) -> Response {
    // Reservations have their own name, so that they find no value.
    let name = if method == "POST" { "r" } else { "a" };
    let url = path.replace("{name}", name).replace("{key}", "b");
    let required = if path.contains("leases") && method == "POST" {
        "id=a&token=1"
    } else if method == "POST" || (path.contains("leases") && method == "PUT") {
        "id=a"
    } else if path.contains("expiring") && method == "PUT" {
        "ttl=1h"
    } else {
        ""
    };
    let body = (method == "PUT").then_some("x");
    let url = format!("{url}?{required}&{query}");
    request(voter.api(), method, &url, headers, body)
}

#[apply(test_case!)]
#[requires(PYTHON_JSONSCHEMA)]
fn openapi_description_matches_cells_and_leases() {
    let voter = Voter::with_http("");
    let mut contract = Contract::of(&voter);
    let operations = contract.cell_and_lease_operations();
    assert_eq!(operations.len(), 15);
    for operation in &operations {
        let (path, method) = operation;
        let found = match &**method {
            _ if path.contains("leases") => 200,
            "GET" => 404,
            "POST" if path.ends_with("reserve") => 202,
            "POST" => 204,
            _ => 200,
        };
        let evil = ("Origin", "http://evil.example");
        let mut cases = vec![
            ("", vec![], found),
            ("colour=red", vec![], 400),
            ("", vec![NO_TOKEN], 401),
            ("", vec![evil], 403),
        ];
        if method == "GET" {
            cases.push(("wait=1s", vec![], found));
            cases.push(("wait=51s", vec![], 400));
            cases.push(("wait=1ms&wait=1ms", vec![], 400));
        }
        for (query, headers, status) in cases {
            let response = request_as_described(&voter, operation, query, &headers);
            let response = contract.check(method, path, response);
            assert_eq!(response.status, status, "{method} {path}?{query}");
        }
    }
    // This voter never has a quorum.
    let alone = Voter::without_quorum();
    let mut offline = Contract::of(&alone);
    let responses = thread::scope(|scope| {
        let requests = operations.iter();
        let requests =
            requests.map(|one| scope.spawn(|| request_as_described(&alone, one, "", &[])));
        let requests: Vec<_> = requests.collect();
        let responses = requests
            .into_iter()
            .map(|requests| requests.join().unwrap());
        responses.collect::<Vec<_>>()
    });
    for ((path, method), response) in operations.iter().zip(responses) {
        assert_eq!(offline.check(method, path, response).status, 503);
    }
}
