//! Stores one of everything, as tests of later releases open it.
//!
//! `.ci/release` builds this program with the library of a release, and runs it with the `once` of
//! that release. So it uses only what is public. Add new types here before their release.

pub(crate) mod conversion;
pub(crate) mod lab;
pub(crate) mod level_2;
pub(crate) mod level_3;
pub(crate) mod level_4;
pub(crate) mod reservations;
pub(crate) mod stops;
pub(crate) mod values;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lab::{Lab, ended, until};
use raft_once::{Network, Ticket};
use serde_json::{Map, Value, json};

/// Nobody else uses these addresses. The tickets in the archive name them.
const ADDRS_OF_ONE: [&str; 1] = ["127.84.1.1:15001"];
const ADDRS_OF_THREE: [&str; 3] = ["127.84.3.1:15001", "127.84.3.2:15001", "127.84.3.3:15001"];

/// What voters are started with here.
pub(crate) const SERVE: &str = "--jobs work --allow-commands --http 127.0.0.1:0";

/// Each is shown to the end, and compared in later releases.
const OF_TASKS: [&str; 3] = ["list -o json", "-n shop list -o json", "history --json"];
const OF_CLUSTER: [&str; 6] = [
    "cells --json",
    "tickets --json",
    "jobs list --json",
    "-n work jobs list --json",
    "-n work jobs history often --json --limit 100",
    "-n work jobs history fails --json --limit 100",
];

/// Cells that are acknowledged before all voters are killed.
const ACKNOWLEDGED_MIN: u64 = 24;

/// How often a job runs: its oldest executions have rows of their own.
const EXECUTIONS: usize = 18;

/// `store ONCE FOLDER` fills the folder.
#[allow(dead_code, reason = "tests have this file as a module")]
pub(crate) fn main() {
    let mut args = std::env::args_os().skip(1).map(PathBuf::from);
    let (Some(once), Some(out)) = (args.next(), args.next()) else {
        panic!("usage: store ONCE FOLDER");
    };
    let once = fs::canonicalize(once).expect("the program once");
    let labs = [
        ("machine", &[][..]),
        ("one", &ADDRS_OF_ONE),
        ("three", &ADDRS_OF_THREE),
        ("conversion", &ADDRS_OF_ONE),
    ];
    for (name, addrs) in labs {
        let folder = out.join(name);
        fs::create_dir(&folder).expect("a new folder");
        let addrs: Vec<String> = addrs.iter().map(|addr| addr.to_string()).collect();
        let lab = Lab::new(&folder, &addrs);
        let archive = out.join(format!("{name}.tar.gz"));
        let expected = match name {
            "machine" => store_on_machine(&lab, &once, &archive),
            "conversion" => conversion::store(lab, &once, &archive),
            _ => store_in_cluster(lab, &once, &archive),
        };
        // One line for each question.
        let lines = expected
            .iter()
            .map(|(what, answer)| format!("{what:?}: {answer}"));
        let text = format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n"));
        fs::write(out.join(format!("{name}.json")), text).expect("a file");
        fs::remove_dir_all(&folder).expect("our folder");
    }
}

/// What `once` of any release shows of everything, by command line.
pub(crate) fn look(lab: &Lab, once: &Path) -> Map<String, Value> {
    let more: &[&str] = match lab.voters.is_empty() {
        true => &[],
        false => &OF_CLUSTER,
    };
    let lines = OF_TASKS.iter().chain(more);
    let shown = lines.map(|line| (line.to_string(), lab.json(once, line)));
    shown.collect()
}

fn store_on_machine(lab: &Lab, once: &Path, archive: &Path) -> Map<String, Value> {
    store_tasks(lab, once);
    lab.once(once, "lock deploy -- true").expect(0);
    level_2::write(lab, once);
    level_3::write(lab, once);
    lab.pack(archive, &["state", "claim"]);
    read_with_command(lab, once)
}

fn read_with_command(lab: &Lab, once: &Path) -> Map<String, Value> {
    let mut expected = look(lab, once);
    expected.insert(level_2::KEY.into(), level_2::read(lab, once));
    expected.insert(level_3::KEY.into(), level_3::read(lab, once));
    expected
}

async fn read_with_library(network: &Network) -> [(String, Value); 4] {
    [
        ("values", values::read(network).await),
        (level_2::MAPS_KEY, level_2::read_maps(network).await),
        (level_3::VALUES_KEY, level_3::read_values(network).await),
        (level_4::KEY, level_4::read(network).await),
    ]
    .map(|(key, value)| (key.into(), value))
}

