//! Reservations of cells and map keys over HTTP.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use raft_once::{Network, Once, OnceMap, Reserve, Ticket};

use crate::support::once::Cluster;
use crate::support::wait::{finish, until};
use crate::voter::Voter;
use crate::web::{Connection, Response, TOKEN, addr_of, request};

/// The paths of a cell, a permanent key and an expiring key, without the end of their name.
const KINDS: [&str; 3] = ["/api/cells/", "/api/maps/m/", "/api/expiring-maps/m/"];

/// Sends the requests for one key to one voter.
struct Client {
    addr: SocketAddr,
    bearer: String,
    path: String,
}

impl Client {
    fn new(addr: SocketAddr, credential: &str, kind: &str, key: &str) -> Self {
        let (bearer, path) = (
            format!("Bearer {}", credential.trim()),
            [kind, key].concat(),
        );
        Self { addr, bearer, path }
    }

    fn send(&self, method: &str, path: &str, body: Option<&str>) -> Response {
        let headers = [("Authorization", &*self.bearer)];
        request(self.addr, method, path, &headers, body)
    }

    fn reserve(&self, query: &str) -> Response {
        self.send("POST", &format!("{}/reserve?{query}", self.path), None)
    }

    fn release(&self, id: &str) -> Response {
        self.send("POST", &format!("{}/release?id={id}", self.path), None)
    }

    fn put(&self, id: &str, value: &str) -> Response {
        let is_expiring = self.path.contains("expiring");
        let ttl = if is_expiring { "&ttl=1h" } else { "" };
        self.send("PUT", &format!("{}?id={id}{ttl}", self.path), Some(value))
    }

    /// Returns the number of reservations in the cluster.
    fn reservations(&self) -> u64 {
        let leases = self.send("GET", "/api/leases?namespace=raft-once.init", None);
        leases.expect(200)["total"].as_u64().unwrap()
    }
}

/// Checks that the key was granted, and returns the fencing token.
#[track_caller]
fn granted(response: &Response) -> u64 {
    response.expect(202)["token"].as_u64().unwrap()
}

fn with_quorum(request: impl Fn() -> Response) -> Response {
    until("a quorum responds", || {
        Some(request()).filter(|response| response.status != 503)
    })
}

#[apply(test_case!)]
fn holder_renews_and_commits_while_duplicates_conflict_or_wait() {
    let voter = Voter::with_http("");
    for kind in KINDS {
        let client = Client::new(voter.api(), TOKEN, kind, "k");
        let token = granted(&client.reserve("id=a&hold=1h"));
        assert_eq!(granted(&client.reserve("id=a&hold=1h")), token);
        client.reserve("id=b").expect(409);
        client.release("b").expect(204);
        thread::scope(|scope| {
            let waiting = scope.spawn(|| client.reserve("id=c&wait=50s"));
            client.reserve("id=b&wait=300ms").expect(409);
            client.put("a", &"x".repeat(1 << 20)).expect(413);
            client.reserve("id=b").expect(409);
            client.put("a", "first").expect_text("first");
            waiting.join().unwrap().expect_text("first");
        });
        until("the write ends the reservation", || {
            client.reservations() == 0
        });
        for id in ["id=a&hold=1h", "id=b"] {
            client.reserve(id).expect_text("first");
        }
        assert_eq!(client.reservations(), 0);
    }
}

#[apply(test_case!)]
fn waiter_takes_over_after_a_release_or_an_expiry() {
    let voter = Voter::with_http("");
    for kind in KINDS {
        let client = Client::new(voter.api(), TOKEN, kind, "k");
        let first = granted(&client.reserve("id=a&hold=1h"));
        let second = thread::scope(|scope| {
            let waiting = scope.spawn(|| client.reserve("id=b&hold=1s&wait=50s"));
            client.reserve("id=c&wait=300ms").expect(409);
            client.release("a").expect(204);
            granted(&waiting.join().unwrap())
        });
        let third = granted(&client.reserve("id=c&hold=1h&wait=50s"));
        assert!(first < second && second < third);

        // Late requests of the earlier holders leave the key with the third.
        client.release("a").expect(204);
        client.release("b").expect(204);
        client.reserve("id=b&hold=1s").expect(409);
        assert_eq!(granted(&client.reserve("id=c&hold=1h")), third);
        // A late value still wins, and the holder learns of it.
        client.put("b", "late").expect_text("late");
        client.put("c", "third").expect_text("late");
        until("the write ends the reservation", || {
            client.reservations() == 0
        });
    }
}

