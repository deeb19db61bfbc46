//! A voter that is stopping or has not joined says so, instead of blaming the quorum.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;

use crate::http_voter::{Connection, HttpVoter};
use crate::support::once::{KillOnDrop, Lab, signal};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::web::{TOKEN, addr_of};

/// Stops a voter while a request waits at each kind of route, and returns the routes that responded.
/// The process may exit before it has read a request or sent a response.
fn stop_while_requests_wait() -> Vec<&'static str> {
    let voter = HttpVoter::start(":", "");

    let waiting = [
        ("cell", "GET /api/cells/empty?wait=30s"),
        ("key", "GET /api/maps/map/empty?wait=30s"),
        ("lease", "GET /api/leases/free?wait=30s"),
    ];
    let waiting = waiting.map(|(route, line)| {
        let mut connection = voter.connect();
        connection.send(line, TOKEN, 0, "").unwrap();
        (route, connection)
    });
    assert_eq!(
        voter.connect().request("PUT /api/cells/later", "1").status,
        200
    );

    signal(&voter.voter.process, Signal::SIGTERM);

    let mut responded = Vec::new();
    for (route, connection) in waiting {
        let response = connection.receive();
        if response.status != 0 {
            assert_eq!(response.status, 503, "{route}: {}", response.body);
            assert!(
                response.body.contains("this voter is stopping"),
                "{route}: {}",
                response.body
            );
            responded.push(route);
        }
    }
    responded
}

#[apply(test_case!)]
fn waiting_requests_are_told_that_the_voter_is_stopping() {
    let mut routes = BTreeSet::new();
    until("every route has responded", || {
        routes.extend(stop_while_requests_wait());
        routes.len() == 3
    });
}

#[apply(test_case!)]
fn voter_that_waits_for_bootstrap_names_the_missing_voter() {
    let lab = Lab::new();
    lab.once("secret --out secret").expect(0);
    lab.write_private("token", TOKEN);
    let script = format!(
        "exec $0 serve --voter a --voters a={},absent={},c={} --secret-file secret \
         --data-dir data --http 127.0.0.1:0 --http-token-file token 2> log",
        free_addr(),
        free_addr(),
        free_addr()
    );
    let mut serve = lab.command("sh");
    serve.args(["-c", &script, env!("CARGO_BIN_EXE_once")]);
    let _voter = KillOnDrop(serve.spawn().unwrap());

    let response = Connection::open(addr_of(&lab, "log")).request("PUT /api/cells/cell", "1");

    assert_eq!(response.status, 503, "{}", response.body);
    for part in ["this voter has not joined", "absent"] {
        assert!(response.body.contains(part), "{}", response.body);
    }
}
