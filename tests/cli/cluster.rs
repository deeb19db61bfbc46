//! Tasks in a cluster of three `once serve` processes.

use nix::sys::signal::Signal;

use crate::support::once::Cluster;
use crate::support::once::{Lab, ended, kill, signal, three_voters};
use crate::support::ports::free_addr;
use crate::support::wait::until;

#[apply(test_case!)]
fn fifty_runs_race_and_one_executes() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;
    let racers: Vec<_> = (0..50)
        .map(|_| lab.start_line("run k --answer-within 5m -- echo x >> out"))
        .collect();
    for racer in racers {
        ended(racer).expect(0);
    }
    assert_eq!(lab.lines("out"), ["x"]);
    assert_eq!(lab.state_of("k"), "succeeded");
    lab.once("run k -- echo x >> out").expect(0);
    lab.once("run bad -- exit 3").expect(3);
    lab.once("run bad -- exit 4").expect(3);
    let id = lab.once("claim s").expect(0);
    lab.once("run s --no-wait -- true").expect(75);
    lab.once(&format!("finish s --claim {id}")).expect(0);
    lab.once("wait s").expect(0);
    lab.once("wait nobody").expect(66);
    lab.once("reset k").expect(0);
    lab.once("run k -- echo x >> out").expect(0);
    assert_eq!(lab.lines("out").len(), 2);
    let status = lab.json("status --json");
    assert_eq!(
        (
            &status["majority"],
            status["voters"].as_array().unwrap().len()
        ),
        (&true.into(), 3)
    );
    assert!(
        lab.once("status").expect(0).contains(" leader "),
        "the leader is named"
    );
    assert!(lab.once("list -o yaml").expect(0).contains("kind: Once"));
    assert_eq!(lab.json("history --json")[0]["action"], "reset");
}

#[apply(test_case!)]
fn status_names_the_voter_that_bootstrap_waits_for() {
    let mut cluster = Cluster::prepare("");
    (0..2).for_each(|at| cluster.serve(at));
    until("the status names the missing voter", || {
        let status = cluster.lab.once("status");
        assert_eq!(status.code, Some(69));
        let reason = "reachable to bootstrap; missing: c (";
        status.out.contains(reason).then_some(())
    });
    until("a run names it too", || {
        let run = cluster.lab.once("--answer-within 1ms run k -- true");
        run.err.contains("to bootstrap; missing").then_some(())
    });
    cluster.serve(2);
    cluster.wait_for_quorum();
}

#[apply(test_case!)]
fn runs_race_for_many_keys_and_each_executes_once() {
    Cluster::start().lab.race_for_keys(6);
}

#[apply(test_case!)]
fn without_a_quorum_nothing_is_claimed_and_nothing_runs() {
    let mut cluster = Cluster::start();
    (0..3).for_each(|at| cluster.kill(at));
    let output = cluster
        .lab
        .once("--answer-within 1ms run k -- echo x >> out");
    assert!(output.err.contains("majority"), "{output:?}");
    output.expect(69);
    assert!(cluster.lab.lines("out").is_empty());
    (0..3).for_each(|at| cluster.serve(at));
    cluster.wait_for_quorum();
    cluster.lab.once("run k -- echo x >> out").expect(0);
    assert_eq!(cluster.lab.lines("out"), ["x"]);
}

#[apply(test_case!)]
fn outcome_is_saved_without_a_quorum_and_delivered_later() {
    let mut cluster = Cluster::start();
    let wait = "until_go";
    let short = cluster.lab.start_line(&format!(
        "run short --record-within 1ms -- echo x >> out; {wait}; exit 5"
    ));
    let long = cluster
        .lab
        .start_line(&format!("run long -- echo y >> out; {wait}"));
    until("both run", || {
        (cluster.lab.lines("out").len() == 2).then_some(())
    });
    cluster.kill(0);
    cluster.kill(1);
    std::fs::write(cluster.lab.path("go"), "").unwrap();
    let output = ended(short);
    assert!(output.err.contains("undelivered"), "{output:?}");
    output.expect(79);
    let dir = format!("state/undelivered-{}", nix::unistd::geteuid());
    let dir = cluster.lab.path(&dir);
    let kept = || std::fs::read_dir(&dir).unwrap().count();
    assert!((1..=2).contains(&kept()));
    cluster.serve(0);
    ended(long).expect(0);
    // A ticket that may only read cannot deliver it.
    let voters = &cluster.voters;
    let line = format!("ticket --may read --voters {voters} --secret-file secret");
    let ticket = cluster.lab.once(&line).expect(0);
    cluster.lab.write_private("reads", &ticket);
    let reads = cluster.lab.path("reads");
    let ticket = cluster.lab.ticket.replace(reads);
    cluster.lab.once("list").expect(0);
    assert_eq!(kept(), 1);
    // Simulates a secret rotation, which changes the cluster's fingerprint in the record.
    let record = std::fs::read_dir(&dir).unwrap().next().unwrap().unwrap();
    let text = std::fs::read_to_string(record.path()).unwrap();
    let mut json: serde_json::Value = serde_json::from_str(&text).unwrap();
    json["cluster"] = "another".into();
    std::fs::write(record.path(), json.to_string()).unwrap();
    // The next command whose ticket may do so delivers it.
    cluster.lab.ticket = ticket;
    cluster.wait_for_quorum();
    cluster.lab.once("run short -- echo z >> out").expect(5);
    assert_eq!(kept(), 0);
    assert_eq!(cluster.lab.lines("out").len(), 2);
}

