//! Voters that lose their disks are replaced under write load.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use crate::support::process::{Cluster, Node};
use crate::support::wait::until;

/// The number of cells that exist before the first disk is lost.
const CELLS: usize = 1_000;

/// How many disks are lost: `RAFT_ONCE_WIPES`, or this.
const WIPES: usize = 6;

/// Writes new cells until `stop` is set, and returns how many were acknowledged.
fn write_until_stopped(observer: &Node, stop: &AtomicBool) -> usize {
    let mut written = 0;
    while !stop.load(Ordering::Relaxed) {
        let cell = format!("load-{written}");
        assert_eq!(
            observer.call_until_confirmed(&["write", &cell, &cell])[0],
            "ok"
        );
        written += 1;
    }
    written
}

#[test]
fn replacing_each_disk_in_turn_loses_no_write() {
    let wipes = std::env::var("RAFT_ONCE_WIPES").ok();
    let wipes = wipes.map_or(WIPES, |wipes| wipes.parse().expect("a number"));
    let mut cluster = Cluster::new("wiped");
    cluster.start_all([0, 1, 2]);
    let observer = cluster.observer();
    let cells: Vec<_> = (0..CELLS).map(|cell| cell.to_string()).collect();
    let writes: Vec<_> = cells.iter().map(|cell| vec!["write", cell, cell]).collect();
    for reply in observer.call_all(&writes) {
        assert_eq!(reply[0], "ok", "{reply:?}");
    }
    let stop = AtomicBool::new(false);
    let (written, slowest) = std::thread::scope(|scope| {
        let load = scope.spawn(|| write_until_stopped(&observer, &stop));
        let mut slowest = 0;
        for wipe in 0..wipes {
            let (at, name) = (wipe % 3, ["a", "b", "c"][wipe % 3]);
            cluster.kill(at);
            std::fs::remove_dir_all(cluster.data_dir(at)).unwrap();
            cluster.start(at);
            until(format!("{name} waits"), || {
                let waiting_for = cluster.node(at).status().waiting_for;
                waiting_for.contains("once members replace")
            });
            let started_at = Instant::now();
            let replaced = cluster.node((at + 1) % 3).call(&["replace", name]);
            assert_eq!(replaced, ["ok", "3"], "wipe {wipe}");
            until(format!("{name} votes"), || {
                cluster.node(at).status().is_connected
            });
            slowest = slowest.max(started_at.elapsed().as_millis());
        }
        stop.store(true, Ordering::Relaxed);
        (load.join().unwrap(), slowest)
    });
    println!("{wipes} disks lost, {written} writes meanwhile; replaced within {slowest} ms");
    assert!(written > 0);
    // Every disk was lost at least once: what they have now came from the others.
    for at in 0..3 {
        let reads = |cells: &[String]| -> Vec<_> {
            let reads: Vec<_> = cells.iter().map(|cell| vec!["linear", cell]).collect();
            cluster.node(at).call_all(&reads)
        };
        for (cell, value) in cells.iter().zip(reads(&cells)) {
            assert_eq!(value, ["some", cell]);
        }
        let load: Vec<_> = (0..written).map(|cell| format!("load-{cell}")).collect();
        for chunk in load.chunks(CELLS) {
            for (cell, value) in chunk.iter().zip(reads(chunk)) {
                assert_eq!(value, ["some", cell]);
            }
        }
    }
}
