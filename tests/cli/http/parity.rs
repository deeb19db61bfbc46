//! The command and the HTTP API apply the same scopes, names, limits and audit trail.

use serde_json::{Value, json};

use crate::support::output::Finished;
use crate::voter::Voter;
use crate::web::{JSON, Response, request};

const JOB: &str = r#"{"schedule": "@yearly", "isRecurring": false,
    "type": "AT_MOST_ONCE", "command": ["true"]}"#;

/// One operation, in the terms of both. `ID` stands for a name that is new in each attempt.
struct Operation {
    command: String,
    method: &'static str,
    path: String,
    body: Option<String>,
}

fn operation(command: &str, request: &str, body: Option<&str>) -> Operation {
    let (method, path) = request.split_once(' ').unwrap();
    let methods = ["GET", "PUT", "POST", "DELETE"];
    Operation {
        command: command.into(),
        method: methods.into_iter().find(|known| *known == method).unwrap(),
        path: path.into(),
        body: body.map(Into::into),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Done,
    Denied,
    Invalid,
}

struct Client<'a> {
    voter: &'a Voter,
    name: &'a str,
}

impl<'a> Client<'a> {
    fn new(voter: &'a Voter, name: &'a str, scope: &str) -> Self {
        let ticket = voter.ticket(&format!("--name {name} {scope}"));
        voter.lab.write_private(name, &ticket);
        Self { voter, name }
    }

    fn by_command(&self, operation: &Operation) -> Finished {
        let lab = &self.voter.lab;
        std::fs::write(
            lab.path("body"),
            operation.body.as_deref().unwrap_or_default(),
        )
        .unwrap();
        let command = operation
            .command
            .replace("ID", &format!("{}-cli", self.name));
        lab.script(&format!("once --ticket-file {} {command}", self.name))
    }

    fn by_http(&self, operation: &Operation) -> Response {
        let bearer = format!("Bearer {}", self.voter.lab.lines(self.name)[0]);
        let path = operation.path.replace("ID", &format!("{}-http", self.name));
        let headers = [("Authorization", &*bearer), JSON];
        let body = operation.body.as_deref();
        request(self.voter.api(), operation.method, &path, &headers, body)
    }

    #[track_caller]
    fn expect(&self, operation: &Operation, expected: Verdict) {
        let output = self.by_command(operation);
        let by_command = match output.code {
            Some(0) => Verdict::Done,
            Some(1) if output.err.contains("ticket") => Verdict::Denied,
            Some(64) => Verdict::Invalid,
            _ => panic!("{}: {output:?}", operation.command),
        };
        let response = self.by_http(operation);
        let by_http = match response.status {
            200..300 => Verdict::Done,
            403 => Verdict::Denied,
            400 | 413 => Verdict::Invalid,
            _ => panic!("{}: {response:?}", operation.path),
        };
        let (name, command) = (self.name, &operation.command);
        assert_eq!(
            [by_command, by_http],
            [expected; 2],
            "{name}: {command}: {}",
            output.err
        );
    }
}

fn voter() -> Voter {
    let voter = Voter::with_http("--allow-commands");
    voter.lab.once("cell known value").expect(0);
    voter
}

/// Creates the job `ID` in a namespace.
fn apply_job(namespace: &str) -> Operation {
    let file = r#"$(sed '1s/{/{"name": "ID", /' body > ID.json; echo ID.json)"#;
    let command = format!("-n {namespace} jobs apply -f {file}");
    operation(
        &command,
        &format!("PUT /api/jobs/ID?namespace={namespace}"),
        Some(JOB),
    )
}

fn change_job(subcommand: &str, job: &str) -> Operation {
    let request = match subcommand {
        "delete" => format!("DELETE /api/jobs/{job}?namespace=shop"),
        _ => format!("POST /api/jobs/{job}/{subcommand}?namespace=shop"),
    };
    operation(&format!("-n shop jobs {subcommand} {job}"), &request, None)
}

