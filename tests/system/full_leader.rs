//! A replacement voter that needs a snapshot, from a leader without the disk space for one.

use std::fs;

use raft_once::{Network, Once, Ticket};

use crate::support::once::{Cluster, Lab, ended};
use crate::support::wait::until;

/// Small file systems for the data of `a` and `b`.
struct SmallDisks(Lab);

impl Drop for SmallDisks {
    fn drop(&mut self) {
        self.0.script("umount --lazy data-a data-b");
    }
}

/// Writes more than the log keeps.
#[tokio::main(flavor = "current_thread")]
async fn write_values(lab: &Lab) {
    let ticket: Ticket = lab.lines("ticket")[0].parse().unwrap();
    let network = Network::join(ticket).await.unwrap();
    for number in 0..80 {
        let cell = Once::<String>::writer(&network, number.to_string());
        let value = cell.get_or_init(async || "x".repeat(1_000_000)).await;
        value.unwrap();
    }
    network.shutdown().await;
}

#[apply(test_case!)]
#[requires(TMPFS)]
fn replace_and_status_name_the_leader_that_lacks_space() {
    let mut cluster = Cluster::prepare("");
    let disks = SmallDisks(cluster.lab.clone());
    let lab = &disks.0;
    let mount =
        "for dir in data-a data-b; do mkdir $dir; mount -t tmpfs -o mode=700 none $dir; done";
    lab.script(mount).expect(0);
    (0..3).for_each(|at| cluster.serve(at));
    cluster.wait_for_quorum();
    write_values(lab);
    cluster.kill(2);
    fs::remove_dir_all(lab.path("data-c")).unwrap();
    // An idle voter takes a snapshot after ten seconds, and then purges its log.
    std::thread::sleep(std::time::Duration::from_secs(15));
    let resize = |free_mib: u32| {
        let size = format!("$(($(du -sm $dir | cut -f 1) + {free_mib}))m");
        let script =
            format!("for dir in data-a data-b; do mount -o remount,size={size} $dir; done");
        lab.script(&script).expect(0);
    };
    resize(60);

    cluster.serve(2);
    until("c waits", || {
        lab.once("members").out.contains("members replace c")
    });
    let mut replace = lab.command(env!("CARGO_BIN_EXE_once"));
    let notes = fs::File::create(lab.path("notes")).unwrap();
    let replace = replace.args(["members", "replace", "c"]).stderr(notes);
    let replace = replace.spawn().unwrap();
    let cause = "has not enough disk space for a copy of its state";
    until("the command names the cause", || {
        lab.lines("notes").concat().contains(cause)
    });
    assert!(lab.once("status").out.contains(cause));
    resize(500);
    ended(replace).expect(0);
}
