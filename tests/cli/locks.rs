//! `once lock`: one command at a time, on one machine and across a cluster.

use nix::sys::signal::Signal;

use crate::support::once::Cluster;
use crate::support::once::{Lab, ended, signal};
use crate::support::wait::until;

/// Races commands that leave a trace if two of them overlap.
fn race(lab: &Lab) {
    let line = "lock a -- mkdir busy || echo two >> wrong; echo x >> out; rmdir busy";
    let racers: Vec<_> = (0..20).map(|_| lab.start_line(line)).collect();
    for racer in racers {
        ended(racer).expect(0);
    }
    assert_eq!((lab.lines("out").len(), lab.lines("wrong").len()), (20, 0));
}

/// Checks each way to wait for a lock that another command holds.
fn check_wait_options(lab: &Lab) {
    let first = lab.start_line("lock a -- echo x > first; until_go; exit 7");
    lab.until_written("first");
    lab.once("lock b --no-wait -- exit 3").expect(3);
    lab.once("lock a --no-wait -- touch wrong").expect(75);
    let quiet = lab.once("lock a --no-wait --quiet -- touch wrong");
    assert_eq!(quiet.err, "");
    quiet.expect(75);
    let output = lab.once("lock a --wait 100ms -- touch wrong");
    assert!(output.err.contains("locked by"), "{output:?}");
    output.expect(75);
    let line = "exec $0 lock a -- touch wrong 2> stderr";
    let mut cancelled = lab.command("sh");
    cancelled.args(["-c", line, env!("CARGO_BIN_EXE_once")]);
    let cancelled = cancelled.spawn().unwrap();
    until("it waits", || {
        let stderr = lab.lines("stderr").concat();
        stderr.contains("waiting until").then_some(())
    });
    let waiter = lab.start_line("lock a -- exit 5");
    signal(&cancelled, Signal::SIGTERM);
    ended(cancelled).expect(143);
    std::fs::write(lab.path("go"), "").unwrap();
    ended(first).expect(7);
    ended(waiter).expect(5);
    assert!(!lab.path("wrong").exists());
}

/// Eight deploys queue in order. An older one must not go live after a newer one.
fn queue(lab: &Lab) {
    let first = lab.start_line("lock q -- until_go");
    let users = |count| {
        let condition = format!("{count} hold the lock or wait for it");
        let all = until(&condition, || {
            let all = lab.json("locks --json");
            let all = all.as_array().unwrap().clone();
            (all.len() == count).then_some(all)
        });
        assert_eq!(all[0]["state"], "held");
        assert!(all[1..].iter().all(|user| user["state"] == "waiting"));
        assert!(all.iter().all(|user| user["name"] == "q"));
        all
    };
    let pid = format!("(pid {}, since 2", first.id());
    let held = users(1)[0]["who"].to_string();
    assert!(held.contains(&pid), "{held}");
    let waiting: Vec<_> = (1..=8)
        .map(|number| {
            let line = format!("lock q -- echo {number} >> order");
            let waiter = lab.start_line(&line);
            users(number + 1);
            waiter
        })
        .collect();
    let refused = lab.once("lock q --no-wait -- true");
    assert!(refused.err.contains(&pid), "{refused:?}");
    refused.expect(75);
    std::fs::write(lab.path("go"), "").unwrap();
    ended(first).expect(0);
    for waiter in waiting {
        ended(waiter).expect(0);
    }
    let order = lab.lines("order").join(" ");
    assert_eq!(order, "1 2 3 4 5 6 7 8");
    assert_eq!(lab.json("locks --json"), serde_json::json!([]));
}

#[apply(test_case!)]
fn one_command_at_a_time_runs_in_local_mode() {
    race(&Lab::new());
    check_wait_options(&Lab::new());
}

#[apply(test_case!)]
fn lock_is_granted_in_fifo_order() {
    queue(&Lab::new());
    queue(&Cluster::start().lab);
}

#[apply(test_case!)]
fn one_command_at_a_time_runs_in_a_cluster() {
    let cluster = Cluster::start();
    race(&cluster.lab);
    check_wait_options(&cluster.lab);
    let tokens = (0..2).map(|_| {
        let token = cluster.lab.once("lock c -- echo $ONCE_VERSION").expect(0);
        token.trim().parse::<u64>().unwrap()
    });
    assert!(tokens.is_sorted_by(|old, new| old < new));
}

#[apply(test_case!)]
fn command_is_killed_on_quorum_loss_and_the_lock_is_freed_later() {
    let mut cluster = Cluster::start();
    let line = "lock a --ttl 2s -- trap '' TERM; echo x > out; until_go";
    let holder = cluster.lab.start_line(line);
    cluster.lab.until_written("out");
    cluster.kill(0);
    cluster.kill(1);
    let output = ended(holder);
    assert!(output.err.contains("the lock is lost"), "{output:?}");
    output.expect(137);
    cluster.serve(0);
    cluster.wait_for_quorum();
    cluster.lab.once("lock a -- exit 4").expect(4);
}

/// A dead connection must be detected before the lock expires.
#[apply(test_case!)]
fn lock_survives_a_restart_of_all_voters() {
    let mut cluster = Cluster::start();
    // After a second, it is connected to all voters and has no pending dial that would find a
    // restarted one.
    let holder = cluster
        .lab
        .start_line("lock a --ttl 12s -- sleep 1; echo x > out; until_go");
    cluster.lab.until_written("out");
    (0..3).for_each(|voter| cluster.kill(voter));
    (0..3).for_each(|voter| cluster.serve(voter));
    // Longer than a lost lock stays taken.
    let other = cluster.lab.once("lock a --wait 14s -- true");
    assert!(other.err.contains("was not started"), "{other:?}");
    other.expect(75);
    cluster.lab.write_private("go", "");
    ended(holder).expect(0);
}

#[apply(test_case!)]
fn wait_that_ends_during_an_outage_does_not_blame_the_holder() {
    let mut cluster = Cluster::start();
    let holder = cluster
        .lab
        .start_line("lock a --ttl 1h -- touch held; until_go");
    until("the lock is held", || cluster.lab.path("held").exists());
    let waiter = cluster.lab.start_line("lock a --wait 15s -- true");
    until("it waits", || {
        cluster.lab.json("locks --json")[1].is_object()
    });
    cluster.kill(0);
    cluster.kill(1);
    ended(waiter).expect(69);
    std::fs::write(cluster.lab.path("go"), "").unwrap();
    ended(holder).expect(0);
}