#[apply(test_case!)]
fn task_survives_a_killed_voter_and_is_abandoned_by_a_killed_wrapper() {
    let mut cluster = Cluster::start();
    let wrapper = cluster
        .lab
        .start_line("run dead -- echo x >> out; until_go");
    let survivor = cluster
        .lab
        .start_line("run lives -- echo y >> out; until_go");
    until("both run", || {
        (cluster.lab.lines("out").len() == 2).then_some(())
    });
    cluster.kill(2);
    kill(wrapper);
    // The waiter returns once the Raft leader has missed enough heartbeats.
    cluster.lab.once("wait dead").expect(79);
    cluster.lab.once("run dead -- echo z >> out").expect(79);
    std::fs::write(cluster.lab.path("go"), "").unwrap();
    ended(survivor).expect(0);
    cluster.lab.once("resolve dead --succeeded").expect(0);
    cluster.lab.once("run dead -- echo z >> out").expect(0);
    assert_eq!(cluster.lab.lines("out").len(), 2);
}

#[apply(test_case!)]
fn voter_serves_health_checks_and_exits_cleanly_on_sigterm() {
    use std::io::{BufRead, BufReader, Read, Write};
    let lab = Lab::new();
    lab.once("secret --out secret").expect(0);
    lab.once("secret --out secret").expect(1);
    let line = format!(
        "serve --voter a --voters a={} --secret-file secret --data-dir data --health 127.0.0.1:0",
        free_addr()
    );
    let mut voter = lab.start_line(&line);

    // The voter may log its election before the startup message.
    let mut log = BufReader::new(voter.stderr.take().unwrap()).lines();
    let health = log
        .find_map(|line| Some(line.unwrap().split_once("probes at ")?.1.to_owned()))
        .expect("the voter logs its health port");

    let get = |path: &str| -> std::io::Result<String> {
        let mut stream = std::net::TcpStream::connect(&health)?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n")?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok(text)
    };
    for (path, expected) in [
        ("/livez", "HTTP/1.1 200"),
        ("/readyz", "HTTP/1.1 200"),
        ("/status", "\"isConnected\":true"),
        ("/metrics", "\nraft_once_leader_changes_total"),
        ("/nothing", "HTTP/1.1 404"),
    ] {
        // A busy voter closes the connection after half a second, so retry as a probe does.
        until(format!("{path} returns {expected:?}"), || {
            get(path).ok()?.contains(expected).then_some(())
        });
    }
    signal(&voter, Signal::SIGTERM);
    ended(voter).expect(0);
}

/// Users run `once serve &` and then the next command immediately.
#[apply(test_case!)]
fn command_waits_for_a_voter_that_starts() {
    let lab = Lab::new();
    // A single voter makes this file first.
    std::fs::create_dir(lab.path("state")).unwrap();
    lab.once("secret --out state/serve.secret").expect(0);
    let jobs = lab.start_line("jobs list --answer-within 2m");
    let serve = lab.start_line(&format!("serve --voters {}", three_voters()[0]));
    let output = ended(jobs);
    kill(serve);
    // A busy voter may not respond in time.
    assert_ne!(output.code, Some(64), "{output:?}");
}

#[apply(test_case!)]
fn wrapper_killed_at_any_moment_starts_its_command_at_most_once() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;
    let keys = lab.kill_at_any_moment(24);
    // They wait concurrently until the killed wrappers are detected.
    let again = |key| format!("run {key} --answer-within 5m -- echo {key} >> out");
    let runs: Vec<_> = (0..keys).map(|key| lab.start_line(&again(key))).collect();
    let codes: Vec<_> = runs.into_iter().map(|run| ended(run).code).collect();
    assert!(
        codes.iter().all(|code| [Some(0), Some(79)].contains(code)),
        "{codes:?}"
    );
    let ran = codes.iter().filter(|code| **code == Some(0)).count();
    let count = lab.count_unique_runs();
    assert!((ran..=keys).contains(&count), "{ran} of {count}");
}

#[apply(test_case!)]
fn unreachable_voters_are_named() {
    let mut lab = Lab::new();
    lab.once("secret --out secret").expect(0);
    let [a, b, c] = crate::support::once::three_voters();
    let voters = format!("--voters {a},{b},{c}");
    let ticket = lab.once(&format!("ticket {voters} --secret-file secret"));
    lab.write_private("ticket", &ticket.expect(0));
    lab.ticket = Some(lab.path("ticket"));
    let refused = lab.once("--answer-within 3s run x -- true");
    assert!(refused.err.contains("retrying: a: "), "{refused:?}");
    refused.expect(69);
}
