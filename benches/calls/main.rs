//! The cost of every call that does work, through each interface that offers it, at a usual size
//! and at a large one: `cargo bench -p calls [-- SUBJECT[/CALL]...]`.
//!
//! A [subject](subjects) fills a new [cluster] to a size and then times its [rows](row) there. The
//! [table] compares each row's CPU time with that of a plain claim, and with its own at the other
//! size. CONTRIBUTING.md says how to read it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use bench::Bench;
use subjects::{SUBJECTS, Subject};
use table::Table;

mod bench;
mod cluster;
#[path = "../harness/mod.rs"]
mod harness;
mod inputs;
mod meter;
mod row;
mod subjects;
mod table;

/// How long a subject may take at one size, with its setup and all its rows.
const SUBJECT_TIMEOUT: Duration = Duration::from_secs(120);

// One thread, so that a caller pays for no handover between its own threads.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    let seed = match std::env::var("BENCH_SEED") {
        Ok(text) => text.parse()?,
        Err(_) => rand::random(),
    };
    let filters: Vec<String> = std::env::args()
        .skip(1)
        .filter(|argument| !argument.starts_with("--"))
        .collect();

    let mut table = Table::default();
    for subject in SUBJECTS {
        let calls = selected_calls(subject, &filters);
        if calls.is_empty() {
            continue;
        }

        for size in subject.sizes {
            let start = Instant::now();
            let bench = Bench::start(seed, size, calls.clone()).await?;
            table.add_unit(bench.plain_claim().await?);

            let run = tokio::time::timeout(SUBJECT_TIMEOUT, (subject.run)(&bench)).await;
            let result = run.unwrap_or_else(|_| Err(anyhow!("over {SUBJECT_TIMEOUT:?}")));
            table.add(subject, size, bench.stop().await, result);

            let (name, unit) = (subject.name, subject.unit);
            eprintln!("{name}, {size} {unit}: {:.1?}", start.elapsed());
        }
    }

    table.print(seed);
    Ok(ExitCode::from(u8::from(table.has_failures())))
}

/// Returns what follows the slash in each filter that selects `subject`.
fn selected_calls(subject: &Subject, filters: &[String]) -> Vec<String> {
    if filters.is_empty() {
        return vec![String::new()];
    }

    filters
        .iter()
        .map(|filter| filter.split_once('/').unwrap_or((filter, "")))
        .filter(|(name, _)| subject.name.starts_with(name))
        .map(|(_, call)| call.to_owned())
        .collect()
}
