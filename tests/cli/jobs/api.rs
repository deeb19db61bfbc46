//! The jobs API behaves as its OpenAPI description says.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::once::Lab;
use crate::support::output::Finished;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::{JSON, NO_TOKEN, Response, TOKEN, addr_of, raw, request};

/// The OpenAPI description, and the statuses observed for each operation.
pub(crate) struct Contract {
    addr: SocketAddr,
    description: Value,
    seen: BTreeSet<(String, u16)>,
    /// Each JSON body with its schema. One Python process validates them all on drop.
    bodies: Vec<(Value, Value)>,
}

impl Contract {
    pub(crate) fn of(voter: &Voter) -> Self {
        Self::at(voter.api())
    }

    pub(crate) fn at(addr: SocketAddr) -> Self {
        Self {
            addr,
            description: request(addr, "GET", "/api/openapi.json", &[], None).expect(200),
            seen: BTreeSet::new(),
            bodies: Vec::new(),
        }
    }

    /// Returns the operations on cells and leases, which `http/cells_and_leases.rs` tests.
    pub(crate) fn cell_and_lease_operations(&self) -> Vec<(String, String)> {
        let mut all = self.all_operations();
        all.retain(|(path, _)| path.contains("{name}"));
        all
    }

    fn operations(&self) -> Vec<(String, String)> {
        let mut all = self.all_operations();
        all.retain(|(path, _)| !path.contains("{name}"));
        all
    }

    fn all_operations(&self) -> Vec<(String, String)> {
        let paths = self.description["paths"].as_object().unwrap();
        let each = paths.iter().flat_map(|(path, methods)| {
            let methods = methods.as_object().unwrap().keys();
            methods.map(move |method| (path.clone(), method.to_uppercase()))
        });
        each.collect()
    }

    /// Asserts that the response matches the description.
    #[track_caller]
    pub(crate) fn check(&mut self, method: &str, path: &str, response: Response) -> Response {
        let operation = &self.description["paths"][path][method.to_lowercase()];
        let name = operation["operationId"].as_str().expect("it is described");
        let described = &operation["responses"][response.status.to_string()];
        assert!(
            described.is_object(),
            "{name} does not describe {response:?}"
        );
        match described["content"].as_object() {
            Some(content) => {
                let kind = response.header("content-type").unwrap();
                let described = content.get(kind).expect("this type is described");
                if kind == "application/json" {
                    let schema = described["schema"].clone();
                    self.bodies.push((schema, response.json()));
                }
            }
            None => assert_eq!(response.body, ""),
        }
        for header in described["headers"].as_object().into_iter().flatten() {
            assert!(
                response.header(header.0).is_some(),
                "{name} lacks {}",
                header.0
            );
        }
        self.seen.insert((name.into(), response.status));
        response
    }

    /// Sends a request to a path of the description, and checks the response.
    #[track_caller]
    fn request(&mut self, method: &str, path: &str, id: &Value, query: &str) -> Response {
        let response = request_as_described(self.addr, method, path, id, query);
        self.check(method, path, response)
    }
}

impl Drop for Contract {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }

        let given = json!({"components": self.description["components"], "cases": self.bodies});
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, given.to_string()).unwrap();

        let mut python = Command::new("python3");
        python.args(["-c", include_str!("validate.py")]);
        Finished::run(python.stdin(file.reopen().unwrap())).expect(0);
    }
}

fn request_as_described(
    addr: SocketAddr,
    method: &str,
    path: &str,
    id: &Value,
    query: &str,
) -> Response {
    let url = path.replace("{id}", id.to_string().trim_matches('"'));
    let takes_job = operation_takes_job(method, path);
    let body = takes_job.then(|| once_a_day().to_string());
    let url = format!("{url}{query}");
    request(addr, method, &url, &[JSON], body.as_deref())
}

fn operation_takes_job(method: &str, path: &str) -> bool {
    method == "PUT" || (method == "POST" && path == "/api/jobs")
}

fn once_a_day() -> Value {
    json!({"schedule": "0 0 12 * * *", "isRecurring": false,
        "api": "http://127.0.0.1:9/", "type": "AT_MOST_ONCE"})
}

