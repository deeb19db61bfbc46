//! Cells, maps and leases by HTTP, for programs in any language.

use std::net::TcpStream;
use std::thread;

use raft_once::lease::Leases;
use raft_once::{Network, Once, OnceMap, Ticket};
use serde_json::{Value, json};

use super::api::Contract;
use super::web::{Answer, NOBODY, Node, TOKEN, ask, raw};
use crate::support::wait::until;

fn put(node: &Node, path: &str, value: &str) -> Answer {
    ask(node.addr, "PUT", path, &[], Some(value))
}

#[track_caller]
fn is_value(answer: &Answer, value: &str, won: Option<&str>) {
    assert_eq!((answer.status, &*answer.body), (200, value), "{answer:?}");
    assert_eq!(answer.header("once-won"), won, "{answer:?}");
    assert!(answer.header("once-version").is_some(), "{answer:?}");
}

#[apply(test_case!)]
fn first_value_stays_and_a_repeated_request_has_the_same_answer() {
    let node = Node::start(1, "");
    for path in ["/api/cells/seed", "/api/maps/owners/shard%2F7"] {
        node.ask("GET", path).expect(404);
        for _ in 0..2 {
            is_value(&put(&node, path, "web-1"), "web-1", Some("true"));
        }
        is_value(&put(&node, path, "web-2"), "web-1", Some("false"));
        is_value(&node.ask("GET", path), "web-1", None);
    }
    // Who offers the same value as others needs an id to know who has won.
    for (id, won) in [("a", "true"), ("b", "false"), ("a", "true")] {
        let answer = put(&node, &format!("/api/cells/done?id={id}"), "yes");
        is_value(&answer, "yes", Some(won));
    }
    put(&node, "/api/cells/none", "").expect(400);
    let long = "x".repeat(1024 * 1024);
    put(&node, "/api/cells/none", &long).expect(413);
    let longest = put(&node, "/api/cells/long", &long[5..]);
    assert_eq!((longest.status, longest.body.len()), (200, long.len() - 5));
    node.ask("GET", "/api/cells/none").expect(404);
}

#[apply(test_case!)]
fn value_that_is_no_text_stays_as_it_is() {
    let node = Node::start(1, "");
    let head = format!(
        "PUT /api/cells/key HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\nContent-Length: 3\r\n\r\n"
    );
    let answer = raw(node.addr, &[head.as_bytes(), &[0xff, 0, 0xfe]].concat());
    assert_eq!(
        answer.header("content-type"),
        Some("application/octet-stream")
    );
    assert_eq!(answer.header("content-length"), Some("3"));
    let told = node.lab.json("cell key --json");
    assert_eq!(told["base64"], "/wD+");
}

#[apply(test_case!)]
fn reader_waits_for_a_value_and_keeps_nobody_from_asking() {
    let node = Node::start(1, "");
    let ask_late = |path: &str| {
        let mut stream = TcpStream::connect(node.addr).unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\r\n");
        std::io::Write::write_all(&mut stream, request.as_bytes()).unwrap();
        stream
    };
    let asked = &node;
    thread::scope(|scope| {
        let read = |path| scope.spawn(move || asked.ask("GET", path));
        let waits = ["/api/cells/late?wait=50s", "/api/maps/m/late?wait=50s"].map(read);
        let mut waiting = Vec::new();
        until("the places for those that wait are taken", || {
            waiting.extend((0..128).map(|_| ask_late("/api/cells/never?wait=50s")));
            let refused = node.ask("GET", "/api/cells/never?wait=1s").status;
            (refused == 429).then_some(())
        });
        for path in ["/api/cells/late", "/api/maps/m/late"] {
            put(&node, path, "now").expect_text("now");
        }
        for wait in waits {
            wait.join().unwrap().expect_text("now");
        }
        drop(waiting);
    });
    // Those that have gone leave their places.
    until("there is room", || {
        let late = node.ask("GET", "/api/cells/never?wait=1s").status;
        (late == 404).then_some(())
    });
}

/// A lease as the API shows it: its holder and token, and whether the asker has it.
#[track_caller]
fn lease(answer: &Answer) -> (Value, u64, Value) {
    let lease = answer.expect(200);
    let token = lease["token"].as_u64().unwrap();
    (lease["holder"].clone(), token, lease["mine"].clone())
}

#[apply(test_case!)]
fn one_program_holds_a_lease_until_it_releases_it_or_is_silent() {
    let node = Node::start(1, "");
    let path = "/api/leases/leader";
    let hold = |id: &str, value: &str| lease(&put(&node, &format!("{path}?ttl=2s&{id}"), value));
    assert_eq!(lease(&node.ask("GET", path)), (Value::Null, 0, Value::Null));
    let (holder, first, mine) = hold("id=a", "web-1:80");
    assert_eq!((holder, mine), (json!("web-1:80"), json!(true)));
    // Its answer was lost.
    assert_eq!(hold("id=a", "web-1:80").1, first);
    let other = hold("id=b", "web-2:80");
    assert_eq!(other, (json!("web-1:80"), first, json!(false)));
    // What others read changes, and nobody comes in between.
    let (holder, second, _) = hold("id=a", "web-1:81");
    assert_eq!(holder, "web-1:81");
    assert!(second > first);

    let release = |id: &str| lease(&node.ask("POST", &format!("{path}/release?id={id}")));
    assert_eq!(release("b"), (json!("web-1:81"), second, json!(false)));
    for _ in 0..2 {
        assert_eq!(release("a"), (Value::Null, 0, json!(false)));
    }
    let (_, third, _) = hold("id=b", "web-2:80");
    assert!(third > second);

    // Nobody renews it.
    let wait = format!("{path}?wait=50s&token={third}");
    assert_eq!(lease(&node.ask("GET", &wait)).0, Value::Null);
    let (_, fourth, mine) = hold("id=b", "web-2:80");
    assert!(fourth > third && mine == json!(true));
}

