//! A voter whose disk takes no more writes, or whose data directory is deleted.

use std::io::Read;
use std::process::Command;
use std::time::Duration;

use crate::support::once::{Cluster, Lab, NAMES, ended};
use crate::support::ports::free_addr;
use crate::support::prerequisites::unshare_mounts;
use crate::support::wait::until;
use crate::voter::Voter;

/// From now on each write of the voter fails.
fn fill_disk(voter: &Voter) {
    let pid = voter.process.id().to_string();
    let limit = Command::new("prlimit")
        .args(["--fsize=0:0", "--pid", &pid])
        .status();
    assert!(limit.expect("prlimit, of util-linux").success());
}

#[apply(test_case!)]
fn voter_with_a_full_disk_exits_with_69() {
    for more in ["", "--jobs default"] {
        // A write beyond the largest allowed file size ends a process, or fails if XFSZ is ignored.
        let mut voter = Voter::start("trap '' XFSZ", more);
        fill_disk(&voter);
        let writer = voter.lab.start_line("create a --answer-within 5s");
        let status = until("the voter exits", || voter.process.try_wait().unwrap());
        let mut log = String::new();
        let mut stderr = voter.process.stderr.take().unwrap();
        stderr.read_to_string(&mut log).unwrap();
        assert_eq!(status.code(), Some(69), "{more}: {log}");
        assert!(log.contains("the voter has stopped"), "{more}: {log}");
        assert_ne!(ended(writer).code, Some(0));
    }
}

/// An operator would delete the data if the error called it unusable.
#[apply(test_case!)]
fn voter_that_starts_on_a_full_disk_reports_it() {
    let mut voter = Voter::start(":", "");
    voter.kill();
    let voters = &voter.voters;
    let serve = format!("serve --voter a {voters} --secret-file secret --data-dir data");
    let full = voter
        .lab
        .script(&format!("trap '' XFSZ; ulimit -f 0; once {serve}"));
    assert!(full.err.contains("free disk space"), "{full:?}");
    assert!(!full.err.contains("cannot be used"), "{full:?}");
    full.expect(69);
    voter.restart();
}

#[apply(test_case!)]
fn advice_for_the_deleted_directory_of_an_idle_voter_saves_the_data() {
    let voter = Voter::start(":", "2> log");
    let lab = &voter.lab;
    lab.once("cell seed 42").expect(0);

    // A voter flushes after ten idle seconds, and a backup waits for that flush to end.
    std::thread::sleep(Duration::from_secs(13));
    lab.once("backup earlier").expect(0);
    std::fs::remove_dir_all(lab.path("data")).unwrap();

    let status = until("the status shows the fault", || {
        Some(lab.once("status")).filter(|status| status.code == Some(1))
    });
    assert!(status.out.contains("run `once backup` now"), "{status:?}");

    lab.once("backup saved").expect(0);
    let inspected = lab.once("inspect saved").expect(0);
    assert!(inspected.contains("1 cell"), "{inspected}");
}

#[apply(test_case!)]
fn voter_whose_directory_is_deleted_is_replaced_as_advised() {
    let mut cluster = Cluster::start();
    let lab = cluster.lab.clone();
    lab.once("cell seed 42").expect(0);
    std::fs::remove_dir_all(lab.path("data-c")).unwrap();
    until("the status shows the fault", || {
        lab.once("status").code == Some(1)
    });

    lab.once("backup saved").expect(0);
    cluster.kill(2);
    cluster.serve(2);
    until("c waits", || {
        lab.once("members").out.contains("members replace c")
    });
    lab.once("members replace c").expect(0);
    until("all is well", || lab.once("status").code == Some(0));
}

#[apply(test_case!)]
fn voters_whose_directories_are_all_deleted_refuse_new_data_until_they_are_replaced() {
    let mut cluster = Cluster::start_with("");
    let lab = cluster.lab.clone();
    lab.once("cell seed only-copy").expect(0);

    // No flush must fall between the deletion and the voters' next look at their directories. They
    // flush once after their start, and then ten seconds after the last write.
    until("every voter has flushed", || {
        let flushed = "for name in a b c; do grep -qa only-copy data-$name/state* || exit 1; done";
        lab.script(flushed).code == Some(0) && lab.once("status").code == Some(0)
    });
    lab.once("cell last 1").expect(0);
    lab.script("rm -r data-a data-b data-c").expect(0);

    until("the leader says why it refuses", || {
        (0..3).any(|at| cluster.has_logged(at, "too few voters have a data directory"))
    });
    let refused = lab.once("cell new 1");
    assert!(refused.err.contains("`once status` says"), "{refused:?}");
    refused.expect(69);

    let status = lab.once("status").expect(1);
    assert!(status.contains(": new data is refused"), "{status}");
    assert!(status.contains("run `once backup` now"), "{status}");
    lab.once("backup saved").expect(0);

    // The backup has both the flushed value and the later one.
    lab.once("restore saved --data-dir restored").expect(0);
    let inspected = lab.once("inspect restored").expect(0);
    assert!(inspected.contains("2 cells"), "{inspected}");

    let early = lab.once("members replace c");
    assert!(early.err.contains("restart c"), "{early:?}");
    early.expect(1);

    for (at, name) in NAMES.into_iter().enumerate() {
        cluster.kill(at);
        cluster.serve(at);
        until("the voter is replaced", || {
            lab.once(&format!("members replace {name}")).code == Some(0)
        });
    }
    until("writes resume", || lab.once("cell new 1").code == Some(0));
    assert_eq!(lab.once("cell seed").expect(0), "only-copy");
}

/// Each start gets one more inode, so it fails at every file and directory that a voter creates.
#[apply(test_case!)]
#[requires(MOUNT_NAMESPACES)]
fn voter_without_inodes_names_them_and_starts_once_it_has_enough() {
    let lab = Lab::new();
    lab.once("secret --out secret").expect(0);

    let voters = format!("--voters a={} --secret-file secret", free_addr());
    let script = format!(
        "set -e
        once ticket --may admin {voters} >ticket; chmod 600 ticket
        mkdir disk; mount -t tmpfs -o nr_inodes=1 none disk
        for inodes in $(seq 2 40); do
            rm -f exited
            (once serve --voter a {voters} --data-dir disk/data 2>log & echo $! >pid
                wait $! || true; touch exited) &
            until [ -e exited ]; do
                if ONCE_TICKET_FILE=ticket once cell seed 1 --answer-within 1s >/dev/null 2>&1; then
                    kill $(cat pid); wait; exit 0
                fi
            done
            tail -n 1 log
            mount -o remount,nr_inodes=$inodes disk
        done
        exit 1"
    );
    lab.write_private("starts", &script);

    let errors = lab.script(&format!("{} sh starts", unshare_mounts()));
    let errors = errors.expect(0);
    assert!(errors.lines().count() > 2, "{errors}");
    for error in errors.lines() {
        assert!(error.contains("inodes (df -i)"), "{errors}");
    }
}
