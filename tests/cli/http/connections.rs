//! Persistent connections, and the budget of file descriptors that limits them.

use std::io::Write;

use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use serde_json::json;

use crate::support::once::signal;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::{Connection, JSON, TOKEN, request};

#[apply(test_case!)]
fn each_request_of_a_connection_is_authenticated_by_itself() {
    let voter = Voter::with_http("");
    let ticket = voter.ticket("--name web");
    let mut connection = voter.connect();
    connection.request("PUT /api/cells/c", "x").expect_text("x");
    let mut get = |bearer: &str| connection.request_as(bearer, "GET /api/cells/c", "").status;
    assert_eq!([get("wrong"), get(ticket.trim())], [401, 200]);
    voter.lab.once("tickets revoke web").expect(0);
    assert_eq!([get(ticket.trim()), get(TOKEN)], [401, 200]);

    let labels = r#"route="/api/cells/{name}",status="401""#;
    assert_eq!(voter.metric("raft_once_http_requests_total", labels), 2);
    assert_eq!(voter.metric("raft_once_http_connections", ""), 1);
}

#[apply(test_case!)]
fn unread_body_is_never_taken_for_the_next_request() {
    let voter = Voter::with_http("");
    let inner = format!(
        "PUT /api/cells/inner HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n\
         Content-Length: 1\r\n\r\nx"
    );
    let mut connection = voter.connect();
    (connection.send("PUT /api/cells/outer", "wrong", inner.len(), "")).unwrap();
    let refused = connection.receive();
    assert_eq!(
        (refused.status, refused.header("connection")),
        (401, Some("close"))
    );
    connection.0.write_all(inner.as_bytes()).unwrap();
    assert_eq!(connection.receive().status, 0);
    voter
        .connect()
        .request("GET /api/cells/inner", "")
        .expect(404);
}

#[apply(test_case!)]
fn request_whose_client_has_left_is_not_started() {
    let voter = Voter::with_http("");
    // The requests wait in the backlog, as they do at a voter that has no free connection.
    signal(&voter.process, Signal::SIGSTOP);
    let pid = Pid::from_raw(voter.process.id() as i32);
    waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
    for number in 0..20 {
        let line = format!("PUT /api/cells/{number}");
        voter.connect().send(&line, TOKEN, 1, "x").unwrap();
    }
    // This handshake follows the last FIN through the kernel.
    let mut connection = voter.connect();
    signal(&voter.process, Signal::SIGCONT);
    connection
        .request("PUT /api/cells/last", "x")
        .expect_text("x");
    for number in 0..20 {
        connection
            .request(&format!("GET /api/cells/{number}"), "")
            .expect(404);
    }
}

#[apply(test_case!)]
fn more_clients_than_descriptors_stop_neither_the_voter_nor_prompt_clients() {
    let voter = Voter::with_http_after("ulimit -n 256", "--jobs default");
    assert!(voter.metric("raft_once_http_connections_max", "") < 100);
    let mut flood = Vec::new();
    for number in 0..600 {
        let mut connection = voter.connect();
        // A write fails if the connection has been evicted already.
        let _ = match number % 4 {
            0 => Ok(()),
            1 => connection.send("PUT /api/cells/slow", TOKEN, 100, "x"),
            2 => connection.send("GET /api/cells/never?wait=50s", TOKEN, 0, ""),
            _ => connection.send("GET /api/status", TOKEN, 0, ""),
        };
        flood.push(connection);
    }
    flood.extend((0..100).map(|_| Connection::open(voter.health())));

    // Together, these fill a segment of the log, so the storage must open a file.
    let value = "x".repeat(1_000_000);
    let mut prompt = None;
    for number in 0..70 {
        until("a prompt client succeeds", || {
            let connection = prompt.get_or_insert_with(|| voter.connect());
            let response = connection.request(&format!("PUT /api/cells/{number}"), &value);
            if response.status != 200 || response.header("connection").is_some() {
                prompt = None;
            }
            response.status == 200
        });
    }
    until("the voter is live", || {
        request(voter.health(), "GET", "/livez", &[], None).status == 200
    });
    assert!(voter.metric("raft_once_http_refusals_total", "evicted") > 0);
    assert!(voter.has_logged("the limit on open files is low"));
    assert!(!voter.has_logged("Too many open files"));
}

#[apply(test_case!)]
fn voter_raises_its_soft_limit_but_not_that_of_its_commands() {
    let voter = Voter::with_http_after("ulimit -Sn 200", "--jobs default --allow-commands");
    assert!(voter.metric("raft_once_http_connections_max", "") > 200);
    let command = ["sh", "-c", "ulimit -Sn > new; mv new limit"];
    let job = json!({"schedule": "* * * * * *", "isRecurring": false,
        "type": "AT_LEAST_ONCE", "command": command});
    request(
        voter.api(),
        "POST",
        "/api/jobs",
        &[JSON],
        Some(&job.to_string()),
    )
    .expect(201);
    assert_eq!(
        until("the job has run", || voter.lab.lines("limit").pop()),
        "200"
    );
}
