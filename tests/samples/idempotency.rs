//! `examples/idempotency.rs` as three processes, with a charge that the tests observe and delay.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use axum::http::StatusCode;
use rustix::process::Signal;
use tempfile::TempDir;

use super::production::Example;
use super::replica;
use super::web::{self, Server, read_to_end, response};
use crate::support::wait::{until, until_async};

#[path = "../../examples/idempotency.rs"]
mod example;

const NAMES: [&str; 3] = ["a", "b", "c"];
const DAY: Duration = Duration::from_secs(24 * 3600);

const EXAMPLE: Example = Example {
    main: example::main,
    request: |key| payment(key, "20 EUR"),
};

/// An order whose charge has its effect, and then waits for [`Service::finish_charges`].
const SLOW: &str = "slow";

/// An order whose charge fails at replica `a`.
const FAILS_AT_A: &str = "fails at a";

/// An order whose receipt is too large to store.
const HUGE: &str = "huge";

/// An order that has no receipt.
const SILENT: &str = "silent";

/// Records the replica's name in the key's ledger. The receipt differs for each charge.
async fn charge(key: String, order: String) -> Result<example::Response, example::BoxError> {
    let name = std::env::var("RAFT_ONCE_NAME")?;
    let data_dir = PathBuf::from(std::env::var("RAFT_ONCE_DATA_DIR")?);
    let path = data_dir.with_file_name(format!("{key}.ledger"));
    let mut ledger = OpenOptions::new().create(true).append(true).open(&path)?;
    ledger.write_all(name.as_bytes())?;
    let receipt = format!("charged by {}", fs::read_to_string(path)?);
    if order == SLOW {
        let finish = data_dir.with_file_name("finish");
        until_async("the charge may finish", || finish.exists()).await;
    }
    if order == FAILS_AT_A && name == "a" {
        return Err("the provider is unreachable".into());
    }
    if order == SILENT {
        return Ok((StatusCode::CREATED, String::new()));
    }
    if order == HUGE {
        return Ok((StatusCode::CREATED, "x".repeat(1 << 20)));
    }
    Ok((StatusCode::CREATED, receipt))
}

/// The response to a charge that followed those of the other replicas in `names`.
fn charged_by(names: &str) -> (u16, String) {
    (201, format!("charged by {names}"))
}

struct Service {
    dir: TempDir,
    voters: String,
}

impl Service {
    /// Starts three replicas, and waits until each has served a request.
    fn start() -> (Self, [Server; 3]) {
        let (dir, voters) = (replica::temp_dir(), replica::voters(&NAMES));
        let servers = NAMES.map(|name| Server::start(name, &voters, dir.path()));
        for server in &servers {
            until("the replica serves", || server.pay("ready", "x").0 == 201);
        }
        (Self { dir, voters }, servers)
    }

    fn restart(&self, name: &str) -> Server {
        Server::start(name, &self.voters, self.dir.path())
    }

    /// Returns the names of the replicas that have charged for `key`, in order.
    fn ledger(&self, key: &str) -> String {
        fs::read_to_string(self.dir.path().join(format!("{key}.ledger"))).unwrap_or_default()
    }

    /// Sends a slow order, and waits until its charge has had its effect.
    fn start_charge(&self, server: &Server, key: &str) -> TcpStream {
        let stream = server.send(key, SLOW);
        until("the charge starts", || !self.ledger(key).is_empty());
        stream
    }

    fn finish_charges(&self) {
        fs::write(self.dir.path().join("finish"), "").unwrap();
    }
}

/// Returns a request, which has no `Idempotency-Key` if `key` is empty.
fn payment(key: &str, order: &str) -> String {
    let header = match key {
        "" => String::new(),
        _ => format!("Idempotency-Key: {key}\r\n"),
    };
    let length = order.len();

    format!(
        "POST /payments HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{header}\
         Content-Length: {length}\r\n\r\n{order}"
    )
}

impl Server {
    fn send(&self, key: &str, order: &str) -> TcpStream {
        web::send(&self.addr, &payment(key, order))
    }

    fn pay(&self, key: &str, order: &str) -> (u16, String) {
        response(self.send(key, order))
    }

    /// Retries as a client does, while the payment is in progress or the cluster is unavailable.
    fn pay_with_retries(&self, key: &str, order: &str) -> (u16, String) {
        until("the payment has a result", || {
            Some(self.pay(key, order)).filter(|(status, _)| ![409, 503].contains(status))
        })
    }
}

