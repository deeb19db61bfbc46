//! Faults on real processes: voters and observers are killed, paused, partitioned, moved, left
//! without disk space and aborted during disk writes, while clients run on all of them. After each
//! round, all nodes must work again. At the end, two checkers verify the clients' history, and a
//! third the use of leases.
//!
//! ```text
//! RAFT_ONCE_FAULT_ROUNDS=200 cargo test --all-features --test system processes_die -- --nocapture
//! ```
//!
//! `RAFT_ONCE_FAULT_SEED` draws other faults. What the processes make of them depends on the
//! machine.

pub mod client;
mod fault;
mod lab;
mod leases;
mod linearizability;
mod run;

use std::path::PathBuf;
use std::sync::Mutex;

use fault::{DECK, Deck, Kind};
use lab::Lab;
use raft_once::testing::Checked;
use run::Run;

use crate::scratch;
use crate::support::netns;
use crate::support::once::released_program;

/// Each cluster gets this many rounds. Clusters alternate between 3 and 5 voters.
const ROUNDS_PER_CLUSTER: usize = 8;

const OBSERVERS: usize = 1;

const ROUNDS: &str = "RAFT_ONCE_FAULT_ROUNDS";

fn variable(name: &str, default: usize) -> usize {
    let text = std::env::var(name);
    text.map_or(default, |text| {
        text.parse().expect("the variable is a number")
    })
}

fn run(rounds: usize, kinds: &[Kind], in_namespaces: bool, old: Option<PathBuf>) {
    // Concurrent runs would starve each other. Under nextest, a test group has the same effect.
    static EXCLUSIVE: Mutex<()> = Mutex::new(());
    let _exclusive = EXCLUSIVE
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner);
    netns::sweep();
    scratch::sweep();
    let seed = variable("RAFT_ONCE_FAULT_SEED", 1) as u64;
    let mut deck = Deck::new(seed, kinds);
    let (mut checked, mut processes, mut rounds_done) = (Checked::default(), 0, 0);
    let (mut cells, mut holders, mut mixed) = (0, 0, 0);
    for number in 0..rounds.div_ceil(ROUNDS_PER_CLUSTER) {
        let lab = Lab::new(3 + number % 2 * 2, OBSERVERS, in_namespaces);
        let mut run = Run::start(format!("cluster-{number}"), lab, old.clone(), &mut deck);
        for _ in 0..ROUNDS_PER_CLUSTER.min(rounds - rounds_done) {
            rounds_done += 1;
            mixed += usize::from(run.is_mixed());
            run.round(rounds_done, &mut deck);
        }
        processes += run.processes;
        let seen = run.end();
        checked += seen.checked;
        cells += seen.cells;
        holders += seen.holders;
    }
    println!(
        "{rounds_done} rounds, {processes} processes, faults: {:?}",
        deck.dealt
    );
    println!("{checked}; {cells} cells checked twice, {holders} holders of leases");
    if old.is_some() {
        println!("{mixed} rounds began with voters of both releases");
        assert!(mixed > 0);
    }
    // Holders keep a lease for seconds: in a few short rounds there are hardly any.
    let too_few = if rounds < DECK.len() { 0 } else { rounds };
    assert!(holders > too_few, "programs held few leases: {holders}");
    let completed = [
        checked.acknowledged,
        checked.won,
        checked.lost,
        checked.observations,
    ];
    assert!(
        completed.iter().all(|count| *count > rounds as u64),
        "clients did little: {checked}"
    );
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, TMPFS)]
fn guarantees_hold_while_processes_die_pause_move_and_lose_connections_and_disk_space() {
    run(variable(ROUNDS, DECK.len()), &DECK, true, None);
}

#[apply(test_case!)]
#[requires(NETWORK_NAMESPACES, TMPFS, RELEASED_NODES)]
fn guarantees_hold_while_each_restart_changes_the_release() {
    let old = released_program("system");
    run(variable(ROUNDS, DECK.len()), &DECK, true, Some(old));
}

#[apply(test_case!)]
fn guarantees_hold_while_the_transport_refuses_connections() {
    use Kind::{Isolate, Kill, Partition, PartitionOneWay, Split};
    run(
        5,
        &[Partition, PartitionOneWay, Isolate, Split, Kill],
        false,
        None,
    );
}
