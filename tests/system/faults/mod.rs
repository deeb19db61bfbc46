//! Faults on real processes: voters and observers are killed, paused, cut off, moved, left without
//! space, and die at a change of their disk, while clients run on all of them. After each round all
//! nodes must work again. At the end, two judges look at what the clients saw, and at who relied on
//! which lease.
//!
//! ```text
//! RAFT_ONCE_FAULT_ROUNDS=200 cargo test --all-features --test system processes_die -- --nocapture
//! ```
//!
//! `RAFT_ONCE_FAULT_SEED` draws other faults. What the processes make of them depends on the
//! machine.

pub mod client;
mod fault;
mod judge;
mod lab;
mod leases;
mod run;

use std::path::PathBuf;
use std::sync::Mutex;

use fault::{DECK, Deck, Kind};
use lab::Lab;
use raft_once::testing::Checked;
use run::Run;

use crate::support::once::Build;

/// Each network sees so many rounds, and has 3 and 5 voters in turn.
const ROUNDS_A_LIFE: usize = 8;

const OBSERVERS: usize = 1;

const ROUNDS: &str = "RAFT_ONCE_FAULT_ROUNDS";

fn variable(name: &str, default: usize) -> usize {
    let text = std::env::var(name);
    text.map_or(default, |text| {
        text.parse().expect("the variable is a number")
    })
}

fn run(rounds: usize, kinds: &[Kind], in_spaces: bool, old: Option<PathBuf>) {
    // Concurrent runs would starve each other. Under nextest, a test group has the same effect.
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner);
    lab::sweep();
    let seed = variable("RAFT_ONCE_FAULT_SEED", 1) as u64;
    let mut deck = Deck::new(seed, kinds);
    let (mut checked, mut processes, mut played) = (Checked::default(), 0, 0);
    let (mut cells, mut holders, mut mixed) = (0, 0, 0);
    for life in 0..rounds.div_ceil(ROUNDS_A_LIFE) {
        let lab = Lab::new(3 + life % 2 * 2, OBSERVERS, in_spaces);
        let mut run = Run::start(format!("life-{life}"), lab, old.clone(), &mut deck);
        for _ in 0..ROUNDS_A_LIFE.min(rounds - played) {
            played += 1;
            mixed += usize::from(run.is_mixed());
            run.round(played, &mut deck);
        }
        processes += run.processes;
        let seen = run.end();
        checked += seen.checked;
        cells += seen.cells;
        holders += seen.holders;
    }
    println!(
        "{played} rounds, {processes} processes, faults: {:?}",
        deck.dealt
    );
    println!("{checked}; {cells} cells judged twice, {holders} holders of leases");
    if old.is_some() {
        println!("{mixed} rounds began with voters of both releases");
        assert!(mixed > 0);
    }
    // Holders keep a lease for seconds: in a few short rounds there are hardly any.
    assert!(
        holders > rounds || rounds < DECK.len(),
        "programs held few leases: {holders}"
    );
    let answered = [
        checked.acknowledged,
        checked.won,
        checked.lost,
        checked.observations,
    ];
    assert!(
        answered.iter().all(|count| *count > rounds as u64),
        "clients did little: {checked}"
    );
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, TMPFS)]
fn promises_hold_while_processes_die_pause_move_and_lose_links_and_space() {
    run(variable(ROUNDS, DECK.len()), &DECK, true, None);
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, TMPFS, RELEASES)]
fn promises_hold_while_each_restart_changes_the_release() {
    let old = Build::latest_release().program("system");
    run(variable(ROUNDS, ROUNDS_A_LIFE), &DECK, true, Some(old));
}

#[apply(test_case!)]
fn promises_hold_while_the_transport_refuses_links() {
    use Kind::{Cut, CutOneWay, Isolate, Kill, Split};
    run(5, &[Cut, CutOneWay, Isolate, Split, Kill], false, None);
}
