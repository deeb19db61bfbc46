//! `once serve --empty-disk`: voters that have lost their disks start no second cluster, and can
//! rejoin by themselves.

use std::fs;

use crate::support::once::{Cluster, KillOnDrop, Lab, NAMES};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;

const NO_DATA: &str = "this voter has no data";

const NEEDS_VOLUME: &str = "First give this voter a persistent volume";

/// Bootstraps a cluster whose cell `seed` has the value `first`. Voters that start later get `more`.
fn cluster_then(more: &'static str) -> Cluster {
    let mut cluster = Cluster::start_with("");
    cluster.lab.once("cell seed first").expect(0);
    until_all_are_up(&cluster);
    cluster.more = more;
    cluster
}

fn until_all_are_up(cluster: &Cluster) {
    until("all voters are up", || {
        cluster.lab.once("status").code == Some(0)
    });
}

/// Kills a voter, and moves its data directory to `old-NAME`.
fn lose_disk(cluster: &mut Cluster, at: usize) {
    cluster.kill(at);
    let path = |prefix| cluster.lab.path(&format!("{prefix}-{}", NAMES[at]));
    fs::rename(path("data"), path("old")).unwrap();
}

fn seed(cluster: &Cluster) -> String {
    cluster.lab.once("cell seed").expect(0).trim().into()
}

#[apply(test_case!)]
fn unknown_value_is_refused_with_the_three_that_exist() {
    let lab = Lab::new();
    for script in [
        "once serve --empty-disk join",
        "ONCE_EMPTY_DISK=join once serve",
    ] {
        let output = lab.script(script);
        assert!(
            output.err.contains("bootstrap, wait or rejoin"),
            "{output:?}"
        );
        output.expect(64);
    }
}

#[apply(test_case!)]
fn variable_of_the_library_is_reported_unless_the_command_has_its_own_setting() {
    // The unknown name ends the start before it opens a port.
    let lab = Lab::new();
    let is_reported = |more: &str| {
        let line = format!("RAFT_ONCE_EMPTY_DISK=wait once serve --voter unknown {more}");
        lab.script(&line).err.contains("reads ONCE_EMPTY_DISK")
    };

    assert!(is_reported(""));
    assert!(!is_reported("--empty-disk wait"));
}

#[apply(test_case!)]
fn guarded_voters_that_lost_all_disks_accept_no_write_and_say_why() {
    let mut cluster = cluster_then("--empty-disk wait");
    (0..3).for_each(|at| lose_disk(&mut cluster, at));
    (0..3).for_each(|at| cluster.serve(at));

    for at in 0..3 {
        until("the voter says why it waits", || {
            cluster.has_logged(at, NO_DATA)
        });
    }
    let status = until("the status says why", || {
        let status = cluster.lab.once("status").expect(69);
        status.contains("no voter has data\n").then_some(status)
    });
    let next = status.lines().last().unwrap();
    for advice in ["next: ", "restore a backup", "`once init`"] {
        assert!(next.contains(advice), "{status}");
    }

    let write = "cell seed second --answer-within 2s";
    cluster.lab.once(write).expect(69);

    for (at, name) in NAMES.into_iter().enumerate() {
        cluster.kill(at);
        let back = format!("mv data-{name} empty-{name} && mv old-{name} data-{name}");
        cluster.lab.script(&back).expect(0);
    }
    (0..3).for_each(|at| cluster.serve(at));
    assert_eq!(seed(&cluster), "first");
}

#[apply(test_case!)]
fn first_start_that_is_stuck_gets_no_advice_to_restore() {
    // The lists differ, so all voters are up and empty for as long as the status waits.
    let mut cluster = Cluster::prepare("");
    (0..2).for_each(|at| cluster.serve(at));
    cluster.voters = cluster.voters.replace("b=", "x=");
    cluster.serve(2);
    until("the bootstrap is stuck", || {
        cluster.has_logged(0, "was started with the voters")
    });

    let status = cluster.lab.once("status").expect(69);
    assert!(!status.contains("restore"), "{status}");
}