#[apply(test_case!)]
#[requires(PYTHON_JSONSCHEMA)]
#[expect(clippy::too_many_lines, reason = "a flat list of cases")]
fn openapi_description_matches_the_running_server() {
    let voter = Voter::with_http("--allow-commands");
    let mut contract = Contract::of(&voter);
    voter.lab.once("run t -- true").expect(0);
    let id = contract
        .request("POST", "/api/jobs", &Value::Null, "")
        .expect(201)["id"]
        .clone();
    let (http_job, command_job) = (
        json!({"schedule": "0 0 9 * * *", "timezone": "Europe/Berlin", "api": "https://example.com/", "method": "PUT",
            "headers": {"X-A": "b", "Authorization": {"file": "token"}}, "body": {"a": [1]}, "type": "AT_LEAST_ONCE", "maxRetryCount": 7, "timeout": 5,
            "isRecurring": true, "description": "all fields"}),
        json!({"schedule": "* * * * * *", "isRecurring": false,
            "command": ["true"], "type": "AT_MOST_ONCE"}),
    );
    for job in [&http_job, &command_job] {
        let schema = json!({"$ref": "#/components/schemas/NewJob"});
        contract.bodies.push((schema, job.clone()));
        contract
            .check("POST", "/api/jobs", voter.create(job))
            .expect(201);
    }
    // Exactly the described fields are accepted.
    let known = contract.description["components"]["schemas"]["NewJob"]["properties"].clone();
    let known = known.as_object().unwrap();
    for name in known.keys().map(String::as_str).chain(["retries"]) {
        let refused = voter.create(&json!({name: {}})).expect(400).to_string();
        assert_eq!(
            refused.contains("no such field"),
            !known.contains_key(name),
            "{name}: {refused}"
        );
    }
    let (long, job) = ("x".repeat(70_000), once_a_day().to_string());
    for (headers, body, status) in [(&[JSON][..], &long, 413), (&[], &job, 415)] {
        for (method, path) in [("POST", "/api/jobs"), ("PUT", "/api/jobs/{id}")] {
            let url = path.replace("{id}", "daily");
            let refused = request(voter.api(), method, &url, headers, Some(body));
            contract.check(method, path, refused).expect(status);
        }
    }
    for (path, method) in contract.operations() {
        let cross = [("Origin", "http://evil.example"), JSON];
        let url = path.replace("{id}", "1");
        contract
            .check(
                &method,
                &path,
                request(voter.api(), &method, &url, &cross, Some(&job)),
            )
            .expect(403);
        contract
            .request(&method, &path, &id, "?colour=red")
            .expect(400);
        if path.contains("{id}") {
            if method == "PUT" {
                contract
                    .request(&method, &path, &json!("daily"), "")
                    .expect(201);
                contract
                    .request(&method, &path, &json!("daily"), "")
                    .expect(200);
                contract.request(&method, &path, &json!(17), "").expect(400);
                continue;
            }
            for missing in [json!("nobody"), json!(999_999)] {
                contract.request(&method, &path, &missing, "").expect(404);
            }
            if method != "DELETE" {
                contract.request(&method, &path, &id, "").expect(200);
            }
        } else if method == "GET" {
            contract.request(&method, &path, &id, "").expect(200);
        }
    }
    // A run is already requested, and there is no worker.
    contract
        .request("POST", "/api/jobs/{id}/run-now", &id, "")
        .expect(409);
    contract
        .request("DELETE", "/api/jobs/{id}", &id, "")
        .expect(204);
    contract
        .request("GET", "/api/jobs/{id}", &id, "")
        .expect(404);

    // Undescribed methods and paths are refused.
    let described: BTreeSet<_> = contract.operations().into_iter().collect();
    for (path, _) in &described {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            if !described.contains(&(path.clone(), method.into())) {
                let refused = voter.request(method, &path.replace("{id}", "1"));
                refused.expect(405);
                assert!(!refused.header("allow").unwrap().contains(method));
            }
        }
    }
    for path in [
        "/api/",
        "/api/job",
        "/api/jobs/1/dance",
        "/api/jobs/1/history/2",
        "/x",
    ] {
        voter.request("GET", path).expect(404);
    }

    for (path, method) in contract.operations() {
        let url = path.replace("{id}", "1");
        let refused = request(voter.api(), &method, &url, &[NO_TOKEN, JSON], Some(&job));
        contract.check(&method, &path, refused).expect(401);
    }
    // This voter never has a quorum.
    let alone = Voter::without_quorum();
    let addr = alone.api();
    let mut offline = Contract::at(addr);
    let mut operations = offline.operations();
    operations.retain(|(path, _)| path != "/api/status");
    // Concurrently, because each request waits for a quorum until it times out.
    let responses = std::thread::scope(|scope| {
        let requests = operations.iter().map(|(path, method)| {
            let id = if method == "PUT" { "daily" } else { "1" };
            scope.spawn(move || request_as_described(addr, method, path, &json!(id), ""))
        });
        let requests: Vec<_> = requests.collect();
        let responses = requests
            .into_iter()
            .map(|requests| requests.join().unwrap());
        responses.collect::<Vec<_>>()
    });
    for ((path, method), response) in operations.iter().zip(responses) {
        offline.check(method, path, response).expect(503);
    }

    // All that is described was seen, except what takes an overload, 10,000 jobs or a concurrent
    // change.
    let each = [&contract, &offline].into_iter();
    let seen: BTreeSet<_> = each.flat_map(|one| one.seen.clone()).collect();
    for (path, method) in contract.operations() {
        let operation = &contract.description["paths"][path][method.to_lowercase()];
        let name = operation["operationId"].as_str().unwrap();
        for status in operation["responses"].as_object().unwrap().keys() {
            let status: u16 = status.parse().unwrap();
            let is_rare = [429, 507].contains(&status)
                || status == 409 && name != "runJob"
                || status == 503 && name == "status";
            assert!(
                is_rare || seen.contains(&(name.into(), status)),
                "{name} never returned {status}"
            );
        }
    }
}

