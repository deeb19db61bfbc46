//! Jobs on a cluster of `once serve` processes that are killed.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};

use crate::support::once::Cluster;
use crate::support::once::ended;
use crate::support::wait::until;
use crate::voter::Voter;

/// Returns a job that appends its idempotency key to `file`, and then sleeps briefly.
fn job(kind: &str, file: &str) -> String {
    let script = format!("echo $ONCE_IDEMPOTENCY_KEY >> {file}; sleep 0.2");
    format!(
        r#"{{"schedule": "* * * * * *", "type": "{kind}", "isRecurring": true, "command": ["sh", "-c", "{script}"]}}"#
    )
}

#[apply(test_case!)]
fn each_tick_runs_at_most_once_while_voters_are_killed() {
    let mut cluster = Cluster::start();
    let mut ids = Vec::new();
    for n in 0..6 {
        let kind = ["AT_MOST_ONCE", "AT_LEAST_ONCE"][n % 2];
        let named = job(kind, kind).replacen('{', &format!(r#"{{"name": "job{n}", "#), 1);
        std::fs::write(cluster.lab.path(&format!("job{n}.json")), named).unwrap();
        let create = format!("jobs create -f job{n}.json");
        ids.push(cluster.lab.once(&create).expect(0));
    }
    for round in 0..5 {
        let seen = cluster.lab.lines("AT_MOST_ONCE").len();
        until("some ticks are run", || {
            (cluster.lab.lines("AT_MOST_ONCE").len() > seen + 6).then_some(())
        });
        cluster.kill(round % 3);
        cluster.serve(round % 3);
    }
    for id in &ids {
        cluster.wait_for_quorum();
        cluster.lab.once(&format!("jobs pause {id}")).expect(0);
    }
    let called = cluster.lab.lines("AT_MOST_ONCE");
    let once: BTreeSet<_> = called.iter().collect();
    assert_eq!(once.len(), called.len(), "{called:?}");
    for id in &ids {
        let history = cluster.lab.json(&format!("jobs history {id} --json"));
        let history = history.as_array().unwrap();
        assert!(
            history
                .iter()
                .any(|execution| execution["status"] == "SUCCESS"),
            "{history:?}"
        );
    }
    // A manual run is recorded with its own kind of tick.
    cluster
        .lab
        .once(&format!("jobs run-now {}", ids[0]))
        .expect(0);
    until("it is run once more", || {
        let last = cluster.lab.json(&format!("jobs get {}", ids[0]))["last"].clone();
        let is_manual = last["tick"]
            .as_str()
            .is_some_and(|tick| tick.starts_with("now-"));
        (is_manual && last["status"] == "SUCCESS").then_some(())
    });
    cluster
        .lab
        .once(&format!("jobs delete {}", ids[0]))
        .expect(0);
    cluster.lab.once(&format!("jobs get {}", ids[0])).expect(1);
}

#[apply(test_case!)]
fn invalid_job_is_refused_and_the_field_is_named() {
    let cluster = Cluster::start();
    let bad = job("AT_MOST_ONCE", "x").replace("* * * * * *", "0 0 25 * * *");
    std::fs::write(cluster.lab.path("job.json"), bad).unwrap();
    let refused = cluster.lab.once("jobs create -f job.json");
    assert!(refused.err.contains("schedule:"), "{}", refused.err);
    refused.expect(64);
    assert_eq!(cluster.lab.json("jobs list --json"), serde_json::json!([]));
}

#[apply(test_case!)]
fn refused_file_is_named_and_the_others_are_applied() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;
    std::fs::create_dir(lab.path("jobs")).unwrap();
    for (name, schedule) in [
        ("a", "@yearly"),
        ("b", "2001-01-01T00:00:00"),
        ("c", "@yearly"),
    ] {
        let action = r#""type": "AT_MOST_ONCE", "command": ["true"]"#;
        let job = format!(r#"{{"schedule": "{schedule}", "isRecurring": false, {action}}}"#);
        std::fs::write(lab.path(&format!("jobs/{name}.json")), job).unwrap();
    }
    let applied = lab.once("jobs apply -f jobs");
    let is_named = applied.err.contains("jobs/b.json: schedule:");
    assert!(is_named, "{}", applied.err);
    assert_eq!(applied.expect(64), "job a created\njob c created\n");
}

#[apply(test_case!)]
fn all_jobs_are_applied_although_stdout_is_closed() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    for name in ["a.json", "b.json"] {
        std::fs::write(lab.path(name), job("AT_MOST_ONCE", "out")).unwrap();
    }
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut apply = lab.command(env!("CARGO_BIN_EXE_once"));
    apply.args(["jobs", "apply", "-f", "a.json", "b.json"]);
    ended(apply.stdout(writer).spawn().unwrap()).expect(0);
    assert_eq!(lab.json("jobs list --json").as_array().unwrap().len(), 2);
}

#[apply(test_case!)]
fn command_job_is_refused_unless_the_voters_allow_commands() {
    let cluster = Cluster::start_with("");
    let command = job("AT_MOST_ONCE", "out");
    std::fs::write(cluster.lab.path("job.json"), command).unwrap();
    let refused = cluster.lab.once("jobs create -f job.json");
    assert!(
        refused.err.contains("command:") && refused.err.contains("--allow-commands"),
        "{}",
        refused.err
    );
    refused.expect(64);
    assert_eq!(cluster.lab.json("jobs list --json"), serde_json::json!([]));
}

/// "Allow all commands" would be a shell on the voter.
#[apply(test_case!)]
fn refusal_names_the_program_that_is_not_allowed() {
    let voter = Voter::start(":", "--jobs default --allow-commands=/bin/true");
    std::fs::write(voter.lab.path("job.json"), job("AT_MOST_ONCE", "out")).unwrap();
    let refused = voter.lab.once("jobs create -f job.json");
    assert!(refused.err.contains("--allow-commands=sh"), "{refused:?}");
    refused.expect(64);
}

/// Compose passes unset variables as empty ones.
#[apply(test_case!)]
fn empty_environment_variable_counts_as_unset_and_1_as_true() {
    let empty = "ONCE_HTTP= ONCE_HEALTH= ONCE_DRAIN= ONCE_COMMAND_USER= ONCE_NAMESPACE= ONCE_JOBS= \
                 ONCE_ALLOW_COMMANDS= ONCE_SECRET=";
    let setup = format!("export {empty} ONCE_ALLOW_LOCAL_CALLS=1");
    let voter = Voter::start(&setup, "");
    std::fs::write(voter.lab.path("job.json"), job("AT_MOST_ONCE", "out")).unwrap();
    // It allows no commands, and runs no jobs.
    voter.lab.once("jobs create -f job.json").expect(64);
    let call = r#"{"schedule": "@yearly", "isRecurring": false,
        "type": "AT_MOST_ONCE", "api": "http://127.0.0.1:9/"}"#;
    std::fs::write(voter.lab.path("call.json"), call).unwrap();
    voter.lab.once("jobs create -f call.json").expect(0);
    until("the leader knows that there is no worker", || {
        let note = voter.lab.json("jobs get call")["note"].clone();
        note.as_str()?.contains("no worker").then_some(())
    });
}