#[apply(test_case!)]
fn ticket_that_names_only_the_empty_voter_gets_no_advice_to_restore() {
    let mut cluster = cluster_then("--empty-disk wait");
    lose_disk(&mut cluster, 0);
    cluster.serve(0);
    until("a waits", || {
        cluster.has_logged(0, "once members replace a")
    });

    let (only_a, _) = cluster.voters.split_once(',').unwrap();
    let line = format!("ticket --may admin --voters {only_a} --secret-file secret");
    let ticket = cluster.lab.once(&line).expect(0);
    cluster.lab.write_private("ticket", &ticket);

    let status = cluster.lab.once("status").expect(69);
    assert!(!status.contains("restore"), "{status}");
}

/// Like a mount, the renames leave the voter's open files in a directory that its path no longer
/// leads to.
fn mount_late(cluster: &Cluster) {
    let swap = "mv data-c hidden-c && cp -a old-c data-c";
    cluster.lab.script(swap).expect(0);
}

fn assert_stops_and_returns_with_its_disk(cluster: &mut Cluster) {
    assert_eq!(cluster.wait_for_exit(2, false), Some(69));
    assert!(cluster.has_logged(2, "another directory has taken the place"));
    cluster.lab.script("diff -r old-c data-c").expect(0);

    cluster.serve(2);
    until_all_are_up(cluster);
}

#[apply(test_case!)]
fn empty_voter_stops_when_its_volume_is_mounted_late() {
    let mut cluster = cluster_then("--empty-disk rejoin");
    lose_disk(&mut cluster, 2);
    cluster.serve(2);
    until("c waits", || {
        cluster.has_logged(2, "once members replace c")
    });

    mount_late(&cluster);
    assert_stops_and_returns_with_its_disk(&mut cluster);
}

#[apply(test_case!)]
fn idle_voter_stops_when_a_copy_without_a_lock_file_is_mounted_late() {
    let mut cluster = cluster_then("");
    cluster.kill(2);
    let copy = "cp -a data-c old-c && rm old-c/lock";
    cluster.lab.script(copy).expect(0);
    cluster.serve(2);
    until_all_are_up(&cluster);

    mount_late(&cluster);
    assert_eq!(cluster.wait_for_exit(2, false), Some(69));
    cluster.lab.script("diff -r old-c data-c").expect(0);
}

#[apply(test_case!)]
fn voter_whose_lock_file_was_deleted_stops_when_its_volume_is_mounted_late() {
    let mut cluster = cluster_then("");
    lose_disk(&mut cluster, 2);
    cluster.serve(2);
    until("c waits", || {
        cluster.has_logged(2, "once members replace c")
    });

    cluster.lab.script("rm data-c/lock").expect(0);
    mount_late(&cluster);
    assert_stops_and_returns_with_its_disk(&mut cluster);
}

#[apply(test_case!)]
fn unguarded_voter_does_not_bootstrap_in_an_empty_directory_that_displaces_its_own() {
    for is_killed in [false, true] {
        let mut voter = Voter::start("[ -e data ] || { mkdir own; ln -s own data; }", "");
        voter.lab.once("cell seed first").expect(0);
        voter.lab.script("mkdir empty; ln -s empty next").expect(0);
        // Like a mount, and unlike `mv` and `mkdir`, this leaves no moment without a directory.
        fs::rename(voter.lab.path("next"), voter.lab.path("data")).unwrap();

        if is_killed {
            let mark = voter.lab.path("data/state.displaced");
            until("the voter has noticed", || mark.exists());
            voter.kill();
        } else {
            voter.lab.script(&format!("kill {}", voter.process.id()));
            until("the voter stops", || voter.process.try_wait().unwrap());
        }

        let restart = format!("serve --voter a {} --secret-file secret", voter.voters);
        let restarted = voter.lab.once(&format!("{restart} --data-dir data"));
        assert!(restarted.err.contains("took the place"), "{restarted:?}");

        voter.lab.script("rm data && mv own data").expect(0);
        voter.start_again();
        assert_eq!(voter.lab.once("cell seed second").expect(0), "first");
    }
}

