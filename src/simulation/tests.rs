//! Runs the simulation over a range of seeds.
//!
//! - `RAFT_ONCE_SIM_SEEDS=100000` sets the number of seeds.
//! - `RAFT_ONCE_SIM_FIRST=17` sets the first seed.
//! - `RAFT_ONCE_SIM_STEPS=2000` sets the length of each run.
//! - `RUST_LOG=simulation=info,raft_once=debug` logs every event with its simulated time.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing_subscriber::fmt::format::Writer;

use super::plan::Plan;
use super::run::{Report, run, simulated_time};

/// The default number of seeds, which is small in debug builds.
const SEEDS: u64 = if cfg!(debug_assertions) { 16 } else { 500 };

/// The minimum count of each event per 16 seeds, about a third of the usual count. A fault that is
/// never injected proves nothing.
const MIN_COVERAGE: [(&str, u64); 38] = [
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
    ("opens failed", 35),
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
    ("old disk", 8),
    ("old disk refused", 2),
    ("disk returned", 2),
    ("members changed", 5),
    ("observer joins", 5),
    ("slow failover", 1),
    ("quorums lost", 100),
    ("nodes refused", 2),
    ("errors checked", 500),
    ("readiness checked", 500),
];

/// The minimum counts per 16 seeds with an expiring map.
const MIN_EXPIRY_COVERAGE: [(&str, u64); 11] = [
    ("expiring entries", 200),
    ("expiring keys claimed again", 150),
    ("expiring keys seen vacant", 70),
    ("expiring keys initialized", 16),
    ("expiring waits ended", 120),
    ("expiring claims retried", 4),
    ("stale claims repeated", 4),
    ("late copies rejected", 90),
    ("leader's clock ahead", 20),
    ("leader's clock behind", 20),
    ("other voter's clock wrong", 60),
];

/// The minimum counts per 16 seeds with reservations.
const MIN_RESERVATION_COVERAGE: [(&str, u64); 5] = [
    ("reservations granted", 100),
    ("reservations committed", 30),
    ("reservations refused", 100),
    ("reservations canceled", 200),
    ("reservations overtaken", 2),
];

/// The minimum counts per 16 seeds with the mixed workload.
const MIN_MIX_COVERAGE: [(&str, u64); 8] = [
    ("nested calls", 1_000),
    ("mixed calls canceled", 300),
    ("retries after a failure", 30),
    ("runtimes stalled", 3),
    ("shutdowns under load", 5),
    ("shutdowns of all nodes", 1),
    ("voters stopped beside a quorum", 1),
    ("values computed during a shutdown", 300),
];

/// The minimum counts per 16 seeds of the liveness mode.
const MIN_LIVENESS_COVERAGE: [(&str, u64); 12] = [
    ("flapping quorum", 3),
    ("no descriptors", 1),
    ("hung file", 1),
    ("slow file", 1),
    ("one-way loss", 1),
    ("large messages lost", 1),
    ("repeated pauses", 1),
    ("burst on a slow link", 2),
    ("outage with one voter", 3),
    ("faults before the first election", 1),
    ("faults at the first election", 1),
    ("faults in a running cluster", 4),
];

/// The minimum counts per 16 seeds with lost disks.
const MIN_LOST_DISK_COVERAGE: [(&str, u64); 6] = [
    ("all disks lost", 5),
    ("quorum of disks lost", 2),
    ("disk mounted late", 2),
    ("disk replaced automatically", 2),
    ("disk replaced by the operator", 1),
    ("old disk returned", 1),
];

/// The minimum counts per 16 seeds with a renamed type.
const MIN_TWIN_COVERAGE: [(&str, u64); 1] = [("twins refused", 200)];

const MIN_FULL_DISK_COVERAGE: [(&str, u64); 5] = [
    ("commits of held reservations on full disks", 100),
    ("commits of lost reservations on full disks", 50),
    ("claims refused by full disks", 50),
    ("claims beside a minority of full disks", 16),
    ("reservations refused by full disks", 100),
];