/// Tasks in all states, in two namespaces, and changes by an operator.
fn store_tasks(lab: &Lab, once: &Path) {
    let run = |line: &str, code| lab.once(once, line).expect(code);
    // It dies while its command runs.
    let dies = lab.spawn(once, "run abandoned -- touch begun; until_there gone");
    lab.until_file("begun");
    lab::signal(&dies, nix::sys::signal::Signal::SIGKILL);
    lab.write("gone", "");
    ended(dies);
    run("run succeeded -- true", 0);
    run("run failed -- exit 3", 3);
    run("run killed -- kill -KILL $$", 137);
    run("run kept --ttl 20000d -- true", 0);
    run("run forgotten --ttl 1m -- true", 0);
    let often = "--at-least-once --retries 2 --backoff 10ms --backoff-max 20ms";
    run(&format!("run retried {often} -- exit 4"), 4);
    run(&format!("create pending {often} --ttl 2h"), 0);
    for (name, end) in [("reason", "--failed full"), ("code", "--exit-code 5")] {
        let claim = run(&format!("claim {name}"), 0);
        let claim = claim.trim();
        run(&format!("finish {name} --claim {claim} {end}"), 0);
    }
    for name in ["reset", "deleted"] {
        run(&format!("run {name} -- true"), 0);
    }
    run("reset reset", 0);
    run("delete deleted", 0);
    lab.write(
        "tasks.yaml",
        "apiVersion: konductor.io/v1\nkind: Once\nmetadata:\n  name: labelled\n  \
         namespace: shop\n  labels: {app: shop, tier: \"1\"}\n  annotations: {note: \"a: b\"}\n\
         spec:\n  policy: AtLeastOnce\n  retries: 7\n  backoff: 2s\n  backoffMax: 1h\n  ttl: 48h\n",
    );
    run("apply -f tasks.yaml", 0);
    // A script has it, and finishes it with a later release.
    let claim = run("claim claimed", 0);
    lab.write("claim", &claim);
    for name in ["abandoned", "resolved"] {
        if name == "resolved" {
            let dies = lab.spawn(once, "run resolved -- touch again; until_there over");
            lab.until_file("again");
            lab::signal(&dies, nix::sys::signal::Signal::SIGKILL);
            lab.write("over", "");
            ended(dies);
        }
        until(name, || {
            let task = lab.json(once, &format!("get {name} -o json"));
            (task[0]["status"]["state"] == "abandoned").then_some(())
        });
    }
    run("resolve resolved --failed fire", 0);
}