/// The text is meant for a chat, so it must not trigger a mention.
#[apply(test_case!)]
fn failure_is_reported_at_most_once_an_hour() {
    let webhook = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    webhook.set_nonblocking(true).unwrap();
    let more = format!(
        "--jobs default --allow-commands --allow-local-calls --on-failure http://{}/hook",
        webhook.local_addr().unwrap()
    );
    let voter = Voter::start(":", &more);
    let name = |name: &str, script: &str| {
        let job = format!(
            r#"{{"schedule": "@yearly", "isRecurring": false,
                "type": "AT_MOST_ONCE", "command": ["sh", "-c", "{script}"]}}"#
        );
        std::fs::write(voter.lab.path(&format!("{name}.json")), job).unwrap();
        voter
            .lab
            .once(&format!("jobs apply -f {name}.json"))
            .expect(0);
        voter.lab.once(&format!("jobs run-now {name}")).expect(0);
        until("the job finishes", || {
            let last = voter.lab.json(&format!("jobs get {name}"))["last"]["status"].clone();
            ["SUCCESS", "FAILED"]
                .contains(&last.as_str()?)
                .then_some(())
        });
    };
    name("good", "true");
    for _ in 0..2 {
        name("bad", "echo '<!channel>'; exit 3");
    }
    name("other", "exit 4");
    let receive = || {
        let (mut stream, _) = until("the webhook is called", || webhook.accept().ok());
        let mut reader = BufReader::new(stream.try_clone().unwrap());
        let mut length = 0;
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).unwrap();
            if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
            if line.trim().is_empty() {
                break;
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).unwrap();
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
            .unwrap();
        serde_json::from_slice::<serde_json::Value>(&body).unwrap()
    };
    let first = receive();
    assert_eq!(
        (&first["job"], &first["status"]),
        (&"bad".into(), &"FAILED".into())
    );
    let text = first["text"].as_str().unwrap();
    assert!(
        text.starts_with("Job bad failed: `exit code 3: (!channel)`"),
        "{text}"
    );
    assert_eq!(receive()["job"], "other");
    let failed = voter.lab.json("jobs list --failed --json");
    let names: Vec<_> = failed
        .as_array()
        .unwrap()
        .iter()
        .map(|job| &job["name"])
        .collect();
    assert_eq!(names, ["bad", "other"]);
}

