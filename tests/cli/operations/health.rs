//! How `once status`, the log and the metrics report lag and slow disks.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;

use serde_json::Value;

use crate::supervision::terminal::on_terminal;
use crate::support::once::{Cluster, Lab, NAMES, ended};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;

/// Starts a cluster whose disks [`stall`] can stop. The lab holds the library that does it.
pub(super) fn stallable_cluster(more: &'static str) -> (Cluster, Lab) {
    let lab = Lab::new();
    fs::write(lab.path("stall.c"), include_str!("../stall_fsync.c")).unwrap();
    lab.script("cc -shared -fPIC -o stall.so stall.c").expect(0);
    let library = lab.path("stall.so").display().to_string();
    (Cluster::start_in(vec![("LD_PRELOAD", library)], more), lab)
}

/// Stalls the voter's log until the returned file is removed.
pub(super) fn stall(cluster: &Cluster, at: usize) -> PathBuf {
    let pid = cluster.nodes[at].as_ref().unwrap().id();
    let marker = cluster.lab.path(&format!("stall-{pid}"));
    fs::write(&marker, "").unwrap();
    marker
}

fn until_healthy(cluster: &Cluster) -> Value {
    until("every voter is healthy and measured", || {
        let output = cluster.lab.once("status --json");
        let status: Value = serde_json::from_str(&output.out).ok()?;
        let is_measured = |voter: &Value| {
            let has = |field| voter[field].is_number();
            has("lag") && has("roundTripMs") && has("fsyncMs")
        };
        let are_measured = status["voters"].as_array()?.iter().all(is_measured);
        (output.code == Some(0) && are_measured && status["leader"].is_string()).then_some(status)
    })
}

#[apply(test_case!)]
#[requires(PRELOAD)]
fn status_exits_with_1_while_the_disk_of_the_leader_is_stalled() {
    let (cluster, _library) = stallable_cluster("");
    let status = until_healthy(&cluster);
    let name = status["leader"].as_str().unwrap();
    let leader = Cluster::at(name);
    let logged = format!("new Raft leader leader=\"{name}\"");
    for at in 0..3 {
        until("the leader is logged", || cluster.has_logged(at, &logged));
    }

    let marker = stall(&cluster, leader);
    let summary = format!("{name} cannot fsync: the next loss stops all writes");
    let output = until("the status names the disk", || {
        let output = cluster.lab.once("status");
        output.out.contains(&summary).then_some(output)
    });
    assert!(
        output
            .expect(1)
            .contains("its disk does not complete an fsync")
    );
    until("the stall is logged", || {
        cluster.has_logged(leader, "the disk is stalled")
    });

    fs::remove_file(marker).unwrap();
    until_healthy(&cluster);
    until("the slow fsync is logged", || {
        cluster.has_logged(leader, "slow fsync")
    });
}

/// A client dials the ticket's voters in a random order, and learns the new address only from the
/// first that responds.
#[apply(test_case!)]
#[requires(PRELOAD)]
fn status_tests_a_voter_that_has_left_the_address_in_the_ticket() {
    let (mut cluster, _library) = stallable_cluster("");
    until_healthy(&cluster);
    let (others, old) = cluster.voters.split_once(",c=").unwrap();
    let outdated = format!("this ticket names c at {old}, an address that no member has");
    cluster.voters = format!("{others},c={}", free_addr());

    cluster.kill(2);
    fs::remove_dir_all(cluster.lab.path("data-c")).unwrap();
    cluster.serve(2);
    let replaced = cluster.lab.once("members replace c");
    assert!(replaced.err.contains(&outdated), "{replaced:?}");
    replaced.expect(0);
    until_healthy(&cluster);
    assert!(cluster.lab.once("status").expect(0).contains(&outdated));

    stall(&cluster, 2);
    cluster.lab.once("cell seed 1").expect(0);
    until("the stall is logged", || {
        cluster.has_logged(2, "the disk is stalled")
    });

    let checks = [(); 8].map(|()| cluster.lab.start_line("status"));
    for status in checks.map(ended) {
        assert!(status.out.contains("c cannot fsync"), "{status:?}");
    }
}

#[apply(test_case!)]
fn status_without_any_voter_suspects_the_ticket_before_a_disaster() {
    let status = Cluster::prepare("").lab.once("status").expect(69);
    let (before_recovery, _) = status.split_once("disaster-recovery").unwrap();
    assert!(before_recovery.contains("ticket is outdated"), "{status}");
}