#[apply(test_case!)]
fn each_ticket_allows_the_same_operations() {
    let voter = voter();
    let clients = [
        ("read", "--may read"),
        ("run", "--may run"),
        ("admin", "--may admin"),
        ("shop-read", "--may read -n shop"),
        ("shop-run", "--may run -n shop"),
        ("shop-admin", "--may admin -n shop"),
    ];
    let clients = clients.map(|(name, scope)| Client::new(&voter, name, scope));
    let read = |command, path: &str| operation(command, &format!("GET /api/{path}"), None);
    let write = |command, path: &str| operation(command, &format!("PUT /api/{path}"), Some("x"));
    // A letter for each of the clients that is allowed.
    let cases = [
        ("rwa...", read("cell known", "cells/known")),
        (".wa...", write("cell ID x", "cells/ID")),
        ("rwarwa", read("-n shop list", "tasks?namespace=shop")),
        ("rwa...", read("-n bank list", "tasks?namespace=bank")),
        ("rwarwa", read("-n shop locks", "leases?namespace=shop")),
        ("rwa...", read("-n bank locks", "leases?namespace=bank")),
        (
            ".wa.wa",
            write("-n shop lock ID -- true", "leases/ID?id=1&namespace=shop"),
        ),
        (
            ".wa...",
            write("-n bank lock ID -- true", "leases/ID?id=1&namespace=bank"),
        ),
        ("..a..a", read("-n shop jobs list", "jobs?namespace=shop")),
        (
            "..a..a",
            read("-n shop jobs list --failed", "overview?namespace=shop"),
        ),
        ("..a...", read("-n bank jobs list", "jobs?namespace=bank")),
        ("..a...", apply_job("bank")),
        ("..a..a", apply_job("shop")),
        (
            "..a..a",
            read("-n shop jobs get ID", "jobs/ID?namespace=shop"),
        ),
        (
            "..a..a",
            read("-n shop jobs history ID", "jobs/ID/history?namespace=shop"),
        ),
        ("..a..a", change_job("pause", "ID")),
        ("..a..a", change_job("resume", "ID")),
        ("..a..a", change_job("run-now", "ID")),
        ("..a..a", change_job("delete", "ID")),
    ];
    for (allowed, case) in &cases {
        for (client, letter) in clients.iter().zip(allowed.chars()) {
            client.expect(
                case,
                if letter == '.' {
                    Verdict::Denied
                } else {
                    Verdict::Done
                },
            );
        }
    }
    let denied = clients[4]
        .by_http(&read("", "leases"))
        .expect(403)
        .to_string();
    assert!(
        denied.contains("shop") && denied.contains("?namespace="),
        "{denied}"
    );
}

#[apply(test_case!)]
fn names_and_limits_are_the_same() {
    use Verdict::{Done, Invalid};
    let voter = voter();
    let client = Client::new(&voter, "admin-2", "--may admin");
    let encoded = |name: &str| {
        name.replace('é', "%C3%A9")
            .replace('/', "%2F")
            .replace('\t', "%09")
    };
    let cell = |name: &str, value: &str| {
        let request = format!("PUT /api/cells/{}", encoded(name));
        operation(&format!("cell '{name}' - < body"), &request, Some(value))
    };
    let lease = |name: &str, ttl: &str| {
        let request = format!("PUT /api/leases/{}?id=1&ttl={ttl}", encoded(name));
        operation(
            &format!("lock '{name}' --ttl {ttl} -- true"),
            &request,
            Some("x"),
        )
    };
    let job = |name: &str, document: &str| {
        let command = format!("jobs apply -f $(cp body {name}.json; echo {name}.json)");
        operation(&command, &format!("PUT /api/jobs/{name}"), Some(document))
    };
    let namespace = |name: &str| {
        let request = format!("GET /api/tasks?namespace={name}");
        operation(&format!("-n {name} list"), &request, None)
    };
    let x = |count| "x".repeat(count);
    let monthly = JOB.replace("@yearly", "@monthly");
    for (case, expected) in [
        (cell(&x(201), "value"), Done),
        (cell("a/b\té", "value"), Done),
        (cell("", "value"), Invalid),
        (cell("empty", ""), Invalid),
        (cell("largest", &x(1_048_571)), Done),
        (cell("too-large", &x(1_048_572)), Invalid),
        (lease(&"é".repeat(100), "1s"), Done),
        (lease(&"é".repeat(101), "1s"), Invalid),
        (lease("a\tb", "1s"), Invalid),
        (lease("longest", "1h"), Done),
        (lease("too-long", "61m"), Invalid),
        (lease("too-short", "999ms"), Invalid),
        (job(&x(63), JOB), Done),
        (job(&x(64), JOB), Invalid),
        (job("17", JOB), Invalid),
        (job("marked", &format!("\u{feff}{monthly}")), Done),
        (
            job("padded", &format!("{JOB}{}", " ".repeat(65_536))),
            Invalid,
        ),
        (namespace(&x(257)), Done),
    ] {
        client.expect(&case, expected);
    }
    voter.lab.once(&format!("cell {} first", x(300))).expect(0);
    voter
        .request("GET", &format!("/api/cells/{}", x(300)))
        .expect_text("first");
}

#[apply(test_case!)]
fn history_names_the_ticket_and_the_deleted_job() {
    let voter = voter();
    let client = Client::new(&voter, "maria", "--may admin -n shop");
    client.expect(&apply_job("shop"), Verdict::Done);
    for subcommand in ["pause", "resume", "run-now", "delete"] {
        client.expect(&change_job(subcommand, "ID"), Verdict::Done);
    }
    let history = voter.lab.json("-n shop history --json");
    for job in ["maria-cli", "maria-http"] {
        let entries = history.as_array().unwrap().iter();
        let entries = entries.filter(|entry| entry["task"] == job && entry["by"] == "maria");
        let actions: Value = entries.map(|entry| entry["action"].clone()).collect();
        let expected = ["created", "paused", "resumed", "asked to run", "deleted"];
        assert_eq!(
            actions,
            json!(expected.map(|action| format!("job {action}"))),
            "{history}"
        );
    }
}