#[apply(test_case!)]
fn invalid_job_is_refused_and_the_field_is_named() {
    let voter = Voter::with_http("");
    let with = |name: &str, value: Value| {
        let mut job = once_a_day();
        job[name] = value;
        job
    };
    for (field, job) in [
        ("schedule", with("schedule", json!("0 0 25 * * *"))),
        ("schedule", with("schedule", json!("0 0 12 30 2 *"))),
        ("type", with("type", json!("SOMETIMES"))),
        ("colour", with("colour", json!("red"))),
        ("api", with("api", json!("example.com"))),
        ("api", with("api", json!("ftp://example.com"))),
        ("command", with("command", json!(["true"]))),
        ("timeout", with("timeout", json!("1000h"))),
        ("timezone", with("timezone", json!("Mars/Olympus"))),
    ] {
        let refused = voter.create(&job).expect(400);
        assert_eq!(refused["error"]["field"], field, "{refused}");
        assert!(
            refused["error"]["message"].as_str().unwrap().len() > 10,
            "{refused}"
        );
    }
    for body in ["", "{", "[]", "\"x\"", "{\"schedule\": \"\u{0}\"}"] {
        request(voter.api(), "POST", "/api/jobs", &[JSON], Some(body)).expect(400);
    }
    assert_eq!(
        voter.request("GET", "/api/jobs").expect(200),
        json!({"jobs": [], "next": null})
    );
}

