//! One seed from its beginning to its verdict.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use super::client::{Board, on};
use super::handle::{Handle, is_slot, open};
use super::plan::Plan;
use super::world::{RECOVER, World, until};
use super::{lease_check, polls, slow, tasks};
use crate::Error;
use crate::engine::raft::seed_elections;
use crate::testing::{Call, Checked, Outcome};

/// How long the nodes may take to find each other once all is well.
const MEET: Duration = Duration::from_secs(30);

/// How long it may take then until everybody who keeps a handle open knows what is decided.
const TELL: Duration = Duration::from_secs(10);

/// How long calls may take to end then; each has a deadline of its own.
const END: Duration = Duration::from_secs(30);

thread_local! {
    /// The panics of this thread's run: a panic in a task ends the task alone.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// When this thread's run began.
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// How long this thread's run has lasted, by its own clock.
pub(super) fn simulated_time() -> Duration {
    BEGAN.get().map_or(Duration::ZERO, |began| began.elapsed())
}

/// What a run has played and found.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) seed: u64,
    /// What was found to be wrong.
    pub(super) wrong: Vec<String>,
    /// Of all messages that were delivered, and of all that clients did and saw.
    pub(super) digest: (u64, [u8; 32]),
    pub(super) counts: BTreeMap<&'static str, u64>,
    pub(super) history: String,
}

/// Runs a plan to its end in a runtime of its own, whose time goes on when nothing else does.
pub(super) fn run(plan: &Plan) -> Report {
    note_panics();
    PANICS.take();
    polls::reset(plan.seed);
    seed_elections(plan.seed);
    let seed = tokio::runtime::RngSeed::from_bytes(&plan.seed.to_le_bytes());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(seed)
        .on_before_task_poll(polls::before_poll)
        .build()
        .expect("a runtime of one thread needs nothing");
    let mut report = runtime.block_on(play(plan));
    // Those of the last shutdown.
    report.wrong.extend(PANICS.take());
    report
}

fn note_panics() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            // Panics of threads without a run are nobody's violation; the list is never read.
            let _ = PANICS.try_with(|panics| panics.borrow_mut().push(format!("panic: {info}")));
            before(info);
        }));
    });
}

async fn play(plan: &Plan) -> Report {
    let mut world = World::new(plan);
    BEGAN.set(Some(world.began));
    let played = act(&mut world).await;
    let history = std::mem::take(&mut on(&world.board).history);
    let judged = history.check();
    let mut wrong = PANICS.take();
    wrong.extend(judged.as_ref().err().map(ToString::to_string));
    wrong.append(&mut on(&world.board).wrong);
    wrong.append(&mut world.wrong);
    wrong.extend(played.err());
    for wrong in &wrong {
        tracing::error!(target: "simulation", wrong);
    }
    let mut counts = std::mem::take(&mut world.counts);
    let net = world.net.counts();
    let (given_up, started, ended, opened, acquired, gained) = {
        let shared = on(&world.board);
        let ended = shared.started.values().filter(|task| task.has_succeeded);
        let ended = ended.count();
        let (acquired, gained) = (shared.held.acquired, shared.held.gained);
        let (given_up, started) = (shared.given_up, shared.started.len());
        (given_up, started, ended, shared.opened, acquired, gained)
    };
    counts.extend([
        ("steps", world.steps() + history.len() as u64),
        ("messages", net.delivered),
        ("messages dropped", net.dropped),
        ("messages lost", net.lost),
        ("requests doubled", net.doubled),
        ("messages reordered", net.reordered),
        ("simulated seconds", world.began.elapsed().as_secs()),
        ("calls given up", given_up),
        ("tasks started", started as u64),
        ("tasks ended", ended as u64),
        ("handles opened", u64::from(opened)),
        ("leases acquired", acquired),
        ("slots gained", gained),
    ]);
    #[cfg(feature = "jobs")]
    counts.insert("ticks started", on(&world.board).ticks.len() as u64);
    for voter in &world.voters {
        for (what, times) in voter.disk.losses() {
            *counts.entry(what).or_default() += times;
        }
    }
    counts.extend(counted(&judged.unwrap_or_default()));
    let report = Report {
        seed: plan.seed,
        digest: (world.net.history(), history.digest()),
        counts,
        history: if wrong.is_empty() {
            String::new()
        } else {
            history.to_lines()
        },
        wrong,
    };
    world.end().await;
    report
}

