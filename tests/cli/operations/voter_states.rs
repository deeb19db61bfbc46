//! A voter that is stopping or has not joined says so, instead of blaming the quorum.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;

use crate::support::once::signal;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::TOKEN;

/// Stops a voter while a request waits at each kind of route, and returns the routes that responded.
/// The process may exit before it has read a request or sent a response.
fn stop_while_requests_wait() -> Vec<&'static str> {
    let voter = Voter::with_http("");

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

    signal(&voter.process, Signal::SIGTERM);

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
    let voter = Voter::without_quorum();

    let response = voter.connect().request("PUT /api/cells/cell", "1");

    assert_eq!(response.status, 503, "{}", response.body);
    for part in ["this voter has not joined", "absent"] {
        assert!(response.body.contains(part), "{}", response.body);
    }
}
