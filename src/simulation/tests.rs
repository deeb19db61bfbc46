//! The seeds of every test run, and how to run more.
//!
//! `RAFT_ONCE_SIM_SEEDS=100000` plays more seeds, `RAFT_ONCE_SIM_FIRST=17` begins with another one,
//! `RAFT_ONCE_SIM_STEPS=2000` makes runs shorter or longer.
//! `RUST_LOG=simulation=info,raft_once=debug` tells all that happens, and at which simulated second.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing_subscriber::fmt::format::Writer;

use super::plan::Plan;
use super::run::{Report, run, simulated_time};

/// How many seeds are played unless it is said otherwise: without optimisation a few.
const SEEDS: u64 = if cfg!(debug_assertions) { 16 } else { 500 };

/// What must have happened at least in 16 seeds: about a third of what does. A fault that is never
/// injected proves nothing.
const LEAST: [(&str, u64); 32] = [
    ("acknowledged", 600),
    ("won", 15),
    ("lost", 600),
    ("cells decided", 60),
    ("tasks started", 25),
    ("tasks ended", 12),
    ("orderly restart", 3),
    ("held disk", 5),
    ("failing disk", 3),
    ("full disk", 3),
    ("power fails at a change", 10),
    ("leases acquired", 60),
    ("slots gained", 100),
    ("kill", 12),
    ("power cut", 14),
    ("died between two polls", 1),
    ("pages lost", 2),
    ("stopped by its disk", 6),
    ("pause", 14),
    ("slow disk", 10),
    ("isolate", 7),
    ("cut one way", 4),
    ("split", 6),
    ("requests doubled", 6),
    ("messages lost", 15),
    ("clock jump", 10),
    ("disk away", 1),
    ("old disk", 1),
    ("disk returned", 2),
    ("members changed", 5),
    ("observer joins", 5),
    ("slow failover", 1),
];

fn from_env(name: &str, default: u64) -> u64 {
    let set = std::env::var(name).ok();
    set.map_or(default, |set| set.parse().expect("a number"))
}

/// With `RUST_LOG` set, what happens is told on stderr.
fn say() {
    if std::env::var_os("RUST_LOG").is_some() {
        // A second test of this process finds it set.
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_writer(std::io::stderr)
            .with_timer(write_time as fn(&mut Writer<'_>) -> fmt::Result)
            .try_init();
    }
}

fn write_time(line: &mut Writer<'_>) -> fmt::Result {
    write!(line, "{:.3}", simulated_time().as_secs_f64())
}

fn plan(seed: u64) -> Plan {
    let mut plan = Plan::of(seed);
    plan.steps = from_env("RAFT_ONCE_SIM_STEPS", plan.steps);
    plan
}

/// What failed, in full.
fn describe(report: &Report) -> String {
    format!(
        "seed {}: {}\n{}\n(again: RAFT_ONCE_SIM_FIRST={} RAFT_ONCE_SIM_SEEDS=1)",
        report.seed,
        report.wrong.join("\n"),
        report.history,
        report.seed
    )
}

/// Does the same on each core. More runs at once would only take memory.
fn on_all_cores(work: impl Fn() + Sync) {
    let cores = std::thread::available_parallelism().map_or(2, |cores| cores.get());
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(&work);
        }
    });
}

#[test]
fn one_seed_gives_one_history() {
    say();
    for seed in 0..4 {
        let (first, second) = (run(&plan(seed)), run(&plan(seed)));
        assert_eq!(first.counts, second.counts, "seed {seed}");
        assert_eq!(first.digest, second.digest, "seed {seed}");
    }
}

/// Two operators name voters that were removed and still run, while the leader hands over.
#[test]
fn operators_who_ask_again_do_not_wake_each_other_in_seed_47381() {
    let report = run(&Plan::of(47_381));
    assert!(report.wrong.is_empty(), "{}", describe(&report));
}

/// An observer meets a network of one voter, and its calls give up one after the other.
#[test]
fn calls_that_give_up_do_not_hold_up_an_observer_in_seed_72756() {
    let report = run(&Plan::of(72_756));
    assert!(report.wrong.is_empty(), "{}", describe(&report));
}

/// A change of the voters needs longer than one request, because links and disks are slow.
#[test]
fn slow_cluster_is_repaired_in_seed_465() {
    let report = run(&Plan::of(465));
    assert!(report.wrong.is_empty(), "{}", describe(&report));
}

#[test]
fn no_mix_of_faults_breaks_a_promise() {
    play_seeds(plan, &LEAST);
}

#[cfg(feature = "jobs")]
#[test]
fn no_mix_of_faults_starts_a_tick_twice() {
    let with_jobs = |seed| Plan {
        has_jobs: true,
        ..plan(seed)
    };
    play_seeds(with_jobs, &[("ticks started", 16)]);
}

/// `least` is what must happen in 16 seeds.
fn play_seeds(plan: impl Fn(u64) -> Plan + Sync, least: &[(&str, u64)]) {
    say();
    let first = from_env("RAFT_ONCE_SIM_FIRST", 0);
    let seeds = from_env("RAFT_ONCE_SIM_SEEDS", SEEDS);
    let next = AtomicU64::new(first);
    let total: Mutex<BTreeMap<&'static str, u64>> = Mutex::default();
    let failed: Mutex<Vec<String>> = Mutex::default();
    on_all_cores(|| {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + seeds {
                return;
            }
            let report = run(&plan(seed));
            let (messages, history) = report.digest;
            let history = data_encoding::HEXLOWER.encode(&history);
            tracing::info!(target: "digest", seed, messages, %history);
            let mut total = total.lock().unwrap();
            for (what, times) in &report.counts {
                *total.entry(what).or_default() += times;
            }
            if !report.wrong.is_empty() {
                eprintln!("seed {seed}: {}", report.wrong.join("\n"));
                failed.lock().unwrap().push(describe(&report));
            }
        }
    });
    let (failed, total) = (failed.into_inner().unwrap(), total.into_inner().unwrap());
    eprintln!("{seeds} seeds: {total:#?}");
    assert!(
        failed.is_empty(),
        "{} failed, the first: {}",
        failed.len(),
        failed[0]
    );
    // A run that begins elsewhere plays one seed again, or a part of many.
    if first == 0 && seeds >= SEEDS {
        for (what, least) in least {
            let times = total.get(what).copied().unwrap_or_default();
            assert!(
                times >= least * seeds / 16,
                "{what}: {times} times in {seeds} seeds"
            );
        }
    }
}
