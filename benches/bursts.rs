//! Hundreds of `once run` that start simultaneously, on the same machine as their three voters.
//!
//! `cargo bench --features cli --bench bursts [-- COUNT...]`. Each must exit with 0. In the first
//! burst all use one task name, so only one starts its command; in the second each has its own.
//!
//! With `-- --sequential COUNT` they run one at a time, and the voters' memory is printed. The task
//! has already succeeded, so they write nothing, and only a voter's state per connection can grow.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use harness::servers::{Servers, once, run, start_once};
use harness::{proc, temp_dir};

mod harness;

const COUNTS: [usize; 2] = [200, 500];

/// Returns the number of processes by exit code, and the time until all have exited.
fn burst(directory: &Path, ticket: &Path, names: Vec<String>) -> (BTreeMap<i32, usize>, Duration) {
    let started = Instant::now();
    let start = |name: String| {
        let mut command = once(directory);
        command.arg("--ticket-file").arg(ticket);
        command.args(["run", &name, "--", "true"]);
        command.stdin(Stdio::null()).stderr(Stdio::null());
        command.spawn().expect("a process starts")
    };
    let processes: Vec<_> = names.into_iter().map(start).collect();
    let mut codes = BTreeMap::new();
    for mut process in processes {
        let status = process.wait().expect("the process exits");
        *codes.entry(status.code().unwrap_or(-1)).or_default() += 1;
    }
    (codes, started.elapsed())
}

/// Returns each voter's resident memory in MiB.
fn memory(voters: &Servers) -> Vec<f64> {
    let mib = |id| proc::resident(id).expect("the voter runs") as f64 / 1024.0 / 1024.0;
    voters.ids().into_iter().map(mib).collect()
}

fn run_sequentially(directory: &Path, ticket: &Path, voters: &Servers, count: usize) {
    for done in 1..=count {
        let mut command = once(directory);
        command.arg("--ticket-file").arg(ticket);
        command.args(["run", "done", "--quiet", "--", "true"]);
        run(command);
        if done == 100 || done % count.div_ceil(20) == 0 {
            println!("after {done}: {:.1?} MiB", memory(voters));
        }
    }
}

fn main() {
    let requested: Vec<usize> = std::env::args()
        .filter_map(|arg| arg.parse().ok())
        .collect();
    let counts = if requested.is_empty() {
        &COUNTS[..]
    } else {
        &requested
    };
    let directory = temp_dir();
    let (voters, ticket) = start_once(directory.path(), &[]);
    if std::env::args().any(|arg| arg == "--sequential") {
        return run_sequentially(directory.path(), &ticket, &voters, counts[0]);
    }
    let cpu_time = || proc::total_cpu_time(&voters.ids()).expect("the voters run");
    for count in counts {
        for is_one_name in [true, false] {
            let name = |n| format!("{count}-{}", if is_one_name { 0 } else { n + 1 });
            let before = cpu_time();
            let (codes, elapsed) =
                burst(directory.path(), &ticket, (0..*count).map(name).collect());
            let each = (cpu_time() - before) / *count as u32;
            let names = if is_one_name {
                "one name"
            } else {
                "distinct names"
            };
            println!(
                "{count}, {names}: {elapsed:.1?}, exit codes {codes:?}, voter CPU {each:.1?} each"
            );
        }
    }
}
