//! The duration of whole commands: `once` locally and against three `once serve`, beside `etcdctl`
//! against three etcd members if those are installed (Debian's `etcd-server` and `etcd-client`).
//!
//! `cargo bench --features cli --bench command`. Systems take turns in each round; compare only
//! figures from the same run. `etcdctl` is given one endpoint, which spares it two connections.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use harness::samples::Samples;
use harness::servers::{Servers, once, run, spawn, start_once, wait_until_succeeds};
use harness::{VOTERS, ports, print_latencies, temp_dir};

mod harness;

const WARM_UP: usize = 5;
const ROUNDS: usize = 100;

/// A command to measure, built from the number of the round.
struct Subject {
    name: &'static str,
    command: Box<dyn Fn(usize) -> Command>,
}

/// Starts three etcd members if etcd is installed, and returns them with the endpoint of one.
fn start_etcd(directory: &Path) -> Option<(Servers, String)> {
    let is_installed = |program: &str| {
        let mut command = Command::new(program);
        let status = command
            .arg("version")
            .arg("--version")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        status.is_ok()
    };
    if !is_installed("etcd") || !is_installed("etcdctl") {
        println!("skipping etcd: etcd or etcdctl is not installed");
        return None;
    }
    let ports = ports::free_tcp::<6>().expect("free ports");
    let urls = ports.map(|port| format!("http://127.0.0.1:{port}"));
    let (clients, peers) = urls.split_at(3);
    let all: Vec<String> = VOTERS
        .iter()
        .zip(peers)
        .map(|(name, peer)| format!("{name}={peer}"))
        .collect();
    let servers = (0..3).map(|n| {
        let mut command = Command::new("etcd");
        let data = directory.join(format!("etcd-{}", VOTERS[n]));
        command.arg("--data-dir").arg(&data).args([
            "--name",
            VOTERS[n],
            "--log-level",
            "error",
            "--listen-client-urls",
            &clients[n],
            "--advertise-client-urls",
            &clients[n],
            "--listen-peer-urls",
            &peers[n],
            "--initial-advertise-peer-urls",
            &peers[n],
            "--initial-cluster",
            &all.join(","),
        ]);
        spawn(command, &directory.join(format!("etcd-{}.log", VOTERS[n])))
    });
    let servers = Servers(servers.collect());
    let endpoint = clients[0].clone();
    wait_until_succeeds(|| etcdctl(&endpoint, &["endpoint", "health"]));
    Some((servers, endpoint))
}

fn etcdctl(endpoint: &str, args: &[&str]) -> Command {
    let mut command = Command::new("etcdctl");
    command
        .env("ETCDCTL_API", "3")
        .arg(format!("--endpoints={endpoint}"))
        .args(args);
    command
}

fn main() {
    let directory = temp_dir();
    let path = directory.path();
    let mut subjects = vec![Subject {
        name: "true, alone",
        command: Box::new(|_| Command::new("true")),
    }];
    let task = |state: PathBuf, ticket: Option<PathBuf>, skips: bool| {
        move |round: usize| {
            let mut command = once(&state);
            if let Some(ticket) = &ticket {
                command.arg("--ticket-file").arg(ticket);
            }
            let name = if skips {
                "k0".into()
            } else {
                format!("k{round}")
            };
            command.args(["run", &name, "--quiet", "--", "true"]);
            command
        }
    };
    let embedded = path.join("embedded");
    for (name, skips) in [
        ("once run k -- true, one machine, runs", false),
        ("once run k -- true, one machine, skips", true),
    ] {
        let command = Box::new(task(embedded.clone(), None, skips));
        subjects.push(Subject { name, command });
    }
    let (_voters, ticket) = start_once(path, &[]);
    for (name, skips) in [
        ("once run k -- true, cluster, runs", false),
        ("once run k -- true, cluster, skips", true),
    ] {
        let command = Box::new(task(path.into(), Some(ticket.clone()), skips));
        subjects.push(Subject { name, command });
    }
    let state = path.to_owned();
    subjects.push(Subject {
        name: "once lock k -- true, cluster",
        command: Box::new(move |round| {
            let mut command = once(&state);
            command.arg("--ticket-file").arg(&ticket);
            command.args(["lock", &format!("l{round}"), "--", "true"]);
            command
        }),
    });
    let etcd = start_etcd(path);
    if let Some((_, endpoint)) = &etcd {
        let at = endpoint.clone();
        subjects.push(Subject {
            name: "etcdctl lock k true",
            command: Box::new(move |round| etcdctl(&at, &["lock", &format!("l{round}"), "true"])),
        });
        let at = endpoint.clone();
        subjects.push(Subject {
            name: "etcdctl get k",
            command: Box::new(move |_| etcdctl(&at, &["get", "k"])),
        });
        run(etcdctl(endpoint, &["put", "k", "v"]));
    }
    measure(&subjects);
}

fn measure(subjects: &[Subject]) {
    let mut results = vec![Samples::default(); subjects.len()];
    for round in 0..WARM_UP + ROUNDS {
        // The order rotates, so that no subject is always first.
        for turn in 0..subjects.len() {
            let index = (turn + round) % subjects.len();
            let elapsed = run((subjects[index].command)(round));
            if round >= WARM_UP {
                results[index].record(elapsed);
            }
        }
    }
    for (subject, samples) in subjects.iter().zip(&results) {
        print_latencies(subject.name, samples);
    }
}
