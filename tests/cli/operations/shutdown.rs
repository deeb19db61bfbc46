//! What a stopping `once serve` waits for, and what it records before it exits.

use std::fs;
use std::process::Child;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use nix::sys::signal::Signal;
use serde_json::json;

use crate::support::once::{Build, Cluster, Lab, ended, kill, signal};
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::Connection;

const STAYS: &str = "stays for the work of another node";

/// Starts `once run` or `once lock`, and sends it SIGTERM. Its command exits when `go` exists.
fn start_stopping(cluster: &Cluster, subcommand: &str) -> Child {
    let script = "trap 'echo > stopping' TERM; echo > started
        for _ in $(seq 2400); do [ -e go ] || sleep 0.05; done; exit 1";
    let caller =
        cluster.start_connected(Build::Current, &format!("{subcommand} deploy -- {script}"));
    cluster.lab.until_written("started");

    signal(&caller, Signal::SIGTERM);
    cluster.lab.until_written("stopping");
    caller
}

/// Starts a job that rolls back on SIGTERM, and returns the voter that runs it.
fn start_long_job(lab: &Lab) -> usize {
    let script = "trap 'sleep 4; echo rolled back; exit 1' TERM; sleep 300 & echo > started; wait";
    let job = json!({"schedule": "@yearly", "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["sh", "-c", script]});
    fs::write(lab.path("long.json"), job.to_string()).unwrap();
    lab.once("jobs apply -f long.json").expect(0);
    lab.once("jobs run-now long").expect(0);

    lab.until_written("started");
    Cluster::at(
        lab.json("jobs get long")["last"]["worker"]
            .as_str()
            .unwrap(),
    )
}

#[track_caller]
fn assert_failed_with_output(lab: &Lab) {
    let last = lab.json("jobs get long")["last"].clone();
    assert_eq!(last["status"], "FAILED", "{last}");
    for part in ["the worker was shut down", "rolled back"] {
        assert!(last.to_string().contains(part), "{last}");
    }
}

fn restart_all(cluster: &mut Cluster) {
    for at in 0..3 {
        assert_eq!(cluster.wait_for_exit(at, false), Some(0));
    }
    (0..3).for_each(|at| cluster.serve(at));
    cluster.wait_for_quorum();
}

#[apply(test_case!)]
fn only_a_voter_that_the_quorum_needs_stays_for_a_stopping_caller() {
    let mut cluster = Cluster::start_with("--drain 1h");
    let caller = start_stopping(&cluster, "run");

    cluster.terminate(0);
    assert_eq!(cluster.wait_for_exit(0, false), Some(0));

    cluster.terminate(1);
    until("the second voter stays", || cluster.has_logged(1, STAYS));
    fs::write(cluster.lab.path("go"), "").unwrap();
    ended(caller).expect(1);
    assert_eq!(cluster.wait_for_exit(1, false), Some(0));
}

#[apply(test_case!)]
fn sole_voter_stays_for_a_run_whose_signal_comes_later() {
    let mut voter = Voter::start("exec 2> log", "");
    let lab = voter.lab.clone();
    let caller = lab.start_line("run backup -- echo > started; until_go");
    lab.until_written("started");

    signal(&voter.process, Signal::SIGTERM);
    until("the voter stays", || {
        lab.lines("log").concat().contains(STAYS)
    });
    signal(&caller, Signal::SIGTERM);

    ended(caller).expect(143);
    until("the voter exits", || voter.process.try_wait().unwrap());
}

#[apply(test_case!)]
fn drain_limits_the_stay_for_a_stopping_caller() {
    let mut cluster = Cluster::start_with("--drain 2s");
    let mut caller = start_stopping(&cluster, "run");

    (0..3).for_each(|at| cluster.terminate(at));
    for at in 0..3 {
        assert_eq!(cluster.wait_for_exit(at, false), Some(0));
    }
    assert_eq!(caller.try_wait().unwrap(), None);

    fs::write(cluster.lab.path("go"), "").unwrap();
    kill(caller);
}

#[apply(test_case!)]
fn lock_is_free_after_its_holder_has_stopped_with_the_voters() {
    let mut cluster = Cluster::start();
    let caller = start_stopping(&cluster, "lock");

    (0..3).for_each(|at| cluster.terminate(at));
    until("a voter stays", || {
        (0..3).any(|at| cluster.has_logged(at, STAYS))
    });
    fs::write(cluster.lab.path("go"), "").unwrap();
    ended(caller);
    let log = cluster.lab.lines("caller.log").join("\n");
    assert!(!log.contains("stays locked"), "{log}");

    restart_all(&mut cluster);
    cluster.lab.once("lock deploy --no-wait -- true").expect(0);
}

#[apply(test_case!)]
fn job_that_outlasts_the_drain_fails_with_its_output() {
    let mut cluster = Cluster::start_with("--allow-commands --drain 1ms");
    let worker = start_long_job(&cluster.lab);

    cluster.terminate(worker);
    assert_eq!(cluster.wait_for_exit(worker, false), Some(0));
    assert_failed_with_output(&cluster.lab);
}

#[apply(test_case!)]
fn job_that_outlasts_the_drain_of_all_voters_fails_with_its_output() {
    let mut cluster = Cluster::start_with("--allow-commands --drain 1s");
    let worker = start_long_job(&cluster.lab);

    // The others wait only `--drain` for a node that is not stopping yet.
    cluster.terminate(worker);
    until("the worker drains", || {
        cluster.has_logged(worker, "starting no new jobs")
    });
    (1..3).for_each(|offset| cluster.terminate((worker + offset) % 3));
    restart_all(&mut cluster);
    assert_failed_with_output(&cluster.lab);
}

#[apply(test_case!)]
fn notification_that_the_shutdown_would_cut_off_waits_for_the_next_worker() {
    let mut cluster = Cluster::start_with("--allow-commands --drain 1ms");
    let lab = cluster.lab.clone();
    let job = json!({"schedule": "@yearly", "isRecurring": false, "type": "AT_MOST_ONCE",
        "command": ["sh", "-c", "echo > started; sleep 300"],
        "onFailure": {"command": ["sh", "-c", "echo $PPID >> notified"]}});
    fs::write(lab.path("long.json"), job.to_string()).unwrap();
    lab.once("jobs apply -f long.json").expect(0);
    lab.once("jobs run-now long").expect(0);
    lab.until_written("started");

    let worker = Cluster::at(
        lab.json("jobs get long")["last"]["worker"]
            .as_str()
            .unwrap(),
    );
    let pid = cluster.nodes[worker].as_ref().unwrap().id();
    cluster.terminate(worker);
    assert_eq!(cluster.wait_for_exit(worker, false), Some(0));

    lab.until_written("notified");
    assert_ne!(lab.lines("notified")[0], pid.to_string());
}

#[apply(test_case!)]
fn busy_http_clients_do_not_keep_a_stopping_voter() {
    let voter = Voter::with_http("");
    let served = AtomicUsize::new(0);

    // Each reservation leaves a background commit, and those of many clients overlap.
    let reserve_until_closed = |client: usize, mut connection: Connection| {
        for key in 0.. {
            let path = format!("/api/maps/map/{client}-{key}");
            connection.request(&format!("POST {path}/reserve?id=a"), "");
            if connection.request(&format!("PUT {path}?id=a"), "1").status == 0 {
                return;
            }
            served.fetch_add(1, Ordering::Relaxed);
        }
    };

    let served_before = thread::scope(|scope| {
        for client in 0..32 {
            let connection = voter.connect();
            scope.spawn(move || reserve_until_closed(client, connection));
        }
        until("the clients are busy", || {
            served.load(Ordering::Relaxed) > 200
        });

        signal(&voter.process, Signal::SIGTERM);
        until("the shutdown begins", || {
            voter.has_logged("shutting down on")
        });
        served.load(Ordering::Relaxed)
    });

    // If the clients kept the shutdown going, each would be served hundreds of times.
    let served_after = served.into_inner() - served_before;
    assert!(served_after < 32 * 50, "{served_after}");
}