#[apply(test_case!)]
fn expired_entry_is_reserved_again() {
    let voter = Voter::with_http("");
    let client = Client::new(voter.api(), TOKEN, KINDS[2], "k");
    granted(&client.reserve("id=a&hold=1h"));
    let path = format!("{}?id=a&ttl=1ms", client.path);
    client.send("PUT", &path, Some("old")).expect_text("old");
    until("the key is free", || client.reserve("id=b").status == 202);
}

#[apply(test_case!)]
fn requests_need_a_ticket_that_may_write_and_valid_parameters() {
    let voter = Voter::with_http("");
    for (scope, statuses) in [
        ("--may read", [403, 403]),
        ("--may admin --namespace raft-once.init", [403, 403]),
        ("--may run", [202, 204]),
    ] {
        let ticket = voter.ticket(scope);
        for kind in KINDS {
            let client = Client::new(voter.api(), &ticket, kind, "k");
            let responses = [client.reserve("id=a"), client.release("a")];
            assert_eq!(responses.map(|it| it.status), statuses, "{scope}: {kind}");
        }
    }
    let client = Client::new(voter.api(), TOKEN, KINDS[2], "k");
    for (query, field) in [
        ("", "id"),
        ("id=a&id=b", "id"),
        ("id=a&hold=999ms", "hold"),
        ("id=a&hold=61m", "hold"),
        ("id=a&wait=51s", "wait"),
        ("id=a&ttl=1h", "ttl"),
    ] {
        assert_eq!(client.reserve(query).expect(400)["error"]["field"], field);
    }
    assert_eq!(client.reservations(), 0);

    // Each of these characters has four bytes.
    let key_of =
        |kind, length| Client::new(voter.api(), TOKEN, kind, &"%F0%9F%A6%80".repeat(length));
    for kind in &KINDS[1..] {
        granted(&key_of(kind, 255).reserve("id=a"));
        key_of(kind, 255).put("a", "x").expect_text("x");
        key_of(kind, 256).reserve("id=a").expect(400);
    }
}

#[tokio::main]
#[apply(test_case!)]
async fn rust_and_http_callers_exclude_each_other() {
    let voter = Voter::with_http("");
    let ticket: Ticket = voter.lab.lines("ticket")[0].parse().unwrap();
    let network = Network::join(ticket).await.unwrap();
    let hour = Duration::from_secs(3_600);
    let maps = [
        None,
        Some(OnceMap::<String, String>::writer(&network, "m")),
        Some(OnceMap::expiring(&network, "e", hour)),
    ];
    let cell = Once::<String>::writer(&network, "k");
    // In Rust, a store ID has only one map.
    let kinds = [KINDS[0], KINDS[1], "/api/expiring-maps/e/"];
    for (kind, map) in kinds.into_iter().zip(maps) {
        let client = Client::new(voter.api(), TOKEN, kind, "k");
        let try_reserve = async || match &map {
            Some(map) => map.try_reserve("k".into()).await.unwrap(),
            None => cell.try_reserve().await.unwrap(),
        };
        let Some(Reserve::Granted(reservation)) = try_reserve().await else {
            panic!("{kind}: the key is new");
        };
        client.reserve("id=a").expect(409);
        let token = reservation.token().as_u64();
        drop(reservation);
        assert!(granted(&client.reserve("id=a&hold=1h&wait=50s")) > token);
        assert!(try_reserve().await.is_none());

        let init = async || panic!("{kind}: the initializer has run");
        let waiting = async {
            match &map {
                Some(map) => map.get_or_init_exclusive("k".into(), init).await,
                None => cell.get_or_init_exclusive(init).await.cloned(),
            }
        };
        let commit = async {
            assert!(try_reserve().await.is_none());
            client.put("a", "http").expect_text("http");
        };
        let (value, ()) = tokio::join!(finish("the waiter wakes", waiting), commit);
        assert_eq!(value.unwrap(), "http");
    }
    network.shutdown().await;
}

