//! Tasks in a cluster of three `once serve` processes.

use nix::sys::signal::Signal;

use crate::support::once::Cluster;
use crate::support::once::{Lab, ended, kill, signal, three_voters};
use crate::support::ports::free_addr;
use crate::support::wait::until;

#[apply(test_case!)]
fn of_fifty_that_race_one_runs() {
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
fn status_names_the_voter_that_the_first_start_waits_for() {
    let mut cluster = Cluster::prepare("");
    (0..2).for_each(|at| cluster.serve(at));
    until("the status says what is missing", || {
        let status = cluster.lab.once("status");
        assert_eq!(status.code, Some(69));
        let says = "reachable to bootstrap; missing: c (";
        status.out.contains(says).then_some(())
    });
    until("a run says it, too", || {
        let run = cluster.lab.once("--answer-within 1ms run k -- true");
        run.err.contains("to bootstrap; missing").then_some(())
    });
    cluster.serve(2);
    cluster.answers();
}

#[apply(test_case!)]
fn many_keys_are_raced_for_without_a_double() {
    Cluster::start().lab.race_for_keys(6);
}

#[apply(test_case!)]
fn without_a_majority_nothing_is_claimed_and_nothing_runs() {
    let mut cluster = Cluster::start();
    (0..3).for_each(|at| cluster.kill(at));
    let went = cluster
        .lab
        .once("--answer-within 1ms run k -- echo x >> out");
    assert!(went.err.contains("majority"), "{went:?}");
    went.expect(69);
    assert!(cluster.lab.lines("out").is_empty());
    (0..3).for_each(|at| cluster.serve(at));
    cluster.answers();
    cluster.lab.once("run k -- echo x >> out").expect(0);
    assert_eq!(cluster.lab.lines("out"), ["x"]);
}

#[apply(test_case!)]
fn an_outcome_waits_for_a_majority_and_is_delivered_later() {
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
    let went = ended(short);
    assert!(went.err.contains("undelivered"), "{went:?}");
    went.expect(79);
    let folder = format!("state/undelivered-{}", nix::unistd::geteuid());
    let folder = cluster.lab.path(&folder);
    let kept = || std::fs::read_dir(&folder).unwrap().count();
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
    // The secret has changed meanwhile, and so has what tells the cluster by its secret.
    let record = std::fs::read_dir(&folder).unwrap().next().unwrap().unwrap();
    let text = std::fs::read_to_string(record.path()).unwrap();
    let mut json: serde_json::Value = serde_json::from_str(&text).unwrap();
    json["cluster"] = "another".into();
    std::fs::write(record.path(), json.to_string()).unwrap();
    // The next command whose ticket may do so delivers it.
    cluster.lab.ticket = ticket;
    cluster.answers();
    cluster.lab.once("run short -- echo z >> out").expect(5);
    assert_eq!(kept(), 0);
    assert_eq!(cluster.lab.lines("out").len(), 2);
}

#[apply(test_case!)]
fn a_killed_voter_stops_nobody_and_a_killed_wrapper_leaves_it_abandoned() {
    let mut cluster = Cluster::start();
    let wrapper = cluster
        .lab
        .start_line("run dead -- echo x >> out; until_go");
    let lives = cluster
        .lab
        .start_line("run lives -- echo y >> out; until_go");
    until("both run", || {
        (cluster.lab.lines("out").len() == 2).then_some(())
    });
    cluster.kill(2);
    kill(wrapper);
    // Who waits is told, once the leader has not heard of it for long enough.
    cluster.lab.once("wait dead").expect(79);
    cluster.lab.once("run dead -- echo z >> out").expect(79);
    std::fs::write(cluster.lab.path("go"), "").unwrap();
    ended(lives).expect(0);
    cluster.lab.once("resolve dead --succeeded").expect(0);
    cluster.lab.once("run dead -- echo z >> out").expect(0);
    assert_eq!(cluster.lab.lines("out").len(), 2);
}

#[apply(test_case!)]
fn a_voter_stops_in_order_and_answers_probes() {
    use std::io::{BufRead, BufReader, Read, Write};
    let lab = Lab::new();
    lab.once("secret --out secret").expect(0);
    lab.once("secret --out secret").expect(1);
    let line = format!(
        "serve --voter a --voters a={} --secret-file secret --data-dir data --health 127.0.0.1:0",
        free_addr()
    );
    let mut voter = lab.start_line(&line);
    let mut said = BufReader::new(voter.stderr.take().unwrap()).lines();
    let said = said.next().unwrap().unwrap();
    let probes = said.rsplit(' ').next().unwrap().to_owned();
    let get = |path: &str| -> std::io::Result<String> {
        let mut stream = std::net::TcpStream::connect(&probes)?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n")?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok(text)
    };
    for (path, answer) in [
        ("/livez", "HTTP/1.1 200"),
        ("/readyz", "HTTP/1.1 200"),
        ("/status", "\"isConnected\":true"),
        ("/metrics", "\nraft_once_leader_changes_total"),
        ("/nothing", "HTTP/1.1 404"),
    ] {
        // A busy voter hangs up after half a second, and who probes asks again.
        until(format!("{path} answers {answer:?}"), || {
            get(path).ok()?.contains(answer).then_some(())
        });
    }
    signal(&voter, Signal::SIGTERM);
    ended(voter).expect(0);
}

/// People type `once serve &`, and at once the next command.
#[apply(test_case!)]
fn command_waits_for_a_voter_that_starts() {
    let lab = Lab::new();
    // A single voter makes this file first.
    std::fs::create_dir(lab.path("state")).unwrap();
    lab.once("secret --out state/serve.secret").expect(0);
    let jobs = lab.start_line("jobs list --answer-within 2m");
    let serve = lab.start_line(&format!("serve --voters {}", three_voters()[0]));
    let went = ended(jobs);
    kill(serve);
    // A busy voter may not answer in time.
    assert_ne!(went.code, Some(64), "{went:?}");
}

#[apply(test_case!)]
fn a_wrapper_killed_at_any_moment_starts_it_at_most_once() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;
    let keys = lab.kill_at_any_moment(24);
    // They wait at the same time until it is known who is gone.
    let again = |key| format!("run {key} --answer-within 5m -- echo {key} >> out");
    let runs: Vec<_> = (0..keys).map(|key| lab.start_line(&again(key))).collect();
    let codes: Vec<_> = runs.into_iter().map(|run| ended(run).code).collect();
    assert!(
        codes.iter().all(|code| [Some(0), Some(79)].contains(code)),
        "{codes:?}"
    );
    let ran = codes.iter().filter(|code| **code == Some(0)).count();
    let mut lines = lab.lines("out");
    lines.sort();
    let count = lines.len();
    lines.dedup();
    assert_eq!(lines.len(), count, "one was started twice");
    assert!((ran..=keys).contains(&count), "{ran} of {count}");
}

#[apply(test_case!)]
fn cluster_that_does_not_answer_is_named() {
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
