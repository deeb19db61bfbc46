//! A data directory that was restored from a copy while another voter was down.

use std::fs;

use crate::support::once::Cluster;
use crate::support::wait::until;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

fn decide(cluster: &Cluster, cell: &str, value: &str) -> String {
    until(format!("{cell} is decided"), || {
        cluster.lab.once(&format!("cell {cell} {value}"));
        let read = cluster.lab.once(&format!("cell {cell}"));
        (read.code == Some(0)).then(|| read.out.trim().to_owned())
    })
}

/// Decides `k` without `c`, and then gives `b` a copy of its disk from before. Only `a` is left up.
fn cluster_that_forgot_k() -> Cluster {
    let mut cluster = Cluster::start();
    decide(&cluster, "before", "0");
    cluster.kill(C);
    cluster.kill(B);
    cluster.lab.script("cp -a data-b copy").expect(0);
    cluster.serve(B);
    assert_eq!(decide(&cluster, "k", "first"), "first");
    decide(&cluster, "after", "0");
    cluster.kill(B);
    fs::remove_dir_all(cluster.lab.path("data-b")).unwrap();
    fs::rename(cluster.lab.path("copy"), cluster.lab.path("data-b")).unwrap();
    cluster
}

fn until_status_says(cluster: &Cluster, code: i32, message: &str) {
    until(format!("the status says {message:?}"), || {
        let status = cluster.lab.once("status");
        status.code == Some(code) && status.out.contains(message)
    });
}

#[apply(test_case!)]
fn refused_disk_forms_no_quorum_with_the_returning_voter() {
    let mut cluster = cluster_that_forgot_k();
    cluster.serve(B);
    until_status_says(&cluster, 69, "is an old copy");
    cluster.kill(A);
    cluster.terminate(B);
    assert_eq!(cluster.wait_for_exit(B, false), Some(0));
    cluster.serve(B);
    cluster.serve(C);
    until_status_says(&cluster, 69, "is an old copy");
    cluster.serve(A);
    assert_eq!(decide(&cluster, "k", "second"), "first");
    until_status_says(&cluster, 1, "is an old copy");
}

#[apply(test_case!)]
fn diverged_voter_stops_is_reported_and_keeps_its_value() {
    let mut cluster = cluster_that_forgot_k();
    cluster.terminate(A);
    cluster.wait_for_exit(A, false);
    cluster.serve(B);
    cluster.serve(C);
    assert_eq!(decide(&cluster, "k", "second"), "second");
    // The restored disk now passes the record at which `a` last saw it.
    for n in 0..15 {
        decide(&cluster, &format!("more-{n}"), "0");
    }
    for _ in 0..2 {
        cluster.serve(A);
        assert_ne!(cluster.wait_for_exit(A, false), Some(0));
        assert!(cluster.has_logged(A, "this voter has diverged"));
        until_status_says(&cluster, 1, "decided different values (stopped: a)");
    }
    cluster
        .lab
        .once("backup --data-dir data-a a.backup")
        .expect(0);
    cluster.lab.script("grep -q first a.backup").expect(0);

    fs::remove_dir_all(cluster.lab.path("data-a")).unwrap();
    cluster.serve(A);
    until("a is replaced", || {
        cluster.lab.once("members replace a").code == Some(0)
    });
    until_status_says(&cluster, 0, "all voters are up");
}