#[apply(test_case!)]
fn command_is_refused_by_a_voter_that_does_not_allow_commands() {
    let voter = Voter::with_http("--jobs default");
    let job = json!({"schedule": "* * * * * *", "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["touch", "out"]});
    let refused = voter.create(&job).expect(400)["error"].clone();
    assert_eq!(refused["field"], "command");
    let message = refused["message"].as_str().unwrap();
    assert!(message.contains("--allow-commands"), "{message}");
    assert_eq!(
        voter.request("GET", "/api/jobs").expect(200)["jobs"],
        json!([])
    );
}

#[apply(test_case!)]
fn idempotency_key_deduplicates_jobs_and_lists_are_paginated() {
    let voter = Voter::with_http("");
    let create = |key: &str, job: &Value| {
        request(
            voter.api(),
            "POST",
            "/api/jobs",
            &[JSON, ("Idempotency-Key", key)],
            Some(&job.to_string()),
        )
    };
    let id = create("welcome-123", &once_a_day()).expect(201)["id"].clone();
    assert_eq!(create("welcome-123", &once_a_day()).expect(201)["id"], id);
    assert_ne!(create("welcome-124", &once_a_day()).expect(201)["id"], id);
    let mut other = once_a_day();
    other["description"] = "another".into();
    let refused = create("welcome-123", &other).expect(400);
    assert_eq!(refused["error"]["field"], "idempotency-key");
    create(&"x".repeat(256), &other).expect(400);
    // Pagination.
    let first = voter.request("GET", "/api/jobs?limit=1").expect(200);
    assert_eq!(
        (
            &first["jobs"][0]["id"],
            first["jobs"].as_array().unwrap().len()
        ),
        (&id, 1)
    );
    let second = voter
        .request("GET", &format!("/api/jobs?limit=9&from={}", first["next"]))
        .expect(200);
    assert_eq!(
        (second["jobs"].as_array().unwrap().len(), &second["next"]),
        (1, &Value::Null)
    );
    for name in ["c", "a", "b"] {
        voter.lab.once(&format!("create {name}")).expect(0);
    }
    let names = |page: &Value| -> Vec<String> {
        let tasks = page["tasks"].as_array().unwrap().iter();
        tasks
            .map(|task| task["metadata"]["name"].as_str().unwrap().into())
            .collect()
    };
    let first = voter.request("GET", "/api/tasks?limit=2").expect(200);
    assert_eq!(
        (names(&first), &first["next"]),
        (vec!["a".into(), "b".into()], &json!("c"))
    );
    let second = voter
        .request("GET", "/api/tasks?limit=2&from=c")
        .expect(200);
    assert_eq!(
        (names(&second), &second["next"]),
        (vec!["c".into()], &Value::Null)
    );
    // Another namespace has no jobs.
    assert_eq!(
        voter
            .request("GET", "/api/jobs?namespace=other")
            .expect(200)["jobs"],
        json!([])
    );
}

#[apply(test_case!)]
fn job_created_over_http_is_listed_by_the_cli_and_runs() {
    let voter = Voter::with_http("--jobs default --allow-commands");
    let job = json!({"schedule": "0 0 12 * * *", "type": "AT_MOST_ONCE", "isRecurring": true,
        "command": ["sh", "-c", "echo $ONCE_IDEMPOTENCY_KEY >> out"]});
    let id = voter.create(&job).expect(201)["id"].as_u64().unwrap();
    assert_eq!(voter.lab.json(&format!("jobs get {id}"))["createdBy"], "a");
    voter
        .request("POST", &format!("/api/jobs/{id}/run-now"))
        .expect(200);
    let history = until("it was run", || {
        let history = voter
            .request("GET", &format!("/api/jobs/{id}/history"))
            .expect(200);
        let history = history["executions"].clone();
        (history[0]["status"] == "SUCCESS").then_some(history)
    });
    assert_eq!(
        (&history[0]["id"], &history[0]["retryCount"]),
        (&json!(id), &json!(0))
    );
    assert_eq!(voter.lab.lines("out").len(), 1);
    voter.lab.once(&format!("jobs pause {id}")).expect(0);
    assert_eq!(
        voter.request("GET", &format!("/api/jobs/{id}")).expect(200)["state"],
        "PAUSED"
    );
}

#[apply(test_case!)]
fn malformed_request_is_refused() {
    let voter = Voter::with_http("");
    assert_eq!(raw(voter.api(), b"\0\0\0 hello\r\n\r\n").status, 400);
    let long = format!(
        "GET / HTTP/1.1\r\nHost: localhost\r\nX: {}\r\n\r\n",
        "x".repeat(100_000)
    );
    assert!([400, 431, 0].contains(&raw(voter.api(), long.as_bytes()).status));
    let log = voter.lab.lines("log").concat();
    assert!(!log.contains("panicked"), "{log}");
}

/// Idle connections beyond the connection limit must block neither port.
#[apply(test_case!)]
fn idle_connections_do_not_block_requests() {
    let voter = Voter::with_http("");
    let health = voter.health();
    for addr in [voter.api(), health] {
        let idle: Vec<_> = (0..600)
            .map(|_| std::net::TcpStream::connect(addr).unwrap())
            .collect();
        let path = if addr == health {
            "/livez"
        } else {
            "/api/status"
        };
        assert_eq!(request(addr, "GET", path, &[], None).status, 200, "{path}");
        drop(idle);
    }
}

#[apply(test_case!)]
fn generated_api_token_is_readable_only_by_its_owner() {
    use std::os::unix::fs::PermissionsExt;
    let lab = Lab::new();
    let mut voter = lab.command("sh");
    let script = "umask 000; exec $0 serve --voters a=127.0.0.1:0 --http 127.0.0.1:0 2> log";
    let mut voter = voter
        .args(["-c", script, env!("CARGO_BIN_EXE_once")])
        .spawn()
        .unwrap();
    let addr = addr_of(&lab, "log");
    let file = lab.path("state/serve/http.token");
    let log = lab.lines("log").concat();
    assert!(log.contains(file.to_str().unwrap()), "{log}");
    let mode = file.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, 0o600);
    let token = std::fs::read_to_string(&file).unwrap();
    assert!(!log.contains(token.trim()));
    // Another user of this machine has no token.
    request(addr, "GET", "/api/jobs", &[NO_TOKEN], None).expect(401);
    let bearer = format!("Bearer {}", token.trim());
    let headers = [("Authorization", bearer.as_str())];
    request(addr, "GET", "/api/status", &headers, None).expect(200);
    voter.kill().unwrap();
    voter.wait().unwrap();
}

/// Kubernetes makes a volume group-writable when a pod with an `fsGroup` restarts.
#[apply(test_case!)]
fn restart_removes_group_access_from_credentials() {
    use std::os::unix::fs::PermissionsExt;
    let lab = Lab::new();
    let files = ["serve.secret", "serve/http.token", "serve/http.tls"];
    let files = files.map(|name| lab.path("state").join(name));
    for start in ["first", "second"] {
        let script = format!("exec $0 serve --voters a=127.0.0.1:0 --http 127.0.0.1:0 2> {start}");
        let mut voter = lab.command("sh");
        let args = ["-c", &script, env!("CARGO_BIN_EXE_once")];
        let mut voter = voter.args(args).spawn().unwrap();
        addr_of(&lab, start);
        voter.kill().unwrap();
        voter.wait().unwrap();
        for file in &files {
            let mode = file.metadata().unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, 0o600, "{}", file.display());
            std::fs::set_permissions(file, PermissionsExt::from_mode(0o660)).unwrap();
        }
    }
}

