//! raft-once beside etcd, hiqlite, mosaik and Redis: one machine, one run.
//!
//! ```console
//! $ cargo run --release --manifest-path benches/peers/Cargo.toml
//! ```
//!
//! It writes `docs/benchmarks.md` and its charts. Every server is a separate process; raft-once's
//! voters and mosaik's nodes are this program again. Systems take turns in rounds, so that other
//! load on the machine affects all alike. Everything runs in a private network namespace if one can
//! be created.
//!
//! `workloads/` defines the measurements, `systems/` starts and drives each system, `ours.rs` has
//! the calls into raft-once, and `report/` writes the page.

#![cfg_attr(
    not(feature = "mosaik"),
    allow(
        dead_code,
        unused_imports,
        unused_mut,
        reason = "what is asked of mosaik"
    )
)]

mod baseline;
mod busy;
mod child;
mod driven;
mod footprint;
mod hosts;
mod http;
mod isolation;
mod load;
mod options;
mod ours;
mod plan;
mod ports;
mod prober;
mod proc;
mod report;
mod run;
mod samples;
mod surge;
mod systems;
mod workloads;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use tokio::signal::unix::{SignalKind, signal};

use options::Options;
use report::machine;
use report::page::Block;
use report::section::Section;
use run::Run;
use systems::{Available, voter};

/// Of one workload, and of all together: twice what they take.
const TIME_LIMIT: Duration = Duration::from_secs(600);
const TIME_LIMIT_OF_ALL: Duration = Duration::from_secs(2_700);
/// Of `--quick`.
const TIME_LIMIT_OF_QUICK: Duration = Duration::from_secs(120);
/// Of one workload whose size or duration an option sets.
const TIME_LIMIT_OF_CUSTOM: Duration = Duration::from_secs(2 * 3_600);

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
        Some(voter::WORD) => runtime.block_on(voter::run(&args[1..]))?,
        Some(voter::OBSERVER_WORD) => runtime.block_on(voter::run_observer(&args[1..]))?,
        #[cfg(feature = "hiqlite")]
        Some(systems::hiqlite::WORD) => runtime.block_on(systems::hiqlite::run(&args[1..]))?,
        #[cfg(feature = "mosaik")]
        Some(systems::mosaik_node::NODE) => {
            runtime.block_on(systems::mosaik_node::run_node(&args[1..]))?;
        }
        #[cfg(feature = "mosaik")]
        Some(systems::mosaik_node::RELAY) => runtime.block_on(systems::mosaik_node::run_relay())?,
        first => {
            let isolated = first == Some(isolation::WORD);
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
            // Whatever still waits for a server that is gone.
            runtime.shutdown_background();
            return code;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Whatever way it ends, its processes and its data are gone when this returns.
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
        "figures of a debug build mean nothing: use --release"
    );
    let start = Instant::now();
    let mut run = Run::new(options.plan(), Available::look(isolated)?)?;
    if let Some(program) = &options.baseline {
        for workload in options.baseline_workloads() {
            ensure!(
                isolated || workload != "zone",
                "zone needs a network namespace"
            );
            let table = baseline::compare(&mut run, program, workload == "zone").await?;
            println!("{}", table.to_markdown());
        }
        return Ok(ExitCode::SUCCESS);
    }
    let machine = machine::describe(run.data(), &run.available);
    let folder = options.folder()?;
    let mut failed = false;
    for (workload, systems) in workloads::ALL {
        if !options.runs(workload) {
            continue;
        }
        let missing = run.available.missing.iter();
        let missing = missing.filter(|(system, _)| systems.contains(system));
        let mut missing: Vec<String> = missing.map(|(_, why)| why.clone()).collect();
        for why in &missing {
            eprintln!("{why}");
        }
        let since = Instant::now();
        eprint!("{workload} ... ");
        let limit = time_limit(options, workload, start.elapsed());
        let found = tokio::time::timeout(limit, perform(workload, &mut run)).await;
        // A workload that fails or is skipped leaves its part of the page as it is.
        let sections = match found.unwrap_or_else(|_| Err(anyhow!("not done in {limit:?}"))) {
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
        for gap in sections.iter().flat_map(|section| &section.gaps) {
            eprintln!("  {gap}");
            // The page names what is missing; the error stays in the log.
            missing.push(gap.split(": ").next().unwrap_or_default().to_owned());
        }
        let block = Block {
            workload,
            sections,
            missing,
            machine: [machine.clone(), machine::systems(systems, &run.available)].concat(),
            command: options.command(workload),
            seconds: since.elapsed().as_secs(),
        };
        println!("{}", block.to_markdown());
        block.write(&folder)?;
    }
    eprintln!("results are in {}", folder.join("benchmarks.md").display());
    Ok(if failed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

fn time_limit(options: &Options, workload: &str, elapsed: Duration) -> Duration {
    if workload == "steady" {
        let steady = options.plan().steady;
        2 * steady.interval * steady.intervals + TIME_LIMIT
    } else if !options.sizes.is_empty() {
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
        "burst" => workloads::burst::measure(run).await,
        "overload" => workloads::overload::measure(run).await,
        "concurrency" => workloads::concurrency::measure(run).await,
        "steady" => workloads::steady::measure(run).await,
        "claims" => workloads::claims::measure(run).await,
        "idle" => workloads::idle::measure(run).await,
        "failover" => workloads::failover::measure(run).await,
        "slots" => workloads::slots::measure(run).await,
        "reads" => workloads::reads::measure(run).await,
        "many" => workloads::many::measure(run).await,
        "opening" => workloads::opening::measure(run).await,
        _ => bail!("{workload}: no such workload"),
    }
}