fn from_env(name: &str, default: u64) -> u64 {
    let value = std::env::var(name).ok();
    value.map_or(default, |value| value.parse().expect("a number"))
}

/// Logs to stderr if `RUST_LOG` is set.
fn init_logging() {
    if std::env::var_os("RUST_LOG").is_some() {
        // This fails harmlessly if another test has already installed the subscriber.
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
    let mut plan = Plan::from_seed(seed);
    plan.steps = from_env("RAFT_ONCE_SIM_STEPS", plan.steps);
    plan
}

/// Formats a failed run with its history and the variables that reproduce it.
fn describe(report: &Report) -> String {
    format!(
        "seed {}: {}\n{}\n(again: RAFT_ONCE_SIM_FIRST={} RAFT_ONCE_SIM_SEEDS=1)",
        report.seed,
        report.violations.join("\n"),
        report.history,
        report.seed
    )
}

/// Runs `work` once per core. More concurrent runs would only use more memory.
fn on_all_cores(work: impl Fn() + Sync) {
    let cores = std::thread::available_parallelism().map_or(2, |cores| cores.get());
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(&work);
        }
    });
}

#[test]
fn same_seed_gives_same_history() {
    init_logging();
    for seed in 0..4 {
        let (first, second) = (run(&plan(seed)), run(&plan(seed)));
        assert_eq!(first.counts, second.counts, "seed {seed}");
        assert_eq!(first.digest, second.digest, "seed {seed}");
    }
}

