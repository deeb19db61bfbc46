//! Runs one seed: injects faults, heals the cluster, then checks liveness and the recorded history.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use super::client::{SharedState, lock_state};
use super::handle::{Handle, is_slot, open};
use super::overload::{self, Overload};
use super::plan::Plan;
use super::world::{RECOVERY_TIMEOUT, World, wait_until};
use super::{
    expiring_check, full_disks, lease_check, liveness, lost_disks, mixed_run, polls, slow, states,
    tasks, twins,
};
use crate::engine::raft::seed_elections;
use crate::testing::{Call, Checked, Outcome};
use crate::{Error, Network};

/// How long the nodes may take to connect and elect a leader after healing.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a decision may then take to reach every open handle.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long pending calls may then take to finish. Each also has its own deadline.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

thread_local! {
    /// The panics of this thread's run. They are collected because a panic ends only its own task.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// When this thread's run started.
    static STARTED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns the simulated time since this thread's run started.
pub(super) fn simulated_time() -> Duration {
    STARTED_AT
        .get()
        .map_or(Duration::ZERO, |started_at| started_at.elapsed())
}

/// The result of one run.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) seed: u64,
    /// The invariant violations, if any.
    pub(super) violations: Vec<String>,
    /// Digests of all delivered messages and of the client history.
    pub(super) digest: (u64, [u8; 32]),
    pub(super) counts: BTreeMap<&'static str, u64>,
    pub(super) history: String,
}

/// Runs a plan in its own runtime, whose clock advances only when all tasks are idle.
pub(super) fn run(plan: &Plan) -> Report {
    install_panic_hook();
    PANICS.take();
    states::begin();
    polls::reset(plan.seed);
    seed_elections(plan.seed);
    let seed = tokio::runtime::RngSeed::from_bytes(&plan.seed.to_le_bytes());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(seed)
        .on_before_task_poll(polls::before_poll)
        .build()
        .expect("a current-thread runtime needs no resources");
    let mut report = runtime.block_on(simulate(plan));
    // Include panics during the final shutdown.
    report.violations.extend(PANICS.take());

    let findings = states::finish();
    report.violations.extend(findings.violations);
    report.counts.extend(findings.counts);
    report
}

fn install_panic_hook() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            // On a thread without a run, the list is never read.
            let _ = PANICS.try_with(|panics| panics.borrow_mut().push(format!("panic: {info}")));
            previous_hook(info);
        }));
    });
}

async fn simulate(plan: &Plan) -> Report {
    let mut world = World::new(plan);
    STARTED_AT.set(Some(world.started_at));
    let outcome = run_scenario(&mut world).await;
    expiring_check::check_history(&mut world);
    let (mixed_violations, mixed_counts) = world.ledger.take_results();
    world.violations.extend(mixed_violations);
    world.counts.extend(mixed_counts);
    let verdict = lock_state(&world.state).history.check();
    let errors = [
        verdict.as_ref().err().map(ToString::to_string),
        outcome.err(),
    ];
    let violations = collect_violations(&mut world, errors).await;
    let history = std::mem::take(&mut lock_state(&world.state).history);
    for violation in &violations {
        tracing::error!(target: "simulation", violation);
    }
    let mut counts = std::mem::take(&mut world.counts);
    let net = world.net.counts();
    let (canceled_calls, started, succeeded, opened, acquired, gained) = {
        let shared = lock_state(&world.state);
        let succeeded = shared
            .started
            .values()
            .filter(|task| task.has_succeeded)
            .count();
        let acquired = shared.leases.acquired;
        let gained = shared.leases.gained;
        let canceled_calls = shared.canceled_calls;
        let started = shared.started.len();
        (
            canceled_calls,
            started,
            succeeded,
            shared.opened,
            acquired,
            gained,
        )
    };
    counts.extend([
        ("steps", world.steps() + history.len() as u64),
        ("messages", net.delivered),
        ("messages dropped", net.dropped),
        ("messages lost", net.lost),
        ("requests doubled", net.doubled),
        ("messages reordered", net.reordered),
        ("simulated seconds", world.started_at.elapsed().as_secs()),
        ("calls given up", canceled_calls),
        ("tasks started", started as u64),
        ("tasks ended", succeeded as u64),
        ("handles opened", u64::from(opened)),
        ("leases acquired", acquired),
        ("slots gained", gained),
    ]);
    #[cfg(feature = "jobs")]
    counts.insert("ticks started", lock_state(&world.state).ticks.len() as u64);
    counts.append(&mut lock_state(&world.state).reservations.counts);
    for voter in &world.voters {
        for (label, times) in voter.disk.losses() {
            *counts.entry(label).or_default() += times;
        }
    }
    counts.extend(history_counts(&verdict.unwrap_or_default()));
    let report = Report {
        seed: plan.seed,
        digest: (world.net.history(), history.digest()),
        counts,
        history: if violations.is_empty() {
            String::new()
        } else {
            history.to_lines()
        },
        violations,
    };
    world.shutdown().await;
    report
}