#[apply(test_case!)]
fn every_command_recognizes_a_directory_that_has_displaced_a_voters_own() {
    let mut voter = Voter::start(":", "");
    let lab = voter.lab.clone();
    lab.once("cell seed first").expect(0);
    lab.once("backup nightly").expect(0);
    voter.kill();
    lab.script("rm -r data && mkdir data && touch data/state.displaced")
        .expect(0);

    let restore = "restore nightly --data-dir data";
    for line in [restore, "inspect data", "backup saved --data-dir data"] {
        let refused = lab.once(line);
        assert!(refused.err.contains("took the place"), "{refused:?}");
        assert_ne!(refused.code, Some(0));
    }

    let advice = lab.once(restore).err;
    assert!(advice.contains("delete `state.displaced`"), "{advice}");
    lab.script("rm data/state.displaced").expect(0);
    lab.once(restore).expect(0);
    voter.restart_with_new_ticket();
    assert_eq!(lab.once("cell seed second").expect(0), "first");
}

#[apply(test_case!)]
fn guarded_voter_stops_when_an_empty_directory_takes_the_place_of_its_own() {
    let mut cluster = cluster_then("--empty-disk wait");
    cluster.kill(2);
    cluster.serve(2);
    until_all_are_up(&cluster);

    let swap = "mv data-c own-c && mkdir data-c";
    cluster.lab.script(swap).expect(0);

    assert_eq!(cluster.wait_for_exit(2, false), Some(69));
    assert!(cluster.has_logged(2, "put them back"));
    assert!(!cluster.has_logged(2, "do not stop this voter"));

    let back = "rmdir data-c && mv own-c data-c";
    cluster.lab.script(back).expect(0);
    cluster.serve(2);
    until_all_are_up(&cluster);
}

#[apply(test_case!)]
fn replacement_writes_nothing_to_a_volume_that_was_mounted_late() {
    let mut cluster = cluster_then("");
    lose_disk(&mut cluster, 2);
    cluster.serve(2);
    until("c waits", || {
        cluster.has_logged(2, "once members replace c")
    });

    mount_late(&cluster);
    cluster.lab.once("members replace c");
    assert_stops_and_returns_with_its_disk(&mut cluster);
}

#[apply(test_case!)]
fn empty_voter_rejoins_after_a_minute_while_writes_go_on() {
    let mut cluster = cluster_then("--empty-disk rejoin");
    lose_disk(&mut cluster, 2);
    cluster.serve(2);
    until("the status says that c rejoins", || {
        cluster.lab.once("status").out.contains("waits to rejoin")
    });

    let mut count = 0;
    until("c has replaced its disk", || {
        count += 1;
        cluster.lab.once(&format!("cell {count} value")).expect(0);
        cluster.lab.once("status").code == Some(0)
    });
    until("the replacement is logged", || {
        (0..2).any(|at| cluster.has_logged(at, "replaced the lost disk of a voter"))
    });
    let logs = [cluster.lab.lines("a.log"), cluster.lab.lines("b.log")].concat();
    let waits = logs.iter().filter(|line| line.contains("waits to rejoin"));
    assert!((1..10).contains(&waits.count()), "not at every step");

    // The new disk is needed for the quorum now.
    cluster.kill(0);
    cluster.lab.once("cell last value").expect(0);
    assert_eq!(seed(&cluster), "first");
}