/// Disconnects, and waits until the server has closed the connection and so dropped the handler.
fn disconnect(stream: TcpStream) {
    stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_to_end(stream), "");
}

#[test]
fn duplicates_get_the_first_response_and_other_requests_are_refused() {
    if replica::is_child() {
        return example::main().unwrap();
    }
    let (_service, [a, b, c]) = Service::start();
    let racing = [&a, &b, &c, &a, &b, &c].map(|server| server.send("k", "20 EUR"));
    let mut responses = Vec::from(racing.map(response));
    responses.retain(|(status, _)| *status != 409);
    assert_eq!(responses[0].0, 201);
    assert!(
        responses.iter().all(|it| *it == responses[0]),
        "{responses:?}"
    );
    assert_eq!(b.pay("k", "21 EUR").0, 422);
    assert_eq!(c.pay("k", "20 EUR"), responses[0]);
    assert_eq!(a.pay("", "20 EUR").0, 400);
    assert_eq!(a.pay(&"k".repeat(256), "20 EUR").0, 400);
}

#[test]
fn concurrent_duplicates_get_409_until_the_first_charge_ends() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [a, b, c]) = Service::start();
    let first = service.start_charge(&a, "k");
    for (server, name) in [&a, &b, &c].into_iter().zip(NAMES) {
        assert_eq!(server.pay("k", SLOW).0, 409);
        assert_eq!(server.pay(name, "x"), charged_by(name));
    }
    service.finish_charges();
    assert_eq!(response(first), charged_by("a"));
    for server in [&a, &b, &c] {
        assert_eq!(server.pay("k", SLOW), charged_by("a"));
    }
    assert_eq!(service.ledger("k"), "a");
}

#[test]
fn charge_survives_a_disconnect() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [a, b, _c]) = Service::start();
    disconnect(service.start_charge(&a, "k"));
    assert_eq!(b.pay("k", SLOW).0, 409);
    service.finish_charges();
    assert_eq!(b.pay_with_retries("k", SLOW), charged_by("a"));
    assert_eq!(service.ledger("k"), "a");
}

#[test]
fn shutdown_waits_for_the_charge_of_a_disconnected_client() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [mut a, b, _c]) = Service::start();
    disconnect(service.start_charge(&a, "k"));
    a.signal(Signal::TERM);
    assert_eq!(b.pay("other", "x"), charged_by("b"));
    service.finish_charges();
    a.expect_clean_exit();
    assert_eq!(b.pay_with_retries("k", SLOW), charged_by("a"));
}

#[test]
fn charge_is_not_repeated_if_all_replicas_stop_during_it() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [mut a, mut b, mut c]) = Service::start();
    for server in [&a, &b, &c] {
        server.until_ready();
    }
    let first = service.start_charge(&a, "k");

    // The quorum does not need the first replica, but then it needs the second.
    c.signal(Signal::TERM);
    c.expect_clean_exit();
    b.signal(Signal::TERM);
    a.signal(Signal::TERM);
    std::thread::sleep(Duration::from_millis(2_500));
    service.finish_charges();

    assert_eq!(response(first), charged_by("a"));
    a.expect_clean_exit();
    b.expect_clean_exit();
}

/// The charge outlasts the example's drain timeout of 10 s, and would outlast the default grace
/// period that follows it.
#[test]
fn charge_is_stored_if_it_ends_within_the_grace_period() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [mut a, b, _c]) = Service::start();
    let _first = service.start_charge(&a, "k");

    a.signal(Signal::TERM);
    std::thread::sleep(Duration::from_secs(13));
    service.finish_charges();

    a.expect_clean_exit();
    assert_eq!(b.pay_with_retries("k", SLOW), charged_by("a"));
}

/// The charge never ends, so the test waits for the example's drain timeout and grace period.
#[test]
fn replica_without_a_quorum_replays_responses_and_still_exits() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [mut a, b, c]) = Service::start();
    assert_eq!(a.pay("k", "x"), charged_by("a"));
    // This waits until the replica has applied the first response.
    assert_eq!(a.pay("k", "x"), charged_by("a"));
    let _hanging = service.start_charge(&a, "hanging");
    drop((b, c));
    let refused: Vec<_> = (0..50).map(|n| a.send(&format!("new-{n}"), "x")).collect();
    assert_eq!(a.pay("k", "x"), charged_by("a"));
    for (n, stream) in refused.into_iter().enumerate() {
        assert_eq!(response(stream).0, 503);
        assert_eq!(service.ledger(&format!("new-{n}")), "");
    }
    a.signal(Signal::TERM);
    a.expect_clean_exit();
}