#[apply(test_case!)]
fn commands_run_only_on_workers_that_allow_them() {
    let mut cluster = Cluster::start();
    std::fs::write(cluster.lab.path("job.json"), job("AT_LEAST_ONCE", "out")).unwrap();
    let id = cluster.lab.once("jobs create -f job.json").expect(0);
    let call = r#"{"schedule": "* * * * * *", "type": "AT_MOST_ONCE", "isRecurring": true,
        "api": "http://127.0.0.1:9/"}"#;
    std::fs::write(cluster.lab.path("call.json"), call).unwrap();
    let call = cluster.lab.once("jobs create -f call.json").expect(0);
    let restart = |cluster: &mut Cluster, at: usize, more: &'static str| {
        cluster.more = more;
        cluster.terminate(at);
        assert_eq!(cluster.wait_for_exit(at, false), Some(0));
        cluster.serve(at);
        cluster.wait_for_quorum();
    };
    let runs = |cluster: &Cluster| cluster.lab.lines("out").len();
    restart(&mut cluster, 0, "");
    restart(&mut cluster, 1, "");
    // Only voter c still allows commands, so it runs the job.
    let before = runs(&cluster);
    until("voter c runs it", || {
        (runs(&cluster) > before + 3).then_some(())
    });
    let last = cluster.lab.json(&format!("jobs get {id}"))["last"].clone();
    assert_eq!(last["worker"], "c");
    restart(&mut cluster, 2, "");
    let before = runs(&cluster);
    // The workers are alive: they run later ticks of the HTTP job.
    let tick = || {
        let last = cluster.lab.json(&format!("jobs get {call}"))["last"].clone();
        last["tick"].as_str().unwrap_or_default().to_owned()
    };
    for _ in 0..3 {
        let seen = tick();
        until("a later tick", || (tick() > seen).then_some(()));
    }
    assert_eq!(runs(&cluster), before);
    until("the note is that no worker allows the command", || {
        let note = cluster.lab.json(&format!("jobs get {id}"))["note"].clone();
        note.as_str()?.contains("--allow-commands=sh").then_some(())
    });
    restart(&mut cluster, 0, "--allow-commands");
    until("voter a runs it", || {
        (runs(&cluster) > before).then_some(())
    });
}

/// Returns a job that runs once, writes a child's pid to `out`, and exits when `go` exists.
fn long_job() -> String {
    let script = "sleep 1000 & echo $! >> out; i=0; while [ ! -e go ] && [ $i -lt 15000 ]; do sleep 0.01; \
                  i=$((i+1)); done; kill $!";
    format!(
        r#"{{"schedule": "* * * * * *", "isRecurring": false,
            "type": "AT_MOST_ONCE", "timeout": "10m", "command": ["sh", "-c", "{script}"]}}"#
    )
}

/// Returns the voter that runs the job.
fn runner(cluster: &Cluster, id: &str) -> usize {
    cluster.lab.until_written("out");
    let job = cluster.lab.json(&format!("jobs get {id}"));
    Cluster::at(job["last"]["worker"].as_str().unwrap())
}

