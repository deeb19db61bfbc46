//! Tests the advice itself: a seed draws a disaster, and an operator follows the messages.
//!
//! `RAFT_ONCE_DISASTER_SEEDS` sets the number of seeds, and `RAFT_ONCE_DISASTER_FIRST` the first.

mod hosts;
mod operator;
#[cfg(target_os = "linux")]
mod real_disks;
mod script;

use std::fs;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use self::hosts::{ALL, DATA_DIR, Hosts};
use self::operator::Operator;
use crate::support::once::{KillOnDrop, NAMES};
use crate::support::wait::until;

/// Calls `test` with each seed, and with the voters in a random order.
fn for_each_seed(test: impl Fn(&mut StdRng, [usize; 3])) {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = setting("RAFT_ONCE_DISASTER_FIRST", 0);

    for seed in first..first + setting("RAFT_ONCE_DISASTER_SEEDS", 1) {
        println!("disaster seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let mut order = ALL;
        order.shuffle(&mut rng);

        test(&mut rng, order);
    }
}

/// Runs a disaster with each seed, and lets the operator repair it.
fn check(disaster: fn(&mut StdRng, [usize; 3]) -> Hosts) {
    for_each_seed(|rng, order| {
        let mut hosts = disaster(rng, order);
        let values = hosts.values_on_disk();
        assert!(!values.is_empty());

        Operator::new(&mut hosts).repair();
        assert_served_or_kept(&hosts, &values);
    });
}

fn assert_all_served(hosts: &Hosts) {
    for (cell, value) in &hosts.acknowledged {
        let served = hosts.lab.once(&format!("cell {cell}"));
        assert_eq!(served.out.trim(), value, "{cell}: {served:?}");
    }
}

fn assert_served_or_kept(hosts: &Hosts, values: &[(String, String)]) {
    let kept = entries_of_kept_directories(hosts);

    for (cell, value) in values {
        let served = hosts.lab.once(&format!("cell {cell}"));
        assert!(
            served.out.trim() == value || kept.contains(value),
            "{value} of {cell} is lost; the cluster has {served:?}, and the kept directories:\n{kept}"
        );
    }
}

/// Returns what `once inspect` lists in the directories that were moved aside.
fn entries_of_kept_directories(hosts: &Hosts) -> String {
    // The archive is empty if the first host had no directory.
    let unpack = "for archive in recovery/*.tar; do tar -xf $archive -C hosts/a; done";
    hosts.lab.script(unpack);

    // The operator moves a directory beside the data directory, and the script into it.
    let parents = ALL.map(|at| [hosts.path(at, ""), hosts.path(at, DATA_DIR)]);
    let files = parents.iter().flatten().flat_map(fs::read_dir).flatten();
    let paths = files.map(|file| file.unwrap().path());
    let kept = paths.filter(|path| path.file_name().unwrap().to_string_lossy().contains("old"));

    // This fails for the directory of a voter that has never had data.
    let list = |path: &str| hosts.lab.once(&format!("inspect --entries {path}")).out;
    kept.map(|path| list(path.to_str().unwrap())).collect()
}

#[apply(test_case!)]
fn snapshots_from_different_moments() {
    check(|rng, order| {
        let mut hosts = Hosts::running();
        for at in order {
            hosts.snapshot(&[at]);
            hosts.write(rng.random_range(4..8));
        }

        ALL.into_iter().for_each(|at| hosts.kill(at));
        ALL.into_iter().for_each(|at| hosts.restore_snapshot(at));
        ALL.into_iter().for_each(|at| hosts.start(at));
        hosts
    });
}

/// Two restored voters acknowledge new values before the third returns with a later snapshot.
#[apply(test_case!)]
fn late_voter() {
    check(|rng, [first, second, late]| {
        let mut hosts = Hosts::running();
        hosts.snapshot(&[first, second]);
        hosts.write(rng.random_range(8..16));
        hosts.snapshot(&[late]);

        ALL.into_iter().for_each(|at| hosts.kill(at));
        ALL.into_iter().for_each(|at| hosts.restore_snapshot(at));
        hosts.start(first);
        hosts.start(second);
        hosts.write(rng.random_range(1..4));
        hosts
    });
}

/// Loses these disks. Their voters have either restarted without data, or are still down.
fn lose_disks(rng: &mut StdRng, lost: &[usize]) -> Hosts {
    let mut hosts = Hosts::running();
    hosts.write(rng.random_range(1..4));

    lost.iter().for_each(|at| hosts.lose_disk(*at));
    for &at in lost {
        if rng.random() {
            hosts.start(at);
        }
    }
    hosts
}

#[apply(test_case!)]
fn one_lost_disk() {
    check(|rng, order| lose_disks(rng, &order[..1]));
}

#[apply(test_case!)]
fn two_lost_disks() {
    check(|rng, order| lose_disks(rng, &order[..2]));
}

/// The empty voters have started, and have written their first files.
#[apply(test_case!)]
fn all_disks_lost_with_rejoin() {
    let mut hosts = Hosts::running();
    let backup = "mkdir recovery && once backup recovery/nightly.backup";
    hosts.lab.script(backup).expect(0);

    hosts.empty_disk = "rejoin";
    ALL.into_iter().for_each(|at| hosts.lose_disk(at));
    ALL.into_iter().for_each(|at| hosts.start(at));
    until("the status advises a restore", || {
        hosts.lab.once("status").out.contains("restore a backup")
    });

    script::recover(&mut hosts);
    hosts.wait_until_healthy();
    assert_all_served(&hosts);
}

/// Waits for the step that `once status` advises if a quorum answers but elects no leader.
fn until_status_suspects_missing_votes(hosts: &Hosts) {
    let step = until("the status has a next step", || {
        let status = hosts.lab.once("status").out;
        let step = status.lines().last()?.strip_prefix("next: wait a minute")?;
        Some(step.to_owned())
    });

    assert!(step.contains("the directory with which it last voted"));
    assert!(step.ends_with("follow docs/recovery.md#disaster-recovery"));
}

#[apply(test_case!)]
#[requires(PRELOAD)]
fn second_disk_lost_beside_a_learner() {
    let mut hosts = Hosts::running();
    hosts.lose_disk(2);

    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/stall_fsync.c");
    let compile = format!("cc -shared -fPIC -o stall.so '{source}'");
    hosts.lab.script(&compile).expect(0);
    hosts.preload = Some(hosts.lab.path("stall.so"));
    hosts.start(2);
    hosts.preload = None;
    until("c waits", || {
        hosts.lab.once("members").out.contains("is empty")
    });

    // A voter whose log is stalled responds, so it can be added but not promoted.
    let stall = hosts.stall(2);
    let replace = KillOnDrop(hosts.lab.start_line("members replace c"));
    until("c is a learner", || {
        hosts.lab.once("members").out.contains("learner")
    });
    drop(replace);

    // This changes nothing, and returns only after the leader has ended the earlier request.
    let same_voters = format!("members set {}", hosts.voters.join(","));
    assert!(hosts.lab.once(&same_voters).expect(0).contains("learner"));

    fs::remove_file(stall).unwrap();
    until("c has joined", || {
        let members = hosts.lab.json("members --json");
        members[3]["role"] == "learner" && members[3]["up"] == true
    });

    hosts.lose_disk(1);
    hosts.start(1);
    until_status_suspects_missing_votes(&hosts);

    script::recover(&mut hosts);
    hosts.wait_until_healthy();
    assert_all_served(&hosts);
}

#[apply(test_case!)]
fn all_voters_start_on_retired_directories() {
    let mut hosts = Hosts::running();
    let rename = |hosts: &Hosts, at, from, to| {
        fs::rename(hosts.path(at, from), hosts.path(at, to)).unwrap();
    };

    for at in ALL {
        hosts.stop(at);
        rename(&hosts, at, DATA_DIR, "retired");
        hosts.start(at);
        let replace = format!("members replace {}", NAMES[at]);
        until("the voter is replaced", || {
            hosts.lab.once(&replace).code == Some(0)
        });
        hosts.wait_until_healthy();
    }
    hosts.write(1);

    ALL.into_iter().for_each(|at| hosts.kill(at));
    for at in ALL {
        rename(&hosts, at, DATA_DIR, "current");
        rename(&hosts, at, "retired", DATA_DIR);
        hosts.start(at);
    }
    until_status_suspects_missing_votes(&hosts);

    ALL.into_iter().for_each(|at| hosts.kill(at));
    for at in ALL {
        rename(&hosts, at, DATA_DIR, "retired");
        rename(&hosts, at, "current", DATA_DIR);
        hosts.start(at);
    }
    hosts.wait_until_healthy();
    assert_all_served(&hosts);
}

/// The only disk that survives is a deposed leader's, with more unacknowledged writes than a backup
/// has later values. There is only one history, so keeping those values would not be enough.
#[apply(test_case!)]
fn deposed_leader() {
    for_each_seed(|rng, _| {
        let mut hosts = Hosts::running();
        let deposed = hosts.kill_all_during_writes(rng.random_range(8..16));
        let others = ALL.into_iter().filter(|at| *at != deposed);

        others.clone().for_each(|at| hosts.start(at));
        hosts.write(rng.random_range(1..4));
        let backup = "mkdir recovery && once backup recovery/nightly.backup";
        hosts.lab.script(backup).expect(0);
        others.for_each(|at| hosts.lose_disk(at));

        script::recover(&mut hosts);
        hosts.wait_until_healthy();
        assert_all_served(&hosts);
    });
}

/// After two disks are lost, a backup is restored with the old secret beside the surviving voter.
#[apply(test_case!)]
fn split_brain_after_a_restore() {
    check(|rng, [restored, empty, _]| {
        let mut hosts = Hosts::running();
        hosts.lab.once("backup nightly").expect(0);
        hosts.write(rng.random_range(1..4));
        hosts.lose_disk(restored);
        hosts.lose_disk(empty);

        let name = NAMES[restored];
        let restore = format!("restore nightly --voter {name} --data-dir hosts/{name}/{DATA_DIR}");
        hosts.lab.once(&restore).expect(0);
        hosts.start(restored);
        hosts
    });
}

/// Each voter lists only itself, and decides one cell differently.
#[apply(test_case!)]
fn split_brain_after_separate_bootstraps() {
    check(|rng, order| {
        let mut hosts = Hosts::new();
        for at in order {
            let own = hosts.voters[at].clone();
            hosts.start_with_list(at, &own);
            hosts.use_ticket_for(&own);
            hosts.write_cell("contested");
            hosts.write(rng.random_range(0..3));
        }

        hosts.use_ticket_for(&hosts.voters.join(","));
        hosts
    });
}

/// A restored voter and one that was down decide a cell again while the only witness is away.
#[apply(test_case!)]
fn two_histories() {
    check(|rng, [witness, restored, absent]| {
        let mut hosts = Hosts::running();
        hosts.kill(absent);
        hosts.snapshot(&[restored]);
        hosts.write_cell("contested");
        hosts.write(rng.random_range(1..3));
        hosts.stop(witness);

        hosts.restore_snapshot(restored);
        hosts.start(restored);
        hosts.start(absent);
        hosts.write_cell("contested");
        // With these, the restored disk passes the record at which the witness last saw it.
        hosts.write(rng.random_range(12..16));
        hosts
    });
}

#[apply(test_case!)]
fn corrupt_last_record() {
    check(|rng, [corrupt, ..]| {
        let mut hosts = Hosts::running();
        hosts.write(rng.random_range(1..4));

        hosts.corrupt_last_record(corrupt);
        hosts
    });
}

#[apply(test_case!)]
fn snapshots_of_frozen_voters_are_simply_restored() {
    let mut hosts = Hosts::running();
    let lab = hosts.lab.clone();

    // The voters are frozen in the middle of writes.
    let writes = "i=0; while [ ! -e done ]; do once cell busy-$i x; echo >> busy; i=$((i+1)); done";
    let before = hosts.acknowledged.clone();
    std::thread::scope(|scope| {
        scope.spawn(|| lab.script(writes));
        lab.until_written("busy");
        hosts.snapshot(&ALL);
        fs::write(lab.path("done"), "").unwrap();
    });
    hosts.write(5);

    ALL.into_iter().for_each(|at| hosts.kill(at));
    ALL.into_iter().for_each(|at| hosts.restore_snapshot(at));
    ALL.into_iter().for_each(|at| hosts.start(at));

    hosts.write(1);
    hosts.wait_until_healthy();
    assert_served_or_kept(&hosts, &before);
}

#[apply(test_case!)]
fn script_that_fails_halfway_starts_no_voter_and_can_run_again() {
    let mut hosts = Hosts::running();

    // The first voter's data has been moved aside when its restore fails.
    let once = env!("CARGO_BIN_EXE_once");
    let link = hosts.lab.path("bin/once");
    let fails = hosts.path(0, "restore-fails");
    hosts.lab.script("true").expect(0);
    fs::remove_file(link).unwrap();
    let stub = format!(
        "#!/bin/sh\n[ \"$1\" = restore ] && [ -e restore-fails ] && exit 1\nexec '{once}' \"$@\"\n"
    );
    hosts.lab.stub("once", &stub);
    fs::write(&fails, "").unwrap();

    let (is_success, _) = script::run(&mut hosts, &[]);
    assert!(!is_success);
    assert!(!hosts.path(0, DATA_DIR).join("identity").exists());
    assert!(!ALL.into_iter().any(|at| hosts.is_running(at)));

    fs::remove_file(fails).unwrap();
    script::recover(&mut hosts);
    hosts.wait_until_healthy();
    assert_all_served(&hosts);
}