#[test]
fn response_survives_the_replica_that_sent_it() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [a, b, c]) = Service::start();
    assert_eq!(a.pay("k", "x"), charged_by("a"));
    drop(a);
    for server in [&b, &c, &service.restart("a")] {
        assert_eq!(server.pay_with_retries("k", "x"), charged_by("a"));
    }
    assert_eq!(service.ledger("k"), "a");
}

#[test]
fn charge_is_stored_although_the_quorum_restarts_before_its_commit() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [a, b, c]) = Service::start();
    let first = service.start_charge(&a, "k");
    drop((b, c));
    service.finish_charges();
    assert_eq!(response(first).0, 503);
    let b = service.restart("b");
    assert_eq!(b.pay_with_retries("k", SLOW), charged_by("a"));
    assert_eq!(service.ledger("k"), "a");
}

/// This is the gap that the example documents. The test waits for the dead replica's lease.
#[test]
fn charge_is_repeated_if_its_replica_dies_before_the_commit() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [a, b, c]) = Service::start();
    let _first = service.start_charge(&a, "k");
    drop(a);
    service.finish_charges();
    assert_eq!(b.pay_with_retries("k", SLOW), charged_by("ab"));
    for server in [&c, &service.restart("a")] {
        assert_eq!(server.pay_with_retries("k", SLOW), charged_by("ab"));
    }
    assert_eq!(service.ledger("k"), "ab");
}

#[test]
fn only_a_failed_charge_is_repeated() {
    if replica::is_child() {
        return example::serve(DAY, charge).unwrap();
    }
    let (service, [a, b, _c]) = Service::start();
    for server in [&a, &b] {
        assert_eq!(server.pay("large", HUGE), (201, String::new()));
        assert_eq!(server.pay("empty", SILENT), (201, String::new()));
    }
    assert_eq!([service.ledger("large"), service.ledger("empty")], ["a"; 2]);
    assert_eq!(a.pay("k", FAILS_AT_A).0, 502);
    assert_eq!(b.pay_with_retries("k", FAILS_AT_A), charged_by("ab"));
    assert_eq!(a.pay("k", FAILS_AT_A), charged_by("ab"));
}

#[test]
fn expired_key_serves_another_request() {
    if replica::is_child() {
        return example::serve(Duration::from_secs(1), charge).unwrap();
    }
    let (_service, [a, b, _c]) = Service::start();
    assert_eq!(a.pay("k", "first"), charged_by("a"));
    let second = until("the key expires", || {
        Some(b.pay_with_retries("k", "second")).filter(|(status, _)| *status != 422)
    });
    assert_eq!(second, charged_by("ab"));
}

#[test]
fn replica_exports_the_series_of_the_alert_rules() {
    if replica::is_child() {
        return example::main().unwrap();
    }
    let (_service, [a, _b, _c]) = Service::start();
    let (status, exported) = a.get("/metrics");
    assert_eq!(status, 200);

    let rules = include_str!("../../examples/deploy/alerts.yaml");
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let mut names: BTreeSet<_> = words
        .filter(|word| word.starts_with("raft_once_"))
        .collect();
    assert!(names.contains("raft_once_commit_seconds_bucket"));

    // The service has neither jobs nor the HTTP API of `once serve`.
    names.remove("raft_once_executions_by_job_total");
    names.retain(|name| !name.starts_with("raft_once_http_"));
    for name in names {
        assert!(
            exported.contains(&format!("\n{name}{{")),
            "{name} is missing"
        );
    }
}

#[test]
fn rolling_restart_under_load_fails_no_request() {
    EXAMPLE.rolling_restart();
}

#[cfg(target_os = "linux")]
#[test]
fn replica_with_a_full_disk_exits_with_an_error() {
    EXAMPLE.full_disk();
}

#[test]
fn replica_with_an_emptied_directory_names_the_command_that_replaces_it() {
    EXAMPLE.emptied_directory();
}

#[test]
fn replica_with_a_wrong_secret_reports_it() {
    EXAMPLE.wrong_secret();
}

#[test]
fn stalled_log_does_not_block_a_replica() {
    EXAMPLE.stalled_log();
}
