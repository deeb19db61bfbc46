//! Releasing a lease by HTTP with its fencing token.

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::support::once::{ended, signal};
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::request;

const LEASE: &str = "/api/leases/leader";

fn hold(voter: &Voter, id: &str) -> Value {
    let path = format!("{LEASE}?id={id}&ttl=10m&strict=false");
    request(voter.api(), "PUT", &path, &[], Some(id)).expect(200)
}

#[apply(test_case!)]
fn repeated_release_does_not_free_a_newer_lease() {
    let voter = Voter::with_http("");
    let release = |id: &str, token: &Value| {
        let path = format!("{LEASE}/release?id={id}&token={token}");
        voter.request("POST", &path).expect(200)
    };
    let first = hold(&voter, "ann");
    assert_eq!(release("ann", &first["token"])["holder"], Value::Null);
    let second = hold(&voter, "ann");

    // The first copy of the request arrives only now.
    assert_eq!(release("ann", &first["token"]), second);
    assert_eq!(hold(&voter, "bob")["mine"], false);
    // Tokens are public, so a token alone releases nothing.
    assert_eq!(release("bob", &second["token"])["holder"], "ann");
    // Zero is the token of a free lease, not a wildcard.
    assert_eq!(release("ann", &json!(0)), second);

    assert_eq!(release("ann", &second["token"])["holder"], Value::Null);
    assert_eq!(hold(&voter, "bob")["mine"], true);
}

#[apply(test_case!)]
fn release_without_a_valid_token_is_refused() {
    let voter = Voter::with_http("");
    let held = hold(&voter, "ann");
    for token in [
        "",
        "&token=",
        "&token=null",
        "&token=-1",
        "&token=18446744073709551616",
    ] {
        let path = format!("{LEASE}/release?id=ann{token}");
        let refused = voter.request("POST", &path).expect(400);
        assert_eq!(refused["error"]["field"], "token");
    }
    assert_eq!(hold(&voter, "ann"), held);
}

#[apply(test_case!)]
#[requires(PYTHON_REQUESTS)]
fn python_leader_releases_its_lease_on_sigterm() {
    let voter = Voter::with_http("");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/http/leader.py");
    let mut command = voter.lab.command("python3");
    command.args([script, "web-1"]).env("TTL", "600");
    command.env("ONCE_URLS", format!("http://{}", voter.api()));
    command.stdout(std::fs::File::create(voter.lab.path("work")).unwrap());
    let leader = command.spawn().unwrap();
    until("it leads", || voter.lab.lines("work").pop());
    signal(&leader, Signal::SIGTERM);
    ended(leader).expect(0);
    assert_eq!(
        voter.request("GET", LEASE).expect(200)["holder"],
        Value::Null
    );
}