/// Returns the violations of a run, except those that an undetectable rollback excuses.
async fn collect_violations(world: &mut World, errors: [Option<String>; 2]) -> Vec<String> {
    // A workload panics at a result that no history explains. Nothing excuses the library's panics.
    let is_workload = |panic: &String| panic.contains("panicked at src/simulation");
    let (mut violations, panics): (Vec<_>, Vec<_>) =
        PANICS.take().into_iter().partition(is_workload);
    violations.extend(errors.into_iter().flatten());
    violations.append(&mut lock_state(&world.state).violations);
    violations.append(&mut world.violations);
    if world.is_excused && !violations.is_empty() {
        tracing::info!(target: "simulation", ?violations, "excused");
        world.count("history excused");
        violations = Vec::from_iter(world.check_agreement().await.err());
        PANICS.with_borrow_mut(|panics| panics.retain(|panic| !is_workload(panic)));
    }
    violations.extend(panics.into_iter().chain(PANICS.take()));
    violations
}

fn history_counts(checked: &Checked) -> [(&'static str, u64); 7] {
    [
        ("operations", checked.operations),
        ("acknowledged", checked.acknowledged),
        ("unclear", checked.unclear),
        ("won", checked.won),
        ("lost", checked.lost),
        ("observations", checked.observations),
        ("cells decided", checked.cells_decided),
    ]
}

/// Injects faults until the step budget is used up, then heals the cluster and checks that it
/// recovers.
async fn run_scenario(world: &mut World) -> Result<(), String> {
    world.start_cluster().await?;
    if !world.plan.has_bootstrap_faults
        && !wait_until(CONVERGE_TIMEOUT, || world.has_converged()).await
    {
        return Err(format!(
            "the cluster did not bootstrap: {}",
            world.describe()
        ));
    }
    world.add_cell();
    if world.plan.has_overload {
        world.is_bootstrapped = true;
        overload::check(world, Overload::from_seed(world.plan.seed)).await?;
    }
    if world.plan.has_lasting_faults {
        liveness::check(world).await?;
    }
    if world.plan.loses_disks {
        lost_disks::check(world).await?;
    }
    if world.plan.renames_types {
        twins::check(world).await?;
    }
    if world.plan.fills_disks {
        full_disks::check(world).await?;
    }
    if let Some(mix) = world.plan.mix.clone() {
        mixed_run::play_episodes(world, &mix).await?;
    }
    while world.steps() < world.plan.steps && !has_panicked() && world.violations.is_empty() {
        let interval_ms = world.plan.fault_interval_ms >> world.rng.random_range(0..6);
        world.sleep_random(interval_ms).await;
        world.reap_stopped_voters();
        world.is_bootstrapped |= world.has_converged();
        world.collect_changes();
        if let Some(violation) = world.check_empty_disks() {
            return Err(violation);
        }
        if world.with_probability(0.5) {
            world.add_cell();
        }
        if let Some(clocks) = world.plan.expiry
            && world.with_probability(0.2)
        {
            world.disturb_clocks(clocks);
        }
        if world.plan.has_reservations && world.with_probability(0.1) {
            world.cut_off_holder().await;
        }
        world.inject_fault().await?;
    }
    if has_panicked() || !world.violations.is_empty() {
        return Ok(());
    }
    tracing::info!(target: "simulation", "healed");
    world.heal().await?;
    check_recovery(world).await
}

fn has_panicked() -> bool {
    PANICS.with_borrow(|panics| !panics.is_empty())
}

/// Checks liveness after healing: the nodes converge, every decision propagates, every call
/// finishes, and all nodes read the same values.
async fn check_recovery(world: &mut World) -> Result<(), String> {
    if world.plan.changes_members {
        if !world.is_bootstrapped && !wait_until(CONVERGE_TIMEOUT, || world.has_converged()).await {
            return Err(format!(
                "the cluster did not bootstrap: {}",
                world.describe()
            ));
        }
        world.is_bootstrapped = true;
        world.repair().await?;
    }
    if world.plan.slow.is_some() {
        wait_for_convergence(world).await?;
        tracing::info!(target: "simulation", "converged while slow");
        slow::check(world).await?;
    }
    lock_state(&world.state).stopped = true;
    wait_for_convergence(world).await?;
    tracing::info!(target: "simulation", "converged");
    lease_check::check(world).await?;
    // Check propagation before any further call could trigger it.
    let decided = lock_state(&world.state).history.decided();
    wait_for_propagation(world, &decided).await?;
    tracing::info!(target: "simulation", "decisions propagated");
    let networks = world.networks();
    let cells = lock_state(&world.state).cells;
    // Write every cell, rotating through the nodes. A quorum is up, so each write must be
    // acknowledged.
    let writes = (0..cells).map(|cell| {
        let network = &networks[cell as usize % networks.len()];
        write(&world.state, open(network, cell), cell)
    });
    let written = futures::future::join_all(writes).await;
    written.into_iter().collect::<Result<(), String>>()?;
    tracing::info!(target: "simulation", "written");
    if !wait_until(RECOVERY_TIMEOUT, || networks.iter().all(Network::can_write)).await {
        return Err(format!(
            "a node is not serving after healing: {}",
            world.describe()
        ));
    }
    wait_for_propagation(world, &(0..cells).collect()).await?;
    if tokio::time::timeout(DRAIN_TIMEOUT, world.wait_for_clients())
        .await
        .is_err()
    {
        return Err("a call did not finish after healing".into());
    }
    tracing::info!(target: "simulation", "clients finished");
    for network in &networks {
        let reads = (0..cells).map(|cell| read(&world.state, open(network, cell), cell));
        let results = futures::future::join_all(reads).await;
        results.into_iter().collect::<Result<(), String>>()?;
        tasks::check(&world.state, network).await?;
        #[cfg(feature = "jobs")]
        if world.plan.has_jobs {
            super::jobs::check(&world.state, network).await?;
        }
    }
    if world.plan.expiry.is_some() {
        expiring_check::check_recovery(world).await?;
    }
    if world.plan.mix.is_some() {
        mixed_run::check_end(world).await;
    }
    Ok(())
}

async fn wait_for_convergence(world: &World) -> Result<(), String> {
    if wait_until(CONVERGE_TIMEOUT, || world.has_converged()).await {
        return Ok(());
    }
    let status = world.describe();
    Err(format!("the nodes did not converge in time: {status}"))
}

/// Waits until every open handle and change stream has seen the `decided` cells.
async fn wait_for_propagation(world: &World, decided: &BTreeSet<u32>) -> Result<(), String> {
    let find_stale = || {
        let shared = lock_state(&world.state);
        let is_empty = |handle: &Handle| matches!(handle, Handle::Cell(cell) if cell.is_none());
        let mut cells = shared.watched.iter();
        let cell = cells.find(|((_, cell), handle)| decided.contains(cell) && is_empty(handle));
        if let Some(((incarnation, cell), _)) = cell {
            return Some(format!(
                "a handle of incarnation {incarnation} on cell {cell}"
            ));
        }
        let slots: BTreeSet<u32> = decided.iter().copied().filter(|c| is_slot(*c)).collect();
        let mut streams = shared.streams.iter();
        streams.find_map(|(incarnation, progress)| {
            let missed = slots.difference(&progress.slots).next()?;
            Some(format!(
                "a stream of incarnation {incarnation}, slot {missed}"
            ))
        })
    };
    if wait_until(PROPAGATION_TIMEOUT, || find_stale().is_none()).await {
        Ok(())
    } else {
        Err(format!(
            "a decision did not propagate in time: {}; {}",
            find_stale().unwrap_or_default(),
            world.describe()
        ))
    }
}

/// Writes a cell, retrying until the write is acknowledged.
async fn write(state: &SharedState, handle: Handle, cell: u32) -> Result<(), String> {
    let value;
    let op = {
        let mut shared = lock_state(state);
        value = shared.next_value();
        let client = shared.next_client();
        shared.history.invoke(client, cell, Call::Write(value))
    };
    let written = tokio::time::timeout(RECOVERY_TIMEOUT, async {
        loop {
            // Every retry proposes the same value, so the history can treat them as one write.
            match handle.write(value).await {
                Ok(version) => return Ok(version),
                Err(Error::Offline(_)) => {}
                Err(error) => return Err(error),
            }
        }
    });
    let Ok(Ok(version)) = written.await else {
        return Err(format!("cell {cell} cannot be written after healing"));
    };
    lock_state(state)
        .history
        .finish(op, Outcome::Acknowledged { version });
    Ok(())
}

async fn read(state: &SharedState, handle: Handle, cell: u32) -> Result<(), String> {
    let op = {
        let mut shared = lock_state(state);
        let client = shared.next_client();
        shared.history.invoke(client, cell, Call::ReadLinearizable)
    };
    let Ok(value) = handle.read_linearizable().await else {
        return Err(format!("cell {cell} cannot be read after healing"));
    };
    let outcome = handle.observation(value);
    lock_state(state).history.finish(op, outcome);
    Ok(())
}