#[apply(test_case!)]
fn reservation_survives_its_voter_and_a_lone_voter_replays_values() {
    let mut cluster = Cluster::start_with("--http 127.0.0.1:0");
    let ticket = cluster.lab.lines("ticket").concat();
    let addrs = ["a.log", "b.log", "c.log"].map(|log| addr_of(&cluster.lab, log));
    let client = |at: usize, kind, key| Client::new(addrs[at], &ticket, kind, key);
    let tokens = KINDS.map(|kind| {
        // A request and its retries at the other voters race, and are one reservation.
        let copies = thread::scope(|scope| {
            let send = move |at| with_quorum(|| client(at, kind, "k").reserve("id=a&hold=1h"));
            let requests = [0, 1, 2].map(|at| scope.spawn(move || send(at)));
            requests.map(|request| granted(&request.join().unwrap()))
        });
        assert_eq!(copies, [copies[0]; 3]);
        copies[0]
    });
    cluster.kill(0);
    for (kind, token) in KINDS.into_iter().zip(tokens) {
        let [second, third] = [1, 2].map(|at| client(at, kind, "k"));
        with_quorum(|| third.reserve("id=b")).expect(409);
        assert_eq!(
            granted(&with_quorum(|| second.reserve("id=a&hold=1h"))),
            token
        );
        with_quorum(|| second.put("a", "first")).expect_text("first");
        with_quorum(|| third.reserve("id=b")).expect_text("first");
    }
    cluster.kill(1);
    client(2, KINDS[2], "new").reserve("id=a").expect(503);
    for kind in KINDS {
        client(2, kind, "k").reserve("id=c").expect_text("first");
    }
}

#[apply(test_case!)]
fn reservations_of_overdue_entries_do_not_block_local_reads_without_a_quorum() {
    let mut cluster = Cluster::start_with("--http 127.0.0.1:0");
    let ticket = cluster.lab.lines("ticket").concat();
    let addr = addr_of(&cluster.lab, "c.log");
    let [cell, entry] = [KINDS[0], KINDS[2]].map(|kind| Client::new(addr, &ticket, kind, "k"));
    with_quorum(|| cell.put("a", "known")).expect_text("known");
    let path = format!("{}?id=a&ttl=3s", entry.path);
    with_quorum(|| entry.send("PUT", &path, Some("old"))).expect_text("old");
    cell.send("GET", &cell.path, None).expect_text("known");
    cluster.kill(0);
    cluster.kill(1);
    until("the entry is overdue", || {
        entry.reserve("id=b").status == 503
    });

    // These are more than the permits for local reads, and each takes the write timeout.
    let mut reserving: Vec<_> = (0..100).map(|_| Connection::open(addr)).collect();
    let reserve = |connection: &mut Connection| {
        let line = format!("POST {}/reserve?id=b", entry.path);
        connection.send(&line, ticket.trim(), 0, "").unwrap();
    };
    let (first, others) = reserving.split_first_mut().unwrap();
    reserve(first);

    let ended = AtomicBool::new(false);
    let reads = thread::scope(|scope| {
        scope.spawn(|| ended.store(first.receive().status == 503, Ordering::Relaxed));

        // All at once would queue at the gate, which sheds what a slow machine leaves for a second.
        for batch in others.chunks_mut(20) {
            batch.iter_mut().for_each(reserve);
            cell.send("GET", &cell.path, None).expect_text("known");
        }

        let mut reads = 0;
        while reads < 20 && !ended.load(Ordering::Relaxed) {
            cell.send("GET", &cell.path, None).expect_text("known");
            reads += 1;
        }
        reads
    });
    assert_eq!(reads, 20);
}

#[apply(test_case!)]
fn claims_are_counted_for_every_kind_of_slot() {
    let voter = Voter::with_http("");
    let counts = || ["won", "lost"].map(|it| voter.metric("raft_once_claims_total", it));
    for kind in KINDS {
        let client = Client::new(voter.api(), TOKEN, kind, "k");
        with_quorum(|| client.put("a", "first")).expect_text("first");
        client.put("b", "second").expect_text("first");
    }
    assert_eq!(counts(), [3, 3]);
}
