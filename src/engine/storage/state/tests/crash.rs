//! Crashes and I/O errors at arbitrary points, followed by reapplying the log.

use super::*;

/// What a run knows about the durability of its state.
#[derive(Clone, Copy, Default)]
struct Durable {
    /// The index of the last successful persist.
    acknowledged: u64,
    /// The index of the last attempted persist. If that failed, it may or may not be durable.
    attempted: u64,
}

/// Applies the log and persists at random, until the disk fails or the log ends.
fn run(history: &History, rng: &mut StdRng, state: &VoterState) -> Durable {
    let mut durable = Durable::default();
    let last = history.states.len() as u64 - 1;
    let mut applied = history.check(state);
    durable.acknowledged = applied;
    while applied < last {
        applied = (applied + rng.random_range(1..30)).min(last);
        if history.apply(rng, state, applied).is_err() {
            break;
        }
        if rng.random_bool(0.5) {
            durable.attempted = applied;
            match state.persist() {
                Ok(persisted) => assert_eq!(persisted.at, Some(at(applied))),
                Err(_) => break,
            }
            durable.acknowledged = applied;
        }
    }
    durable
}

/// Repeatedly injects a fault, runs and crashes. Returns how many failed persists were lost and how
/// many survived.
fn run_with_faults(seeds: u64, inject_fault: impl Fn(&mut StdRng, &SimDisk)) -> (u64, u64) {
    let (mut lost, mut kept) = (0, 0);
    for seed in 0..seeds {
        let mut rng = StdRng::seed_from_u64(seed);
        let history = History::new(&mut rng, 150);
        let mut disk = SimDisk::new(seed);
        let mut durable = Durable::default();
        for _ in 0..4 {
            inject_fault(&mut rng, &disk);
            if let Ok(state) = open(&disk) {
                durable = run(&history, &mut rng, &state);
            }
            disk = if rng.random() {
                disk.kill()
            } else {
                disk.cut_power()
            };
            let state = open(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let recovered = history.check(&state);
            assert!(
                recovered == durable.acknowledged || recovered == durable.attempted,
                "seed {seed}: at {recovered}, durable up to {}",
                durable.acknowledged
            );
            lost += u64::from(recovered < durable.attempted);
            kept += u64::from(recovered > durable.acknowledged);
            durable = Durable {
                acknowledged: recovered,
                attempted: recovered,
            };
        }
        let state = open(&disk).unwrap();
        let last = history.states.len() as u64 - 1;
        history.apply(&mut rng, &state, last).unwrap();
        assert_eq!(history.check(&state), last);
    }
    println!("persists that failed: {lost} are lost, {kept} are kept");
    (lost, kept)
}

#[test]
fn crash_at_any_point_leaves_last_durable_state() {
    let (lost, kept) = run_with_faults(100, |rng, disk| {
        disk.fail_after_changes(rng.random_range(0..250));
    });
    assert!(lost > 20 && kept > 0);
}

#[test]
fn full_disk_poisons_state_without_losing_durable_data() {
    let (lost, _) = run_with_faults(60, |rng, disk| {
        let refusals = rng.random_range(1..20);
        disk.run_out_of_space(rng.random_range(0..600_000), refusals);
    });
    assert!(lost > 20);
}

#[test]
fn failed_fsync_poisons_state_without_losing_durable_data() {
    let (lost, _) = run_with_faults(60, |rng, disk| {
        disk.fail_after_syncs(rng.random_range(0..40));
    });
    assert!(lost > 20);
}