fn counted(checked: &Checked) -> [(&'static str, u64); 7] {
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

/// Faults until there were enough steps, then none until all is well again. What is not.
async fn act(world: &mut World) -> Result<(), String> {
    for n in 0..world.plan.voters {
        world.power_up(n).await?;
    }
    if !world.plan.rough_start && !until(MEET, || world.has_met()).await {
        return Err(format!("the network does not begin: {}", world.describe()));
    }
    world.grow();
    while world.steps() < world.plan.steps && !has_panicked() && world.wrong.is_empty() {
        let calm_ms = world.plan.calm_ms >> world.chance.random_range(0..6);
        world.pass(calm_ms).await;
        world.end_failed();
        world.has_begun |= world.has_met();
        world.note_changes();
        if let Some(stranger) = world.find_stranger() {
            return Err(stranger);
        }
        if world.chance_of(0.5) {
            world.grow();
        }
        world.fault().await?;
    }
    if has_panicked() || !world.wrong.is_empty() {
        return Ok(());
    }
    tracing::info!(target: "simulation", "healed");
    world.heal().await?;
    settle(world).await
}

fn has_panicked() -> bool {
    PANICS.with_borrow(|panics| !panics.is_empty())
}

/// All is well: the nodes find each other, everyone is told, every call ends, and everyone reads
/// the same.
async fn settle(world: &mut World) -> Result<(), String> {
    if world.plan.changes_members {
        if !world.has_begun && !until(MEET, || world.has_met()).await {
            return Err(format!("the network does not begin: {}", world.describe()));
        }
        world.has_begun = true;
        world.repair().await?;
    }
    if world.plan.slow.is_some() {
        meet(world).await?;
        tracing::info!(target: "simulation", "met while slow");
        slow::check(world).await?;
    }
    on(&world.board).stopped = true;
    meet(world).await?;
    tracing::info!(target: "simulation", "met");
    lease_check::check(world).await?;
    // Before any call that would bring it about.
    let decided = on(&world.board).history.decided();
    all_told(world, &decided).await?;
    tracing::info!(target: "simulation", "told");
    let networks = world.networks();
    let cells = on(&world.board).cells;
    // A write to each cell, from one node after another: a majority is up, so it is acknowledged.
    let writes = (0..cells).map(|cell| {
        let network = &networks[cell as usize % networks.len()];
        write(&world.board, open(network, cell), cell)
    });
    let written = futures::future::join_all(writes).await;
    written.into_iter().collect::<Result<(), String>>()?;
    tracing::info!(target: "simulation", "written");
    all_told(world, &(0..cells).collect()).await?;
    if tokio::time::timeout(END, world.clients_end())
        .await
        .is_err()
    {
        return Err("a call does not end although all is well".into());
    }
    tracing::info!(target: "simulation", "ended");
    for network in &networks {
        let reads = (0..cells).map(|cell| read(&world.board, open(network, cell), cell));
        let read = futures::future::join_all(reads).await;
        read.into_iter().collect::<Result<(), String>>()?;
        tasks::check(&world.board, network).await?;
        #[cfg(feature = "jobs")]
        if world.plan.has_jobs {
            super::jobs::check(&world.board, network).await?;
        }
    }
    Ok(())
}

async fn meet(world: &World) -> Result<(), String> {
    if until(MEET, || world.has_met()).await {
        return Ok(());
    }
    let found = world.describe();
    Err(format!("not all nodes found each other in time: {found}"))
}

/// Everybody who has kept a handle open on one of these cells, which are decided, learns the value.
async fn all_told(world: &World, decided: &BTreeSet<u32>) -> Result<(), String> {
    let untold = || {
        let shared = on(&world.board);
        let is_empty = |handle: &Handle| matches!(handle, Handle::Cell(cell) if cell.is_none());
        let mut cells = shared.watched.iter();
        let cell = cells.find(|((_, cell), handle)| decided.contains(cell) && is_empty(handle));
        if let Some(((life, cell), _)) = cell {
            return Some(format!("a handle of life {life} on cell {cell}"));
        }
        let slots: BTreeSet<u32> = decided.iter().copied().filter(|c| is_slot(*c)).collect();
        let mut followed = shared.followed.iter();
        followed.find_map(|(life, followed)| {
            let missed = slots.difference(&followed.slots).next()?;
            Some(format!("a stream of life {life}, slot {missed}"))
        })
    };
    if until(TELL, || untold().is_none()).await {
        Ok(())
    } else {
        Err(format!(
            "not told of a decision in time: {}; {}",
            untold().unwrap_or_default(),
            world.describe()
        ))
    }
}

/// Writes until it is acknowledged.
async fn write(board: &Board, handle: Handle, cell: u32) -> Result<(), String> {
    let value;
    let op = {
        let mut shared = on(board);
        value = shared.next_value();
        let client = shared.next_client();
        shared.history.invoke(client, cell, Call::Write(value))
    };
    let written = tokio::time::timeout(RECOVER, async {
        loop {
            // It offers the same value: if any of its proposals wins, that is the value.
            match handle.write(value).await {
                Ok(version) => return Ok(version),
                Err(Error::Offline(_)) => {}
                Err(error) => return Err(error),
            }
        }
    });
    let Ok(Ok(version)) = written.await else {
        return Err(format!(
            "cell {cell} cannot be written although all is well"
        ));
    };
    on(board)
        .history
        .finish(op, Outcome::Acknowledged { version });
    Ok(())
}

async fn read(board: &Board, handle: Handle, cell: u32) -> Result<(), String> {
    let op = {
        let mut shared = on(board);
        let client = shared.next_client();
        shared.history.invoke(client, cell, Call::ReadLinearizable)
    };
    let Ok(value) = handle.read_linearizable().await else {
        return Err(format!("cell {cell} cannot be read although all is well"));
    };
    let saw = handle.saw(value);
    on(board).history.finish(op, saw);
    Ok(())
}
