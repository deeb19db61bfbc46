//! Crashes and failures at any moment, and the log applied again after them.

use super::*;

/// What a run knows of its state on the disk.
#[derive(Clone, Copy, Default)]
struct Durable {
    /// Up to here it was told to be durable.
    told: u64,
    /// Nobody was told, because the disk failed. It may be durable or not.
    begun: u64,
}

/// Applies the log and persists now and then, until the disk fails or the log ends.
fn run(history: &History, chance: &mut StdRng, state: &VoterState) -> Durable {
    let mut durable = Durable::default();
    let last = history.states.len() as u64 - 1;
    let mut applied = history.check(state);
    durable.told = applied;
    while applied < last {
        applied = (applied + chance.random_range(1..30)).min(last);
        if history.apply(chance, state, applied).is_err() {
            break;
        }
        if chance.random_bool(0.5) {
            durable.begun = applied;
            match state.persist() {
                Ok(persisted) => assert_eq!(persisted.at, Some(at(applied))),
                Err(_) => break,
            }
            durable.told = applied;
        }
    }
    durable
}

/// Runs on a disk that `fail` does something to, again and again. Returns how many of the persists
/// that failed are lost, and how many are kept.
fn survive(seeds: u64, fail: impl Fn(&mut StdRng, &SimDisk)) -> (u64, u64) {
    let (mut lost, mut kept) = (0, 0);
    for seed in 0..seeds {
        let mut chance = StdRng::seed_from_u64(seed);
        let history = History::new(&mut chance, 150);
        let mut disk = SimDisk::new(seed);
        let mut durable = Durable::default();
        for _ in 0..4 {
            fail(&mut chance, &disk);
            if let Ok(state) = open(&disk) {
                durable = run(&history, &mut chance, &state);
            }
            disk = if chance.random() {
                disk.kill()
            } else {
                disk.cut_power()
            };
            let state = open(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let found = history.check(&state);
            assert!(
                found == durable.told || found == durable.begun,
                "seed {seed}: at {found}, durable up to {}",
                durable.told
            );
            lost += u64::from(found < durable.begun);
            kept += u64::from(found > durable.told);
            durable = Durable {
                told: found,
                begun: found,
            };
        }
        let state = open(&disk).unwrap();
        let last = history.states.len() as u64 - 1;
        history.apply(&mut chance, &state, last).unwrap();
        assert_eq!(history.check(&state), last);
    }
    println!("persists that failed: {lost} are lost, {kept} are kept");
    (lost, kept)
}

#[test]
fn a_crash_at_any_moment_leaves_the_last_durable_state() {
    let (lost, kept) = survive(100, |chance, disk| {
        disk.fail_after_changes(chance.random_range(0..250));
    });
    assert!(lost > 20 && kept > 0);
}

#[test]
fn a_full_disk_stops_the_state_and_loses_nothing_durable() {
    let (lost, _) = survive(60, |chance, disk| {
        let refusals = chance.random_range(1..20);
        disk.run_out_of_space(chance.random_range(0..600_000), refusals);
    });
    assert!(lost > 20);
}

#[test]
fn a_failed_sync_stops_the_state_and_loses_nothing_durable() {
    let (lost, _) = survive(60, |chance, disk| {
        disk.fail_after_syncs(chance.random_range(0..40));
    });
    assert!(lost > 20);
}
