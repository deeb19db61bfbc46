//! A voter refuses the requests that its cluster cannot serve, and keeps serving the others.

use std::mem::DropGuard;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use crate::support::once::Cluster;
use crate::support::wait::until;
use crate::voter::Voter;
use crate::web::{Connection, addr_of};

#[apply(test_case!)]
#[requires(PRELOAD)]
fn excess_writes_get_429_without_effect_while_renewals_and_local_reads_succeed() {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/stall_fsync.c");
    // This limit allows about 250 connections, and so about 60 writes at a time.
    let setup = format!(
        "cc -shared -fPIC -o stall.so '{source}'; export LD_PRELOAD=$PWD/stall.so; ulimit -n 400"
    );
    let voter = Voter::with_http_after(&setup, "");
    let (mut connection, renewal) = (voter.connect(), "PUT /api/leases/l?id=a&ttl=1h");
    connection
        .request("PUT /api/cells/known", "x")
        .expect_text("x");
    let lease = connection.request(renewal, "web").expect(200);
    let reserve = |key| format!("POST /api/maps/reserved/{key}/reserve?id=a&hold=1h");
    for key in 0..10 {
        connection.request(&reserve(key), "").expect(202);
    }
    let slow_disk = voter.lab.path(&format!("slow-{}", voter.process.id()));
    fs::write(&slow_disk, "").unwrap();

    let (stop, results) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    let write_until_stopped = |writer: usize| {
        let mut own = voter.connect();
        for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let path = format!("/api/cells/{writer}-{number}");
            let response = own.request(&format!("PUT {path}"), "x");
            if response.status != 200 {
                assert_eq!(response.header("retry-after"), Some("1"), "{response:?}");
            }
            results.lock().unwrap().push((path, response.status));
        }
    };
    let count = |status| {
        results
            .lock()
            .unwrap()
            .iter()
            .filter(|it| it.1 == status)
            .count()
    };
    thread::scope(|scope| {
        // Stops the writers even if the test fails.
        let _stop = DropGuard::new(&stop, |stop| stop.store(true, Ordering::Relaxed));
        for writer in 0..220 {
            scope.spawn(move || write_until_stopped(writer));
        }
        until(
            "hundreds of writes have succeeded, and hundreds were refused",
            || {
                connection
                    .request("GET /api/cells/known", "")
                    .expect_text("x");
                assert_eq!(connection.request(renewal, "web").expect(200), lease);
                count(200) >= 300 && count(429) >= 300
            },
        );
        // The holder of a reservation has done its work, so it is not shed.
        for key in 0..10 {
            connection.request(&reserve(key), "").expect(202);
            let commit = format!("PUT /api/maps/reserved/{key}?id=a");
            assert_ne!(connection.request(&commit, "x").status, 429);
            let replay = connection.request("POST /api/cells/known/reserve?id=a", "");
            replay.expect_text("x");
        }
    });

    fs::remove_file(slow_disk).unwrap();
    let refusals = voter.metric("raft_once_http_refusals_total", "overload");
    assert_eq!(refusals, count(429) as u64);
    for (path, status) in results.into_inner().unwrap() {
        let stored = connection.request(&format!("GET {path}"), "").status;
        assert!(
            matches!((status, stored), (200, 200) | (429, 404) | (503, _)),
            "{path}: PUT got {status}, and GET {stored}"
        );
    }
}

#[apply(test_case!)]
fn without_a_quorum_every_request_gets_503() {
    let mut cluster = Cluster::start_with("--http 127.0.0.1:0");
    let (addr, ticket) = (addr_of(&cluster.lab, "a.log"), cluster.lab.lines("ticket"));
    cluster.kill(1);
    cluster.kill(2);
    let send = |number| {
        let mut connection = Connection::open(addr);
        let line = format!("PUT /api/cells/{number}");
        connection.send(&line, &ticket[0], 1, "x").unwrap();
        connection
    };
    for connection in (0..450).map(send).collect::<Vec<_>>() {
        connection.receive().expect(503);
    }
}
