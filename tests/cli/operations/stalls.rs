//! A voter whose log is not read, whose thread is stuck, or whose shutdown takes long.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use nix::sys::signal::Signal;
use serde_json::json;

use crate::support::once::signal;
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::{Response, request};

/// The health port closes a connection whose request is half a second late.
fn get(health: SocketAddr, path: &str) -> Response {
    until("the health port responds", || {
        Some(request(health, "GET", path, &[], None)).filter(|it| it.status != 0)
    })
}

/// Starts a voter whose standard error is a pipe, and uses it until it has dropped lines.
fn voter_with_a_full_log() -> Voter {
    let health = free_addr();
    let more = format!("--health {health} --jobs default");
    let voter = Voter::start("export RUST_LOG=trace", &more);
    until("log lines are dropped", || {
        voter.lab.once("cell seed 7").expect(0);
        let metrics = get(health.parse().unwrap(), "/metrics").body;
        let mut lines = metrics.lines();
        let dropped = lines.find(|line| line.starts_with("raft_once_log_lines_dropped_total{"));
        !dropped.unwrap().ends_with(" 0")
    });
    voter.lab.once("run task -- true").expect(0);
    get(health.parse().unwrap(), "/livez").expect_text("ok\n");
    voter
}

#[apply(test_case!)]
fn voter_whose_log_is_never_read_serves_and_stops() {
    let mut voter = voter_with_a_full_log();
    signal(&voter.process, Signal::SIGTERM);
    assert!(until("it exits", || voter.process.try_wait().unwrap()).success());
}

#[apply(test_case!)]
fn late_reader_of_the_log_gets_the_number_of_dropped_lines_and_the_last_ones() {
    let mut voter = voter_with_a_full_log();
    signal(&voter.process, Signal::SIGTERM);
    let (mut log, mut stderr) = (String::new(), voter.process.stderr.take().unwrap());
    stderr.read_to_string(&mut log).unwrap();
    let (_, rest) = log.split_once(" log lines were dropped").unwrap();
    assert!(rest.contains("once: shutting down") && rest.ends_with('\n'));
}

#[apply(test_case!)]
#[requires(PRELOAD)]
fn livez_fails_while_the_thread_is_stuck_but_not_while_the_disk_is() {
    let [slow_disk, stuck] = ["stall_fsync", "stall_thread"].map(|name| {
        let source = format!("{}/tests/cli/{name}.c", env!("CARGO_MANIFEST_DIR"));
        let setup =
            format!("cc -shared -fPIC -o stall.so '{source}'; export LD_PRELOAD=$PWD/stall.so");
        Voter::with_http_after(&setup, "")
    });
    let marker = format!("stall-{}", slow_disk.process.id());
    fs::write(slow_disk.lab.path(&marker), "").unwrap();
    let write = slow_disk.connect().request("PUT /api/cells/a", "x");
    write.expect(503);

    fs::write(stuck.lab.path("stuck"), "").unwrap();
    let failure = until("/livez fails", || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        Some(get(stuck.health(), "/livez")).filter(|it| it.status == 503)
    });
    assert!(failure.body.contains("thread is stuck"), "{failure:?}");
    get(slow_disk.health(), "/livez").expect_text("ok\n");

    fs::remove_file(stuck.lab.path("stuck")).unwrap();
    until("/livez recovers", || {
        get(stuck.health(), "/livez").status == 200
    });
}

#[apply(test_case!)]
fn stopping_voter_takes_no_more_requests_while_a_job_cleans_up() {
    let mut voter = Voter::with_http("--jobs default --allow-commands --drain 1ms");
    let lab = voter.lab.clone();
    let script = "trap 'echo > cleaning; while [ ! -e go ]; do sleep 0.05; done; \
                  echo > cleaned; exit' TERM; sleep 300 & echo > started; wait";
    let job = json!({"schedule": "@yearly", "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["sh", "-c", script]});
    fs::write(lab.path("job.json"), job.to_string()).unwrap();
    lab.script("once jobs apply -f job.json && once jobs run-now job")
        .expect(0);
    lab.until_written("started");
    let request = b"GET /page.css HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut persistent = TcpStream::connect(voter.api()).unwrap();
    persistent.write_all(request).unwrap();
    persistent.peek(&mut [0]).unwrap();

    // The end of `--drain` closes the port and signals the job, in either order. The job cannot
    // finish its cleanup until the port has closed, so a port that stays open gets it killed.
    signal(&voter.process, Signal::SIGTERM);
    lab.until_written("cleaning");
    until("new connections are refused", || {
        TcpStream::connect(voter.api())
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    });
    let response = io::read_to_string(persistent).unwrap().to_lowercase();
    assert!(response.starts_with("http/1.1 200") && !response.contains("connection: close"));

    fs::write(lab.path("go"), "").unwrap();
    assert!(until("it exits", || voter.process.try_wait().unwrap()).success());
    assert!(
        lab.path("cleaned").exists(),
        "the port or the connection stayed open for the job's whole grace period"
    );
}
