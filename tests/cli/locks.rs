//! `once lock`: one command at a time, on one machine and across a cluster.

use nix::sys::signal::Signal;

use crate::support::once::Cluster;
use crate::support::once::{Lab, ended, signal};
use crate::support::wait::until;

/// Commands that would leave a trace if two of them ran at the same time.
fn race(lab: &Lab) {
    let line = "lock a -- mkdir busy || echo two >> wrong; echo x >> out; rmdir busy";
    let racers: Vec<_> = (0..20).map(|_| lab.start_line(line)).collect();
    for racer in racers {
        ended(racer).expect(0);
    }
    assert_eq!((lab.lines("out").len(), lab.lines("wrong").len()), (20, 0));
}

/// Somebody who waits for the lock that another command holds.
fn wait_in_all_ways(lab: &Lab) {
    let first = lab.start_line("lock a -- echo x > first; until_go; exit 7");
    until("it runs", || (!lab.lines("first").is_empty()).then_some(()));
    lab.once("lock b --no-wait -- exit 3").expect(3);
    lab.once("lock a --no-wait -- touch wrong").expect(75);
    let quiet = lab.once("lock a --no-wait --quiet -- touch wrong");
    assert_eq!(quiet.err, "");
    quiet.expect(75);
    let went = lab.once("lock a --wait 100ms -- touch wrong");
    assert!(went.err.contains("locked by"), "{went:?}");
    went.expect(75);
    let line = "exec $0 lock a -- touch wrong 2> said";
    let mut told = lab.command("sh");
    told.args(["-c", line, env!("CARGO_BIN_EXE_once")]);
    let told = told.spawn().unwrap();
    until("it waits", || {
        let said = lab.lines("said").concat();
        said.contains("waiting until").then_some(())
    });
    let waits = lab.start_line("lock a -- exit 5");
    signal(&told, Signal::SIGTERM);
    ended(told).expect(143);
    std::fs::write(lab.path("go"), "").unwrap();
    ended(first).expect(7);
    ended(waits).expect(5);
    assert!(!lab.path("wrong").exists());
}

/// Eight deploys ask one after the other. An older one must not go live after a newer one.
fn queue(lab: &Lab) {
    let first = lab.start_line("lock q -- until_go");
    let users = |count| {
        let asked = format!("{count} hold the lock or wait for it");
        let all = until(&asked, || {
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
            let waits = lab.start_line(&line);
            users(number + 1);
            waits
        })
        .collect();
    let told = lab.once("lock q --no-wait -- true");
    assert!(told.err.contains(&pid), "{told:?}");
    told.expect(75);
    std::fs::write(lab.path("go"), "").unwrap();
    ended(first).expect(0);
    for waits in waiting {
        ended(waits).expect(0);
    }
    let order = lab.lines("order").join(" ");
    assert_eq!(order, "1 2 3 4 5 6 7 8");
    assert_eq!(lab.json("locks --json"), serde_json::json!([]));
}

#[apply(test_case!)]
fn one_command_at_a_time_runs_on_one_machine() {
    race(&Lab::new());
    wait_in_all_ways(&Lab::new());
}

#[apply(test_case!)]
fn lock_is_given_in_the_order_of_asking() {
    queue(&Lab::new());
    queue(&Cluster::start().lab);
}

#[apply(test_case!)]
fn one_command_at_a_time_runs_in_a_cluster() {
    let cluster = Cluster::start();
    race(&cluster.lab);
    wait_in_all_ways(&cluster.lab);
    let tokens = (0..2).map(|_| {
        let token = cluster.lab.once("lock c -- echo $ONCE_VERSION").expect(0);
        token.trim().parse::<u64>().unwrap()
    });
    assert!(tokens.is_sorted_by(|old, new| old < new));
}

#[apply(test_case!)]
fn command_ends_when_the_cluster_is_gone_and_the_lock_is_free_later() {
    let mut cluster = Cluster::start();
    let line = "lock a --ttl 2s -- trap '' TERM; echo x > out; until_go";
    let stubborn = cluster.lab.start_line(line);
    until("it runs", || {
        (!cluster.lab.lines("out").is_empty()).then_some(())
    });
    cluster.kill(0);
    cluster.kill(1);
    let went = ended(stubborn);
    assert!(went.err.contains("the lock is lost"), "{went:?}");
    went.expect(137);
    cluster.serve(0);
    cluster.answers();
    cluster.lab.once("lock a -- exit 4").expect(4);
}

/// Its link to a killed voter must not seem to work for so long that the lock is lost.
#[apply(test_case!)]
fn lock_is_kept_when_all_voters_are_killed_and_start_again() {
    let mut cluster = Cluster::start();
    // After a second it has links to all voters, and no dial under way that would find a new one.
    let holder = cluster
        .lab
        .start_line("lock a --ttl 12s -- sleep 1; echo x > out; until_go");
    until("it runs", || {
        (!cluster.lab.lines("out").is_empty()).then_some(())
    });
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