/// Two operators name voters that were removed but still run, while leadership is being
/// transferred.
#[test]
fn retrying_operators_do_not_livelock_in_seed_47381() {
    let report = run(&Plan::from_seed(47_381));
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

/// An observer connects to a single-voter cluster, and its calls are canceled one after another.
#[test]
fn canceled_calls_do_not_stall_an_observer_in_seed_72756() {
    let report = run(&Plan::from_seed(72_756));
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

/// The only voter's disk is rolled back while an observer waits for a lock.
#[test]
fn waiter_does_not_spin_after_a_rollback_in_seed_2502() {
    let report = run(&Plan::from_seed(2_502));
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

/// A membership change outlasts one request because links and disks are slow.
#[test]
fn slow_cluster_is_repaired_in_seed_465() {
    let report = run(&Plan::from_seed(465));
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

/// An overdue entry is removed while the leader confirms its leadership for a read of that entry.
#[test]
fn lagging_voter_serves_no_expired_entry_in_seeds_5917_8417_and_9985() {
    for seed in [5_917, 8_417, 9_985] {
        let report = run(&Plan::from_seed(seed).with_expiry());
        assert!(report.violations.is_empty(), "{}", describe(&report));
    }
}

/// Two voters are to be added while one of the other three has lost its disk.
#[test]
fn lost_disk_is_replaced_before_the_cluster_grows_in_seed_756() {
    let report = run(&Plan::from_seed(756).with_reservations());
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

/// An observer crashes while a holder is cut off, and the next one gets its port.
#[test]
fn observer_on_the_port_of_a_crashed_one_converges_in_seed_378() {
    let report = run(&Plan::from_seed(378).with_reservations());
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

/// An election begins with a burst on the slowest link, whose requests then wait in their streams.
#[test]
fn abandoned_requests_do_not_starve_replication_in_seed_247() {
    let report = run(&Plan::from_seed(247).with_liveness());
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

/// A voter runs for 10 ms of each second. Some requests of an observer succeed in those moments,
/// while one of its handles keeps waiting.
#[test]
fn successful_requests_do_not_hide_an_outage_in_seed_312() {
    let report = run(&Plan::from_seed(312).with_liveness());
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

/// The reservations that share a session with a running initializer are released after the load.
#[test]
fn claims_recover_after_deferred_releases_in_seed_106() {
    let report = run(&Plan::from_seed(106).with_overload());
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

/// The sessions of a burst of HTTP reservations are still ending during the next burst.
#[test]
fn earlier_sessions_are_no_cost_of_a_burst_in_seed_1668() {
    let report = run(&Plan::from_seed(1_668).with_mix());
    assert!(report.violations.is_empty(), "{}", describe(&report));
}

#[test]
fn no_mix_of_faults_breaks_a_guarantee() {
    run_seeds(plan, 1, &MIN_COVERAGE);
}

#[cfg(feature = "jobs")]
#[test]
fn no_mix_of_faults_starts_a_tick_twice() {
    let with_jobs = |seed| Plan {
        has_jobs: true,
        ..plan(seed)
    };
    run_seeds(with_jobs, 1, &[("ticks started", 16)]);
}

#[test]
fn no_mix_of_faults_expires_an_entry_early() {
    run_seeds(|seed| plan(seed).with_expiry(), 2, &MIN_EXPIRY_COVERAGE);
}

#[test]
fn no_mix_of_faults_grants_a_key_twice() {
    let with_reservations = |seed| plan(seed).with_reservations();
    run_seeds(with_reservations, 2, &MIN_RESERVATION_COVERAGE);
}

#[test]
fn no_loss_of_disks_starts_a_second_cluster_or_needs_an_operator() {
    let with_lost_disks = |seed| Plan::from_seed(seed).with_lost_disks();
    run_seeds(with_lost_disks, 2, &MIN_LOST_DISK_COVERAGE);
}

#[test]
fn no_renamed_type_decides_a_second_cell() {
    let with_renamed_types = |seed| Plan::from_seed(seed).with_renamed_types();
    run_seeds(with_renamed_types, 4, &MIN_TWIN_COVERAGE);
}

#[test]
fn no_full_disk_refuses_work_that_has_begun() {
    let with_full_disks = |seed| Plan::from_seed(seed).with_full_disks();
    run_seeds(with_full_disks, 4, &MIN_FULL_DISK_COVERAGE);
}

#[test]
fn no_lasting_fault_stops_a_healthy_quorum() {
    let with_liveness = |seed| Plan::from_seed(seed).with_liveness();
    run_seeds(with_liveness, 1, &MIN_LIVENESS_COVERAGE);
}

#[test]
fn no_overload_collapses_the_cluster() {
    let with_overload = |seed| Plan::from_seed(seed).with_overload();
    // These runs are long, so only an unoptimized build's few seeds are not reduced further.
    let divisor = if cfg!(debug_assertions) { 2 } else { 10 };
    run_seeds(with_overload, divisor, &[]);
}

#[test]
fn no_mix_of_calls_loses_work_or_leaves_anything_behind() {
    // These runs are as long as those with overload.
    let divisor = if cfg!(debug_assertions) { 3 } else { 10 };
    run_seeds(
        |seed| Plan::from_seed(seed).with_mix(),
        divisor,
        &MIN_MIX_COVERAGE,
    );
}

/// Runs the configured number of seeds, divided by `divisor`, in parallel. `min_coverage` lists the
/// minimum event counts per 16 seeds.
fn run_seeds(plan: impl Fn(u64) -> Plan + Sync, divisor: u64, min_coverage: &[(&str, u64)]) {
    init_logging();
    let first = from_env("RAFT_ONCE_SIM_FIRST", 0);
    let seeds = from_env("RAFT_ONCE_SIM_SEEDS", SEEDS).div_ceil(divisor);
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
            for (label, times) in &report.counts {
                *total.entry(label).or_default() += times;
            }
            if !report.violations.is_empty() {
                eprintln!("seed {seed}: {}", report.violations.join("\n"));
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
    // Skip the coverage check when replaying one seed or running one shard of many.
    if first == 0 && seeds >= SEEDS / divisor {
        for (label, min_count) in min_coverage {
            let times = total.get(label).copied().unwrap_or_default();
            assert!(
                times >= min_count * seeds / 16,
                "{label}: {times} times in {seeds} seeds"
            );
        }
    }
}