/// Jobs of the namespace `work` run here. Those of `default` never do.
fn store_jobs(lab: &Lab, once: &Path, executions: usize) {
    let run = |line: &str| lab.once(once, line).expect(0);
    let job = |name: &str, document: Value| {
        lab.write(&format!("{name}.json"), &document.to_string());
    };
    let command = |kind: &str, script: &str| {
        json!({
            "schedule": "@yearly", "type": kind, "isRecurring": true, "timeout": "5m",
            "description": "a command", "command": ["sh", "-c", script],
        })
    };
    job("often", command("AT_MOST_ONCE", "exit 0"));
    let mut fails = command("AT_LEAST_ONCE", "echo no disk; exit 3");
    fails["maxRetryCount"] = 1.into();
    fails["retryDelay"] = "100ms".into();
    fails["startWithin"] = "1h".into();
    fails["overlap"] = "skip".into();
    job("fails", fails);
    job(
        "over",
        json!({"schedule": "* * * * * *", "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["true"]}),
    );
    run("-n work jobs apply -f often.json fails.json over.json");
    // A pause does not stop what an operator asks for.
    run("-n work jobs pause often");
    run("-n work jobs pause fails");
    for (name, runs) in [("often", executions), ("fails", 1), ("over", 0)] {
        for ran in 1..=runs.max(1) {
            if runs > 0 {
                run(&format!("-n work jobs run-now {name}"));
            }
            until("the job has run", || {
                let line = format!("-n work jobs history {name} --json --limit 100");
                let history = lab.json(once, &line);
                let history = history[0].as_array()?;
                let ended = ["SUCCESS", "FAILED"].map(Value::from);
                let has_ended = history.iter().all(|run| ended.contains(&run["status"]));
                (has_ended && history.len() == ran).then_some(())
            });
        }
    }
    job(
        "call",
        json!({
            "schedule": "0 30 9 * * MON-FRI", "timezone": "Europe/Berlin", "type": "AT_LEAST_ONCE",
            "isRecurring": true, "api": "https://example.com/report", "method": "PUT",
            "headers": {"X-Team": "shop", "Authorization": {"file": "report"}},
            "body": {"a": [1, null]}, "timeout": "2s", "overlap": "forbid",
        }),
    );
    job(
        "once",
        json!({"schedule": "2999-01-01T09:00:00", "type": "AT_MOST_ONCE", "api": "http://example.com"}),
    );
    run("jobs apply -f call.json once.json");
    run("jobs pause call");
    run("jobs create -f often.json");
    run("jobs delete often");
}

/// Starts the voters, uses one ticket and revokes another.
fn start_with_tickets(lab: &mut Lab, once: &Path) {
    lab.make_secret(once);
    let scope = "--may run --namespace shop --name web --expires 20000d";
    lab.make_ticket(once, "shop.ticket", scope);
    (0..lab.voters.len()).for_each(|at| lab.serve(at, once, SERVE));
    lab.answers(once);
    let run = "--ticket-file shop.ticket -n shop run of-shop -- true";
    lab.once(once, run).expect(0);
    lab.make_ticket(once, "old.ticket", "--may read --name old");
    // The name is revoked, although it has never been used.
    lab.once(once, "tickets revoke old").expect(1);
}

fn store_in_cluster(mut lab: Lab, once: &Path, archive: &Path) -> Map<String, Value> {
    let count = lab.voters.len();
    start_with_tickets(&mut lab, once);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let ticket = lab.lines("ticket")[0].parse::<Ticket>().expect("a ticket");
    let network = runtime.block_on(Network::join(ticket.clone()));
    let network = network.expect("a node");
    runtime.block_on(values::write(&network));
    runtime.block_on(level_2::write_maps(&network));
    level_2::write(&lab, once);
    level_2::write_in_cluster(&lab, once);
    runtime.block_on(level_3::write_values(&network, ticket));
    level_3::write(&lab, once);
    level_3::write_in_cluster(&lab, once);
    runtime.block_on(level_4::write(&network));
    let executions = if count == 1 { EXECUTIONS } else { 1 };
    store_jobs(&lab, once, executions);
    stops::write(&lab, once);
    let tokens = reservations::hold_over_http(&lab);
    let lock = |name: &str, ttl: &str| {
        let line =
            format!("lock {name} --ttl {ttl} -- echo $ONCE_VERSION > {name}; until_there killed");
        let holder = lab.spawn(once, &line);
        until("it has the lock", || {
            (!lab.lines(name).is_empty()).then_some(())
        });
        holder
    };
    let held = lock("held", "1h");
    store_tasks(&lab, once);
    if count == 1 {
        lab.once(once, "backup backup").expect(0);
        // Not a copy with its mode: each user who runs the tests must be able to read it.
        let backup = fs::read(lab.path("backup")).expect("a backup");
        fs::write(archive.with_file_name("backup"), backup).expect("a file");
    }
    let mut expected = read_with_command(&lab, once);
    expected.extend(runtime.block_on(read_with_library(&network)));
    expected.insert(stops::KEY.into(), stops::read(&lab, once));
    expected.insert(reservations::KEY.into(), tokens);
    let reservation = runtime.block_on(reservations::hold_in_library(&network));
    let token = reservation.token().as_u64();
    expected.insert(reservations::LIBRARY_KEY.into(), token.into());
    // This lease is free soon after its holder has died.
    let free = lock("free", "1s");

    // Its outcome finds no voter, and waits for a later release.
    let late = "run late --record-within 1ms -- touch runs; until_there killed; exit 6";
    let late = lab.spawn(once, late);
    lab.until_file("runs");
    let deletion = stops::leave_unfinished(&lab, once);
    let acknowledged = Arc::new(AtomicU64::new(0));
    let counter = acknowledged.clone();
    let writes = runtime.spawn(async move { values::write_on(&network, &counter).await });
    until("cells are written", || {
        (acknowledged.load(Ordering::Relaxed) >= ACKNOWLEDGED_MIN).then_some(())
    });
    (0..count).for_each(|at| lab.kill(at));
    for mut command in [held, free, deletion] {
        command.kill().expect("it runs");
        command.wait().expect("it ends");
    }
    lab.write("killed", "");
    ended(late).expect(79);
    stops::confirm_unfinished(&lab);
    runtime.block_on(writes).expect("no panic");
    drop(reservation);

    let folders = ["data-a", "data-b", "data-c"];
    let files = ["state", "secret", "ticket", "shop.ticket", "claim"];
    let files = [&files, &folders[..count]].concat();
    lab.pack(archive, &files);
    let token = lab.lines("free")[0].parse::<u64>().expect("a token");
    let acknowledged = acknowledged.load(Ordering::Relaxed);
    expected.insert("acknowledged".into(), acknowledged.into());
    expected.insert("token".into(), token.into());
    expected.insert("voters".into(), json!(lab.voters));
    expected
}
