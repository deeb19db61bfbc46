//! What clients, proxies and caches expect of the HTTP API.

use std::io::Write;
use std::net::{Shutdown, SocketAddr, TcpStream};

use serde_json::json;

use crate::support::once::Cluster;
use crate::support::wait::{HANG_TIMEOUT, until};
use crate::voter::Voter;
use crate::web::{JSON, Response, TOKEN, addr_of, raw, request};

fn bearer(voter: &Voter, options: &str) -> String {
    format!("Bearer {}", voter.ticket(options).trim())
}

/// Sends a request, and leaves its response to be read later.
fn send(addr: SocketAddr, request: &str, bearer: &str, body: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(HANG_TIMEOUT))?;
    let length = body.len();
    let head = format!("Host: x\r\nAuthorization: {bearer}\r\nContent-Length: {length}\r\n");
    stream.write_all(format!("{request} HTTP/1.1\r\n{head}\r\n{body}").as_bytes())?;
    Ok(stream)
}

#[apply(test_case!)]
fn responses_are_not_cached_and_errors_carry_their_standard_headers() {
    let voter = Voter::with_http("");
    for path in [
        "/api/cells/empty",
        "/api/leases/free",
        "/api/jobs",
        "/api/nothing",
    ] {
        let response = voter.request("GET", path);
        assert_eq!(response.header("cache-control"), Some("no-store"), "{path}");
    }
    let anonymous = raw(voter.api(), b"GET /api/jobs HTTP/1.1\r\nHost: x\r\n\r\n");
    assert_eq!(
        anonymous.header("www-authenticate"),
        Some(r#"Bearer realm="once""#)
    );
    for (credential, status, error) in [
        ("Bearer wrong".into(), 401, "invalid_token"),
        (bearer(&voter, "--expires 1ms"), 401, "invalid_token"),
        (bearer(&voter, "--may read"), 403, "insufficient_scope"),
    ] {
        let refused = request(
            voter.api(),
            "GET",
            "/api/jobs",
            &[("Authorization", &credential)],
            None,
        );
        let challenge = format!(r#"Bearer realm="once", error="{error}""#);
        assert_eq!(
            (refused.status, refused.header("www-authenticate")),
            (status, Some(&*challenge))
        );
    }
    let offline = Voter::without_quorum().request("GET", "/api/leases");
    assert_eq!(
        (offline.status, offline.header("retry-after")),
        (503, Some("1"))
    );
}

#[apply(test_case!)]
fn request_for_a_held_lease_fails_with_409_unless_strict_is_false() {
    let voter = Voter::with_http("");
    let hold = |query: &str| {
        let path = format!("/api/leases/leader?ttl=1h&{query}");
        request(voter.api(), "PUT", &path, &[], Some("web"))
    };
    let held = hold("id=a").expect(200);
    assert_eq!(hold("id=a").expect(200), held);

    let lost = hold("id=b").expect(409);
    assert_eq!(lost["token"], held["token"]);
    assert_eq!(lost["mine"], false);
    assert_eq!(hold("id=b&strict=true").expect(409), lost);
    assert_eq!(hold("id=b&strict=false").expect(200), lost);
    hold("id=b&strict=yes").expect(400);
}

#[apply(test_case!)]
fn unencoded_slash_is_not_taken_for_an_empty_cell() {
    let voter = Voter::with_http("");
    for path in [
        "cells/a/b",
        "maps/a/b/c",
        "maps/a",
        "expiring-maps/a/b/c",
        "leases/a/b",
    ] {
        let refused = voter.request("GET", &format!("/api/{path}")).expect(400);
        assert!(refused.to_string().contains("%2F"), "{path}: {refused}");
    }
}

#[apply(test_case!)]
fn location_of_a_new_job_includes_its_namespace() {
    let voter = Voter::with_http("--allow-commands");
    let job = json!({"schedule": "@yearly", "isRecurring": false,
        "type": "AT_MOST_ONCE", "command": ["true"]});
    let path = "/api/jobs?namespace=shop";
    let created = request(voter.api(), "POST", path, &[JSON], Some(&job.to_string()));
    let found = voter.request("GET", created.header("location").unwrap());
    assert_eq!(found.expect(200)["id"], created.expect(201)["id"]);
}

/// Many clients report a failed write as a network error, without reading the response.
#[apply(test_case!)]
fn client_can_finish_sending_a_refused_body() {
    let voter = Voter::with_http("");
    let body = "x".repeat(8 << 20);
    for (credential, status) in [(TOKEN, 413), ("wrong", 401)] {
        let sent = send(
            voter.api(),
            "PUT /api/cells/big",
            &format!("Bearer {credential}"),
            &body,
        );
        assert_eq!(Response::read(sent.unwrap()).status, status);
    }
}

#[apply(test_case!)]
fn truncated_body_gets_400_and_is_not_stored() {
    let voter = Voter::with_http("");
    for request in [
        "PUT /api/cells/c",
        "PUT /api/expiring-maps/m/k?ttl=1h",
        "POST /api/jobs",
    ] {
        let mut stream = TcpStream::connect(voter.api()).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        let head = format!(
            "{request} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\
             Content-Type: application/json\r\nContent-Length: 9\r\n\r\n"
        );
        stream.write_all((head + "half").as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let refused = Response::read(stream).expect(400);
        assert_eq!(refused["error"]["message"], "the body is incomplete");
    }
    voter.request("GET", "/api/cells/c").expect(404);
    voter.request("GET", "/api/expiring-maps/m/k").expect(404);
}

#[apply(test_case!)]
fn revocation_ends_waiting_requests() {
    let voter = Voter::with_http("");
    let ticket = bearer(&voter, "--name old");
    let waiting = [
        "cells/later",
        "cells/never",
        "maps/m/k",
        "expiring-maps/m/k",
        "leases/free",
    ]
    .map(|path| {
        send(
            voter.api(),
            &format!("GET /api/{path}?wait=50s"),
            &ticket,
            "",
        )
        .unwrap()
    });
    until("the voter has accepted the ticket", || {
        voter.lab.once("tickets").out.contains("old")
    });
    voter.lab.once("tickets revoke old").expect(0);
    voter.lab.once("cell later secret").expect(0);
    for stream in waiting {
        Response::read(stream).expect(401);
    }
}

#[apply(test_case!)]
fn without_a_quorum_known_values_are_served_first_and_unknown_ones_are_unavailable() {
    let mut cluster = Cluster::start_with("--http 127.0.0.1:0");
    let addr = addr_of(&cluster.lab, "a.log");
    let ticket = format!("Bearer {}", cluster.lab.lines("ticket")[0]);
    let get = |path: &str| request(addr, "GET", path, &[("Authorization", &ticket)], None);
    cluster.lab.once("cell key value").expect(0);
    until("voter a knows the value", || {
        get("/api/cells/key").status == 200
    });
    cluster.kill(1);
    cluster.kill(2);
    until("the quorum is lost", || {
        get("/api/cells/empty").status == 503
    });

    // More than the voter handles at a time, so a read that queued behind them would come last.
    let stuck = (0..200).map(|number| {
        send(
            addr,
            &format!("PUT /api/leases/l?id={number}"),
            &ticket,
            "x",
        )
    });
    let stuck: Vec<_> = stuck.map(Result::unwrap).collect();
    get("/api/cells/key").expect_text("value");
    let is_pending = |stream: &&TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.peek(&mut [0]).is_err()
    };
    let pending = stuck.iter().filter(is_pending).count();
    assert!(pending > 100, "the read has waited for all but {pending}");

    let waited = cluster.lab.once("cell empty --wait --timeout 1s");
    assert!(waited.err.contains("no quorum"), "{waited:?}");
    waited.expect(69);
}

#[apply(test_case!)]
fn errors_name_no_rust_types() {
    let voter = Voter::with_http("");
    for (field, value, expected) in [
        ("onFailure", json!("x"), "expected an object"),
        ("headers", json!(1), "expected an object"),
        ("command", json!("x"), "expected an array"),
        (
            "maxRetryCount",
            json!(-1),
            "expected a non-negative integer",
        ),
    ] {
        let refused = voter.create(&json!({field: value})).expect(400);
        let message = refused["error"]["message"].as_str().unwrap();
        assert!(message.ends_with(expected), "{field}: {message}");
    }
    let manifest = "apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name:\n";
    std::fs::write(voter.lab.path("m.yaml"), manifest).unwrap();
    let refused = voter.lab.once("apply -f m.yaml");
    assert!(refused.err.contains("expected a string"), "{refused:?}");
}