#[apply(test_case!)]
fn sigterm_drains_the_running_jobs() {
    let mut cluster = Cluster::start();
    std::fs::write(cluster.lab.path("job.json"), long_job()).unwrap();
    let id = cluster.lab.once("jobs create -f job.json").expect(0);
    let at = runner(&cluster, &id);
    cluster.terminate(at);
    until("the voter drains", || {
        cluster.has_logged(at, "starting no new jobs").then_some(())
    });
    std::fs::write(cluster.lab.path("go"), "").unwrap();
    assert_eq!(cluster.wait_for_exit(at, false), Some(0));
    cluster.serve(at);
    cluster.wait_for_quorum();
    let last = cluster.lab.json(&format!("jobs get {id}"))["last"].clone();
    assert_eq!(last["status"], "SUCCESS", "{last}");
}

#[apply(test_case!)]
fn running_job_is_recorded_when_all_voters_are_stopped_together() {
    let mut cluster = Cluster::start();
    std::fs::write(cluster.lab.path("job.json"), long_job()).unwrap();
    let id = cluster.lab.once("jobs create -f job.json").expect(0);
    runner(&cluster, &id);

    for at in 0..3 {
        cluster.terminate(at);
    }
    for at in 0..3 {
        until("the voter drains", || {
            cluster.has_logged(at, "starting no new jobs").then_some(())
        });
    }
    // An idle voter that leaves too early gets the time to do so.
    std::thread::sleep(std::time::Duration::from_secs(2));
    std::fs::write(cluster.lab.path("go"), "").unwrap();
    for at in 0..3 {
        assert_eq!(cluster.wait_for_exit(at, false), Some(0));
        assert!(!cluster.has_logged(at, "stopping the jobs that are still running"));
    }

    for at in 0..3 {
        cluster.serve(at);
    }
    cluster.wait_for_quorum();
    let last = cluster.lab.json(&format!("jobs get {id}"))["last"].clone();
    assert_eq!(last["status"], "SUCCESS", "{last}");
}

#[apply(test_case!)]
fn second_sigterm_kills_running_jobs_and_their_descendants() {
    let mut cluster = Cluster::start();
    std::fs::write(cluster.lab.path("job.json"), long_job()).unwrap();
    let id = cluster.lab.once("jobs create -f job.json").expect(0);
    let at = runner(&cluster, &id);
    let pid: i32 = cluster.lab.lines("out")[0].parse().unwrap();
    assert_eq!(cluster.wait_for_exit(at, true), Some(0));
    let pid = nix::unistd::Pid::from_raw(pid);
    until("its processes are gone", || {
        // The new parent may never reap the zombie.
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let is_gone = nix::sys::signal::kill(pid, None).is_err() || stat.contains(") Z ");
        is_gone.then_some(())
    });
}

#[apply(test_case!)]
fn control_characters_of_a_job_are_escaped() {
    let cluster = Cluster::start();
    let bad = r#"{"schedule": "0 0 12 * * *", "isRecurring": false,
        "type": "AT_MOST_ONCE", "command": ["echo", "\u001b[2J\u009b2J"]}"#;
    std::fs::write(cluster.lab.path("job.json"), bad).unwrap();
    let id = cluster.lab.once("--as x jobs create -f job.json").expect(0);
    for line in [
        "jobs list",
        &format!("jobs get {id}"),
        &format!("jobs history {id}"),
    ] {
        let stdout = cluster.lab.once(line).expect(0);
        let is_bad = |c: char| c.is_control() && c != '\n';
        assert!(!stdout.contains(is_bad), "{line}: {stdout:?}");
    }
}

#[apply(test_case!)]
fn history_names_jobs_also_after_their_deletion() {
    let cluster = Cluster::start();
    let lab = &cluster.lab;
    let job = r#"{"name": "report", "schedule": "0 0 0 1 1 *", "isRecurring": false,
        "type": "AT_MOST_ONCE",
        "command": ["true"]}"#;
    std::fs::write(lab.path("job"), job).unwrap();
    let id = lab.once("jobs create -f job").expect(0);
    let entry = |at: usize| {
        let history = lab.json("history --json");
        (history[at]["action"].clone(), history[at]["task"].clone())
    };
    assert_eq!(entry(0), ("job created".into(), "report".into()));
    lab.once(&format!("jobs delete {id}")).expect(0);
    assert_eq!(entry(1), ("job deleted".into(), "report".into()));
}