#[apply(test_case!)]
fn programs_in_rust_and_others_share_cells_and_leases() {
    let node = Node::start(1, "");
    put(&node, "/api/cells/seed", "s").expect_text("s");
    put(&node, "/api/maps/owners/7", "web-1").expect_text("web-1");
    let held = lease(&put(&node, "/api/leases/leader?id=a", "web-1:80"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let ticket = std::fs::read_to_string(node.lab.path("ticket")).unwrap();
        let network = Network::join(ticket.parse::<Ticket>().unwrap());
        let network = network.await.unwrap();
        let seed = Once::<String>::reader(&network, "seed");
        assert_eq!(seed.wait().await.unwrap(), "s");
        let owners = OnceMap::<String, String>::reader(&network, "owners");
        assert_eq!(owners.wait(&"7".into()).await.unwrap(), "web-1");
        let leases = Leases::new(&network, "default").identity("rust");
        let holders = leases.holders().await.unwrap();
        assert_eq!(
            (&*holders[0].who, holders[0].token.as_u64()),
            ("web-1:80", held.1)
        );
        assert!(leases.try_acquire("leader").await.unwrap().is_none());
        let mine = leases.acquire("other").await.unwrap();
        let other = lease(&put(&node, "/api/leases/other?id=a", "x"));
        assert_eq!(other, (json!("rust"), mine.token().as_u64(), json!(false)));
        network.shutdown().await;
    });
    // `once lock` is a holder as others.
    node.lab.once("lock leader --no-wait -- true").expect(75);
}

/// Asks with a ticket in place of the token.
fn ask_with(node: &Node, ticket: &str, method: &str, path: &str) -> u16 {
    let bearer = format!("Bearer {}", ticket.trim());
    let body = (method == "PUT").then_some("x");
    let headers = [("Authorization", &*bearer)];
    ask(node.addr, method, path, &headers, body).status
}

#[apply(test_case!)]
fn ticket_allows_by_http_what_it_allows_elsewhere() {
    let node = Node::start(1, "");
    let ticket = |args: &str| {
        let line = format!(
            "ticket --voters {} --secret-file secret {args}",
            node.voters
        );
        node.lab.once(&line).expect(0)
    };
    let (cell, lease) = ("/api/cells/c", "/api/leases/l?id=a&namespace=shop");
    let web = ticket("--name web");
    for (ticket, may) in [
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
        let asked = [
            ("PUT", cell),
            ("GET", cell),
            ("PUT", lease),
            ("GET", "/api/jobs"),
            ("GET", "/api/overview"),
        ];
        let asked = asked.map(|(method, path)| ask_with(&node, &ticket, method, path));
        assert_eq!(asked, may, "{ticket}");
    }
    // No ticket deletes tasks by `kubectl`.
    let task = "/apis/konductor.io/v1/namespaces/default/onces/t";
    assert_eq!(ask_with(&node, &web, "DELETE", task), 401);
    let listed = until("its use was noted", || {
        let listed = node.lab.once("tickets").expect(0);
        listed.contains("web").then_some(listed)
    });
    assert!(listed.contains("good"), "{listed}");
    node.lab.once("tickets revoke web").expect(0);
    assert_eq!(ask_with(&node, &web, "GET", cell), 401);
    let stranger = Node::start(1, "");
    assert_eq!(ask_with(&stranger, &web, "GET", cell), 401);
}

/// A request for an operation of the description, with what it needs.
fn ask_as_described(
    node: &Node,
    (path, method): &(String, String),
    query: &str,
    headers: &[(&str, &str)],
) -> Answer {
    // Reservations have their own name, so that they find no value.
    let name = if method == "POST" { "r" } else { "a" };
    let place = path.replace("{name}", name).replace("{key}", "b");
    let required = if method == "POST" || (path.contains("leases") && method == "PUT") {
        "id=a"
    } else if path.contains("expiring") && method == "PUT" {
        "ttl=1h"
    } else {
        ""
    };
    let body = (method == "PUT").then_some("x");
    let place = format!("{place}?{required}&{query}");
    ask(node.addr, method, &place, headers, body)
}

#[apply(test_case!)]
fn description_holds_for_cells_and_leases() {
    let node = Node::start(1, "");
    let mut contract = Contract::of(&node);
    let operations = contract.operations_of_programs();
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
            ("", vec![NOBODY], 401),
            ("", vec![evil], 403),
        ];
        if method == "GET" {
            cases.push(("wait=1s", vec![], found));
            cases.push(("wait=51s", vec![], 400));
        }
        for (query, headers, status) in cases {
            let answer = ask_as_described(&node, operation, query, &headers);
            let answer = contract.check(method, path, answer);
            assert_eq!(answer.status, status, "{method} {path}?{query}");
        }
    }
    // A majority never comes.
    let alone = Node::start(3, "");
    let mut offline = Contract::of(&alone);
    let answers = thread::scope(|scope| {
        let asking = operations.iter();
        let asking = asking.map(|one| scope.spawn(|| ask_as_described(&alone, one, "", &[])));
        let asking: Vec<_> = asking.collect();
        let answers = asking.into_iter().map(|asking| asking.join().unwrap());
        answers.collect::<Vec<_>>()
    });
    for ((path, method), answer) in operations.iter().zip(answers) {
        assert_eq!(offline.check(method, path, answer).status, 503);
    }
}
