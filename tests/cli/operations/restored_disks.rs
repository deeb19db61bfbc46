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
    until_status_says(&cluster, 1, "next: stop b, move its data directory aside");
    assert!(!cluster.has_logged(B, "has acknowledged writes"));
}

#[apply(test_case!)]
fn status_tells_refused_voters_from_silent_ones() {
    let mut cluster = Cluster::start();
    decide(&cluster, "before", "0");
    for (at, name) in [(B, "b"), (C, "c")] {
        cluster.kill(at);
        let copy = format!("cp -a data-{name} copy-{name}");
        cluster.lab.script(&copy).expect(0);
        cluster.serve(at);
    }

    // Each of the two is needed for one write, so `a` knows a later record of both.
    for at in [B, C] {
        cluster.kill(at);
        decide(&cluster, &format!("without-{at}"), "0");
        cluster.serve(at);
    }
    cluster.kill(B);
    cluster.kill(C);
    until_status_says(
        &cluster,
        69,
        "no quorum (a majority of the voters) responds\n",
    );

    let restore = "rm -r data-b data-c && mv copy-b data-b && mv copy-c data-c";
    cluster.lab.script(restore).expect(0);
    cluster.serve(B);
    cluster.serve(C);
    let summary = "too few voters can vote: b is refused because of its disk, c is refused because \
                   of its disk\nnext: keep every data directory";
    until_status_says(&cluster, 69, summary);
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

/// Grows a cluster from `a`, decides `k`, and gives the stopped `a` its disk from before both.
fn cluster_with_copy_of_its_first_voter() -> Cluster {
    let mut cluster = Cluster::prepare("");
    serve_alone(&mut cluster);
    decide(&cluster, "before", "0");
    cluster.kill(A);
    cluster.lab.script("cp -a data-a copy").expect(0);
    [A, B, C].into_iter().for_each(|at| cluster.serve(at));
    let grow = format!("members set {}", cluster.voters);
    until("it has grown", || cluster.lab.once(&grow).code == Some(0));
    assert_eq!(decide(&cluster, "k", "first"), "first");
    until_status_says(&cluster, 0, "all voters are up");
    cluster.kill(A);
    let restore = "rm -r data-a && mv copy data-a";
    cluster.lab.script(restore).expect(0);
    cluster
}

/// Starts `a` with a list that names only itself, so it dials no other voter.
fn serve_alone(cluster: &mut Cluster) {
    let all = cluster.voters.clone();
    cluster.voters.truncate(all.find(',').unwrap());
    cluster.serve(A);
    cluster.voters = all;
}

#[apply(test_case!)]
fn copy_that_lists_only_itself_exits_when_a_witness_dials_it() {
    let mut cluster = cluster_with_copy_of_its_first_voter();
    serve_alone(&mut cluster);
    assert_eq!(cluster.wait_for_exit(A, false), Some(69));
    assert!(cluster.has_logged(A, "is an old copy"));
    assert!(cluster.has_logged(A, "may have accepted writes alone"));
    assert_eq!(decide(&cluster, "k", "second"), "first");
}

#[apply(test_case!)]
fn copy_that_has_written_much_alone_exits_when_one_witness_returns() {
    let mut cluster = cluster_with_copy_of_its_first_voter();
    for at in [B, C] {
        cluster.terminate(at);
        cluster.wait_for_exit(at, false);
    }
    serve_alone(&mut cluster);
    // With the full ticket, each command would wait for the other voters.
    let first = cluster.voters.split(',').next().unwrap();
    let ticket = format!("ticket --may admin --voters {first} --secret-file secret");
    let ticket = cluster.lab.once(&ticket).expect(0);
    cluster.lab.write_private("ticket-a", &ticket);
    let full_ticket = cluster.lab.ticket.replace(cluster.lab.path("ticket-a"));
    assert_eq!(decide(&cluster, "k", "second"), "second");
    for n in 0..60 {
        cluster.lab.once(&format!("cell more-{n} 0")).expect(0);
    }
    cluster.lab.ticket = full_ticket;

    cluster.serve(B);
    assert_eq!(cluster.wait_for_exit(A, false), Some(69));
    assert!(cluster.has_logged(A, "this voter has diverged"));
    assert!(cluster.has_logged(A, "has acknowledged writes since it started"));
    cluster.serve(C);
    assert_eq!(decide(&cluster, "k", "third"), "first");
}
