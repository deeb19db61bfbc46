//! Hundreds of `once run` that start at the same second, beside their three voters on one machine.
//!
//! `cargo bench --features cli --bench crowds [-- COUNT ..]`. Each must end with 0. In the first crowd
//! all have one name, so one of them starts its command; in the second each has a name of its own.
//!
//! With `-- --in-a-row COUNT` they come one after the other, and it shows the memory of the voters.
//! They find their task done and write nothing. So only what a voter keeps of each process can grow.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use common::{Servers, once, run, start_once};
use tempfile::TempDir;

mod common;

const COUNTS: [usize; 2] = [200, 500];

/// Processor time of all voters so far.
fn processor(voters: &Servers) -> Duration {
    let ticks = voters.0.iter().map(|voter| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", voter.id()));
        let stat = stat.expect("the voter runs");
        let fields: Vec<_> = stat.split(' ').collect();
        let ticks = |at: usize| fields[at].parse::<u64>().expect("a number");
        ticks(13) + ticks(14)
    });
    // Linux counts hundredths of a second.
    Duration::from_millis(10 * ticks.sum::<u64>())
}

/// How many ended with which code, and how long all of them took.
fn crowd(folder: &Path, ticket: &Path, names: Vec<String>) -> (BTreeMap<i32, usize>, Duration) {
    let started = Instant::now();
    let start = |name: String| {
        let mut command = once(folder);
        command.arg("--ticket-file").arg(ticket);
        command.args(["run", &name, "--", "true"]);
        command.stdin(Stdio::null()).stderr(Stdio::null());
        command.spawn().expect("a process starts")
    };
    let processes: Vec<_> = names.into_iter().map(start).collect();
    let mut codes = BTreeMap::new();
    for mut process in processes {
        let status = process.wait().expect("it ends");
        *codes.entry(status.code().unwrap_or(-1)).or_default() += 1;
    }
    (codes, started.elapsed())
}

/// Resident memory of each voter, in MiB.
fn memory(voters: &Servers) -> Vec<f64> {
    let of_voter = |voter: &Child| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", voter.id())).ok()?;
        let kib = status.split_once("VmRSS:")?.1.split_whitespace().next()?;
        Some(kib.parse::<f64>().ok()? / 1024.0)
    };
    let all = voters.0.iter().map(of_voter);
    all.collect::<Option<_>>().expect("the voters run")
}

fn in_a_row(folder: &Path, ticket: &Path, voters: &Servers, count: usize) {
    for done in 1..=count {
        let mut command = once(folder);
        command.arg("--ticket-file").arg(ticket);
        command.args(["run", "done", "--quiet", "--", "true"]);
        run(command);
        if done == 100 || done % count.div_ceil(20) == 0 {
            println!("after {done}: {:.1?} MiB", memory(voters));
        }
    }
}

fn main() {
    let asked: Vec<usize> = std::env::args()
        .filter_map(|arg| arg.parse().ok())
        .collect();
    let counts = if asked.is_empty() {
        &COUNTS[..]
    } else {
        &asked
    };
    let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary folder");
    let (voters, ticket) = start_once(folder.path(), &[]);
    if std::env::args().any(|arg| arg == "--in-a-row") {
        return in_a_row(folder.path(), &ticket, &voters, counts[0]);
    }
    for count in counts {
        for is_one_name in [true, false] {
            let name = |n| format!("{count}-{}", if is_one_name { 0 } else { n + 1 });
            let before = processor(&voters);
            let (codes, took) = crowd(folder.path(), &ticket, (0..*count).map(name).collect());
            let each = (processor(&voters) - before) / *count as u32;
            let names = if is_one_name {
                "one name"
            } else {
                "a name each"
            };
            println!(
                "{count}, {names}: {took:.1?}, exit codes {codes:?}, voters {each:.1?} for each"
            );
        }
    }
}
