//! raft-once beside etcd, hiqlite and Redis: one machine, one run.
//!
//! ```console
//! $ cargo run --release --manifest-path benches/peers/Cargo.toml
//! ```
//!
//! It prints a Markdown report. Every server is a separate process; the nodes of raft-once and
//! hiqlite are child processes of this same program. Systems take turns in rounds, so that other
//! load on the machine affects all alike. Everything runs in a private network namespace if one can
//! be created.
//!
//! `workloads/` defines the measurements, `systems/` starts and drives each system, `ours.rs` has
//! the calls into raft-once, and `report/` formats the results.

mod baseline;
mod busy;
mod child;
mod footprint;
mod host;
mod http;
mod isolation;
mod options;
mod ours;
mod plan;
mod prober;
mod report;
mod run;
mod systems;
mod worker;
mod workloads;
mod zone;

// Shared with benches/calls.
#[path = "../../harness/format.rs"]
mod format;
#[path = "../../harness/load.rs"]
mod load;
#[path = "../../harness/ports.rs"]
mod ports;
#[path = "../../harness/proc.rs"]
mod proc;
#[allow(dead_code, reason = "some methods serve only benches/calls")]
#[path = "../../harness/samples.rs"]
mod samples;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::signal::unix::{SignalKind, signal};

use options::Options;
use report::section::{self, Section};
use report::{chart, machine};
use run::Run;
use systems::{Available, voter};

/// The limits for one workload and for all, at twice their usual duration.
const TIME_LIMIT: Duration = Duration::from_secs(600);
const TIME_LIMIT_OF_ALL: Duration = Duration::from_secs(2_700);
const TIME_LIMIT_OF_QUICK: Duration = Duration::from_secs(120);
/// The limit for a workload whose size or duration an option sets.
const TIME_LIMIT_OF_CUSTOM: Duration = Duration::from_secs(3 * 3_600);

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match begin(args) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("failed: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn begin(mut args: Vec<String>) -> Result<ExitCode> {
    let runtime = tokio::runtime::Runtime::new()?;
    match args.first().map(String::as_str) {
        Some(voter::SUBCOMMAND) => runtime.block_on(voter::run(&args[1..]))?,
        Some(voter::OBSERVER_SUBCOMMAND) => runtime.block_on(voter::run_observer(&args[1..]))?,
        #[cfg(feature = "hiqlite")]
        Some(systems::hiqlite::SUBCOMMAND) => {
            runtime.block_on(systems::hiqlite_node::run(&args[1..]))?
        }
        first => {
            let isolated = first == Some(isolation::FLAG);
            if isolated {
                args.remove(0);
            }
            let options = Options::parse(&args)?;
            if options.help {
                print!("{}", options::HELP);
                return Ok(ExitCode::SUCCESS);
            }
            if !isolated {
                isolation::enter(&args)?;
            }
            let code = runtime.block_on(until_interrupted(&options, isolated));
            // Tasks may still be waiting for a server that was killed.
            runtime.shutdown_background();
            return code;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Measures until done or interrupted. Either way, all servers and their data are gone afterward.
async fn until_interrupted(options: &Options, isolated: bool) -> Result<ExitCode> {
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        done = measure(options, isolated) => done,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        _ = terminated.recv() => bail!("terminated"),
    }
}

async fn measure(options: &Options, isolated: bool) -> Result<ExitCode> {
    ensure!(
        options.quick || !cfg!(debug_assertions),
        "the results of a debug build are meaningless: use --release"
    );
    let start = Instant::now();
    let mut run = Run::new(options.plan(), Available::detect(isolated)?)?;
    if let Some(program) = &options.baseline {
        compare_builds(options, &mut run, program).await?;
        return Ok(ExitCode::SUCCESS);
    }
    ensure!(
        options.chart.is_none() || run.available.etcd.is_some(),
        "--chart needs etcd; set ETCD to its path"
    );

    let mut report = String::new();
    let mut print = |block: String| {
        println!("{block}");
        report += &format!("{block}\n");
    };
    let conditions = machine::describe(run.data(), &run.available);
    print(conditions.to_markdown());

    let (mut headlines, mut failed) = (Vec::new(), false);
    for (workload, systems) in workloads::ALL {
        if !options.runs(workload) {
            continue;
        }
        for (system, reason) in &run.available.missing {
            if systems.contains(system) {
                eprintln!("{reason}");
            }
        }
        let since = Instant::now();
        eprint!("{workload} ... ");
        let limit = time_limit(options, workload, start.elapsed());
        let result = tokio::time::timeout(limit, perform(workload, &mut run)).await;
        let sections = match result.unwrap_or_else(|_| Err(anyhow!("not done in {limit:?}"))) {
            Ok(sections) if sections.is_empty() => {
                eprintln!("skipped");
                failed |= !options.only.is_empty();
                continue;
            }
            Ok(sections) => sections,
            Err(error) => {
                eprintln!("failed: {error:#}");
                failed = true;
                continue;
            }
        };
        eprintln!("{} s", since.elapsed().as_secs());
        for section in sections {
            print(section.to_markdown());
            headlines.extend(section.headlines);
        }
    }
    if !headlines.is_empty() {
        let summary = section::summary(&headlines);
        print(format!("## Summary\n\n{}", summary.to_markdown()));
    }
    if let Some(directory) = &options.out {
        std::fs::create_dir_all(directory)?;
        std::fs::write(directory.join("benchmarks.md"), report)?;
    }
    if let Some(file) = &options.chart {
        let svg = chart::draw(&headlines, &machine::caption(&conditions))?;
        std::fs::write(file, svg).with_context(|| format!("cannot write {}", file.display()))?;
    }

    Ok(if failed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

async fn compare_builds(options: &Options, run: &mut Run, program: &Path) -> Result<()> {
    for workload in options.baseline_workloads() {
        let is_zone = workload == "zone";
        ensure!(
            run.available.isolated || !is_zone,
            "zone needs a network namespace"
        );

        let table = baseline::compare(run, program, is_zone).await?;
        println!("{}", table.to_markdown());
    }
    Ok(())
}

fn time_limit(options: &Options, workload: &str, elapsed: Duration) -> Duration {
    if workload == "tails" || !options.sizes.is_empty() {
        TIME_LIMIT_OF_CUSTOM
    } else if options.quick {
        TIME_LIMIT_OF_QUICK.saturating_sub(elapsed)
    } else if options.only.is_empty() {
        TIME_LIMIT.min(TIME_LIMIT_OF_ALL.saturating_sub(elapsed))
    } else {
        TIME_LIMIT
    }
}

async fn perform(workload: &str, run: &mut Run) -> Result<Vec<Section>> {
    match workload {
        "loopback" => workloads::native::on_loopback(run).await,
        "zone" => workloads::native::in_a_zone(run).await,
        "http" => workloads::http::measure(run).await,
        "footprint" => workloads::footprint::measure(run).await,
        "expiring" => workloads::expiring::measure(run).await,
        "idempotency" => workloads::idempotency::measure(run).await,
        "tails" => workloads::tails::measure(run).await,
        "overload" => workloads::overload::measure(run).await,
        "claims" => workloads::claims::measure(run).await,
        "failover" => workloads::failover::measure(run).await,
        "outage" => workloads::outage::measure(run).await,
        _ => bail!("{workload}: no such workload"),
    }
}