/// The twin has the voter's key, so an ordinary dial of the voter's address would reach the twin.
#[apply(test_case!)]
fn leader_does_not_take_an_empty_twin_for_the_voter_at_its_address() {
    let mut cluster = cluster_then("--empty-disk rejoin");
    cluster.kill(2);

    // iroh forgets its path to the real voter only with the last connection.
    until("the others have lost c", || {
        (0..2).all(|at| cluster.has_logged(at, "lost the connection to a voter"))
    });

    let (voters, elsewhere) = (&cluster.voters, free_addr());
    let mut twin = cluster.lab.command(env!("CARGO_BIN_EXE_once"));
    let line = format!(
        "serve --voter c --voters {voters} --secret-file secret --data-dir twin \
         --empty-disk rejoin --bind {elsewhere}"
    );
    twin.args(line.split(' ')).env_remove("ONCE_TICKET_FILE");
    let _twin = KillOnDrop(twin.spawn().unwrap());

    until("the status names the obstacle", || {
        let status = cluster.lab.once("status").out;
        status.contains("does not reach the empty voter at")
    });

    cluster.serve(2);
    until_all_are_up(&cluster);
}

/// Restarts `c` in an empty directory on tmpfs, which it returns.
fn serve_on_tmpfs(cluster: &mut Cluster) -> tempfile::TempDir {
    lose_disk(cluster, 2);
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    std::os::unix::fs::symlink(memory.path(), cluster.lab.path("data-c")).unwrap();
    cluster.serve(2);
    memory
}

#[apply(test_case!)]
#[requires(SHARED_MEMORY_DIR)]
fn status_leads_to_the_missing_volume_of_a_voter_on_tmpfs() {
    let mut cluster = cluster_then("--empty-disk rejoin");
    let _memory = serve_on_tmpfs(&mut cluster);

    until("the status points to the log", || {
        let status = cluster.lab.once("status").out;
        status.contains("next: read the log of c, and first repair")
    });
    until("the log names the fault", || {
        cluster.has_logged(2, NEEDS_VOLUME)
    });

    cluster.kill(2);
    cluster.lab.script("rm data-c && mv old-c data-c").expect(0);
    cluster.serve(2);
    until_all_are_up(&cluster);
}

#[apply(test_case!)]
#[requires(PERSISTENT_TMP, SHARED_MEMORY_DIR)]
fn voter_on_tmpfs_replaces_no_disk_until_it_has_a_volume() {
    let mut cluster = cluster_then("--empty-disk wait");
    let _memory = serve_on_tmpfs(&mut cluster);
    until("c says why it waits", || {
        cluster.has_logged(2, NEEDS_VOLUME)
    });

    let refused = cluster.lab.once("members replace c");
    let reason = "c: it keeps its data on temporary storage (in memory), so give it a persistent";
    assert!(refused.err.contains(reason), "{refused:?}");
    assert_ne!(refused.code, Some(0));
    assert!(!cluster.lab.once("members").expect(0).contains("learner"));

    cluster.kill(2);
    cluster.lab.script("rm data-c").expect(0);
    cluster.serve(2);
    until("c is replaced", || {
        cluster.lab.once("members replace c").code == Some(0)
    });
    until_all_are_up(&cluster);
}

#[apply(test_case!)]
#[requires(SHARED_MEMORY_DIR)]
fn voter_on_tmpfs_is_not_added() {
    let cluster = cluster_then("");
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let (a_and_b, _) = cluster.voters.rsplit_once(',').unwrap();
    let voters = format!("{a_and_b},d={}", free_addr());
    let _d = KillOnDrop(cluster.lab.start_line(&format!(
        "serve --voter d --voters {voters} --secret-file secret --empty-disk wait --data-dir {}",
        memory.path().display()
    )));

    until("the change is refused", || {
        let refused = cluster.lab.once(&format!("members set {voters}"));
        assert_ne!(refused.code, Some(0));
        refused.err.contains("d: it keeps its data on temporary")
    });
    until_all_are_up(&cluster);
}

#[apply(test_case!)]
#[requires(SHARED_MEMORY_DIR)]
fn disposable_voter_on_tmpfs_replaces_a_disk() {
    let mut cluster = cluster_then("--empty-disk bootstrap");
    let _memory = serve_on_tmpfs(&mut cluster);

    until("c is replaced", || {
        cluster.lab.once("members replace c").code == Some(0)
    });
    until_all_are_up(&cluster);
}