#[apply(test_case!)]
fn token_that_is_short_repetitive_or_open_to_others_is_refused() {
    let lab = Lab::new();
    lab.write_private("short", "abc");
    lab.write_private("repeated", "abababababababababab");
    std::fs::write(lab.path("open"), TOKEN).unwrap();
    for (more, message) in [
        ("--http 127.0.0.1:0 --http-token-file short", "16 bytes"),
        (
            "--http 127.0.0.1:0 --http-token-file repeated",
            "without spaces or repetition",
        ),
        ("--http 127.0.0.1:0 --http-token-file open", "chmod 600"),
        ("--http 127.0.0.1:0 --http-token-file none", "none"),
        ("--http-token-file short", "--http"),
    ] {
        let refused = lab.once(&format!("serve --voters a=127.0.0.1:0 {more}"));
        assert!(refused.err.contains(message), "{more}: {}", refused.err);
        refused.expect(64);
    }
}

#[apply(test_case!)]
fn request_with_two_hosts_is_refused() {
    let voter = Voter::with_http("");
    let hosts = "Host: localhost\r\nHost: evil.example\r\n";
    let request =
        format!("GET /api/status HTTP/1.1\r\n{hosts}Authorization: Bearer {TOKEN}\r\n\r\n");
    assert_eq!(raw(voter.api(), request.as_bytes()).status, 400);
}