/// Gives `c` an empty disk, and waits until it can be replaced.
fn lose_disk_of_c(cluster: &mut Cluster) {
    until_healthy(cluster);
    cluster.kill(2);
    fs::remove_dir_all(cluster.lab.path("data-c")).unwrap();
    cluster.serve(2);
    until("c waits to be replaced", || {
        let members = cluster.lab.once("members");
        members.out.contains("once members replace c")
    });
}

#[apply(test_case!)]
#[requires(PRELOAD)]
fn replace_shows_its_progress_beside_a_spinner_on_a_terminal() {
    let (mut cluster, _library) = stallable_cluster("");
    lose_disk_of_c(&mut cluster);
    let marker = stall(&cluster, 2);
    let mut terminal = on_terminal(&cluster.lab, "TERM=xterm once members replace c");

    // Each frame ends with a carriage return.
    let mut frames = BufReader::new(terminal.stdout.as_mut().unwrap()).split(b'\r');
    let is_progress = |frame: Vec<u8>| String::from_utf8_lossy(&frame).contains("s c: ");
    assert!(frames.any(|frame| is_progress(frame.unwrap())));

    fs::remove_file(marker).unwrap();
    assert!(!ended(terminal).expect(0).contains("once: c: "));
}

#[apply(test_case!)]
#[requires(PRELOAD)]
fn replace_prints_progress_until_the_voter_has_caught_up() {
    let (mut cluster, _library) = stallable_cluster("");
    lose_disk_of_c(&mut cluster);
    let marker = stall(&cluster, 2);
    let mut replace = cluster.lab.start_line("members replace c");
    let mut stderr = BufReader::new(replace.stderr.as_mut().unwrap()).lines();
    let progress = stderr.next().unwrap().unwrap();
    let is_progress = |line: &str| line.starts_with(&format!("once: {}: ", NAMES[2]));
    // On a busy machine, the general note about a slow change can come first.
    assert!(is_progress(&progress) || is_progress(&stderr.next().unwrap().unwrap()));
    fs::remove_file(marker).unwrap();
    assert!(!ended(replace).expect(0).contains("entries behind"));
    until_healthy(&cluster);
}

#[apply(test_case!)]
fn every_metric_of_the_example_alerts_and_dashboard_is_exported() {
    let addr = free_addr();
    let voter = Voter::start(":", &format!("--health {addr}"));
    voter.lab.once("run k -- true").expect(0);
    let metrics = until("the metrics are served", || {
        let mut stream = TcpStream::connect(&addr).ok()?;
        write!(stream, "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n").ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        text.contains("200 OK").then_some(text)
    });
    assert!(metrics.contains("# TYPE raft_once_store_sync_bytes summary"));
    let examples = concat!(
        include_str!("../../../examples/deploy/alerts.yaml"),
        include_str!("../../../examples/deploy/grafana.json"),
    );
    let words = examples.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    // A job has metrics only after it has run, and a certificate only if it is the operator's.
    let is_optional = |name: &str| name.contains("by_job") || name.contains("certificate");
    for name in words.filter(|word| word.starts_with("raft_once_") && !is_optional(word)) {
        assert!(
            metrics.contains(&format!("\n{name}{{")),
            "{name}: {metrics}"
        );
    }
}

#[apply(test_case!)]
fn status_at_the_limit_of_observers_advises_to_raise_it() {
    let mut cluster = Cluster::start_with("--observer-links-max 0");

    // Only admin tickets have reserved connections.
    let line = format!(
        "ticket --may read --voters {} --secret-file secret",
        cluster.voters
    );
    let ticket = cluster.lab.once(&line).expect(0);
    cluster.lab.write_private("ticket", &ticket);

    let status = until("all voters refuse the client", || {
        let status = cluster.lab.once("status").expect(69);
        (status.matches("--observer-links-max").count() == 3).then_some(status)
    });
    assert!(status.contains("too few voters admit this"), "{status}");
    let step =
        "next: follow the advice in the row of a, which is running but refuses this client\n";
    assert!(status.ends_with(step), "{status}");

    cluster.kill(0);
    cluster.more = "--observer-links-max 8";
    cluster.serve(0);
    until("the status shows the leader", || {
        cluster.lab.once("status").out.contains("all voters are up")
    });
}
