//! Power cuts on a real file system. A killed process leaves its writes in the page cache, so only
//! these tests notice if an fsync never reaches the kernel.

mod copies;
mod disk;
mod failed_writes;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};

use crate::scratch;
use crate::support::ports::free_addr;
use crate::support::process::{Node, SECRET, Spec};
use crate::support::wait::until;
use disk::Disk;

const NAMES: [&str; 3] = ["a", "b", "c"];

const ALL: [usize; 3] = [0, 1, 2];

/// Enough that some write is in flight at every moment.
const WRITERS: usize = 8;

/// How many values are acknowledged between two steps of a test.
const VALUES_PER_STEP: usize = 40;

/// Small, so that cuts also meet new segments.
const SEGMENT_BYTES: u64 = 128 * 1024;

/// The number of concurrent reads on one voter.
const READS_MAX: usize = 32;

/// Three voters, each on its own disk.
struct Cluster {
    // Before the disks, so that the processes end first.
    voters: [Option<Node>; 3],
    disks: [Disk; 3],
    spec: Spec,
}

impl Cluster {
    fn bootstrap() -> Self {
        scratch::sweep();
        let mut cluster = Self {
            voters: Default::default(),
            disks: ALL.map(|_| Disk::new()),
            spec: Spec {
                network: "power-cuts".into(),
                voters: NAMES.map(|name| (name.into(), free_addr())).into(),
                secret: Some(SECRET.into()),
                ..Spec::default()
            },
        };
        cluster.start(&ALL);
        cluster
    }

    fn voter(&self, at: usize) -> &Node {
        self.voters[at].as_ref().expect("the voter is running")
    }

    fn start(&mut self, voters: &[usize]) {
        for &at in voters {
            self.voters[at] = Some(Node::spawn(&Spec {
                voter: Some(NAMES[at].into()),
                dir: Some(self.disks[at].path("data")),
                segment_bytes: Some(SEGMENT_BYTES),
                ..self.spec.clone()
            }));
        }
        voters.iter().for_each(|at| self.voter(*at).ready());
    }

    /// Cuts the power of these voters together, and remounts their disks.
    fn cut_power(&mut self, voters: &[usize]) {
        println!("power cut of {voters:?}");
        // A machine without power does not react to its failing disk or to the other voters.
        for at in voters {
            let pid = Pid::from_raw(self.voter(*at).pid() as i32).expect("no process is 0");
            kill_process(pid, Signal::STOP).expect("the process is our child");
        }
        thread::scope(|scope| {
            for disk in voters.iter().map(|at| &self.disks[*at]) {
                scope.spawn(|| disk.cut_power());
            }
        });
        for &at in voters {
            self.voters[at] = None;
            self.disks[at].restore_power();
        }
    }

    /// Asserts that every running voter has these values.
    fn check(&self, values: &[(String, String)]) {
        for voter in self.voters.iter().flatten() {
            for values in values.chunks(READS_MAX) {
                let reads = values.iter().map(|(cell, _)| vec!["linear", cell]);
                let replies = voter.call_all(&reads.collect::<Vec<_>>());
                for ((cell, value), mut reply) in values.iter().zip(replies) {
                    if reply[0] == "offline" {
                        reply = voter.linear(cell);
                    }
                    let (name, kind) = (&voter.name, &reply[0]);
                    assert!(reply == ["some", value], "{name} lost {cell}: {kind}");
                }
            }
        }
        println!("{} acknowledged values are there", values.len());
    }
}

/// Writers of new cells, on an observer that keeps its power.
struct Load {
    observer: Node,
    next_cell: AtomicUsize,
    /// Each cell with its value.
    acknowledged: Mutex<Vec<(String, String)>>,
    is_stopped: AtomicBool,
}

impl Load {
    fn new(cluster: &Cluster) -> Self {
        let observer = Node::spawn(&cluster.spec);
        observer.ready();
        Self {
            observer,
            next_cell: AtomicUsize::new(0),
            acknowledged: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Runs `steps` while writing values whose padding `bytes_of` gives for each cell's number.
    fn during(&self, bytes_of: fn(usize) -> usize, steps: impl FnOnce()) {
        /// Stops the writers even if a step fails.
        struct Stop<'a>(&'a AtomicBool);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Relaxed);
            }
        }
        thread::scope(|scope| {
            let _stop = Stop(&self.is_stopped);
            for _ in 0..WRITERS {
                scope.spawn(|| self.write_until_stopped(bytes_of));
            }
            steps();
        });
    }

    /// Never writes a cell twice, because a retry could bring back a value that was lost.
    fn write_until_stopped(&self, bytes_of: fn(usize) -> usize) {
        while !self.is_stopped.load(Relaxed) {
            let number = self.next_cell.fetch_add(1, Relaxed);
            let cell = format!("cell-{number}");
            let value = format!("{number}{}", "x".repeat(bytes_of(number)));
            let reply = self.observer.call(&["write", &cell, &value]);
            match reply[0].as_str() {
                "ok" => self.acknowledged.lock().unwrap().push((cell, value)),
                "offline" => {}
                _ => panic!("{cell}: {reply:?}"),
            }
        }
    }

    fn acknowledged(&self) -> Vec<(String, String)> {
        self.acknowledged.lock().unwrap().clone()
    }

    fn wait_for_progress(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let goal = count() + VALUES_PER_STEP;
        until("more writes are acknowledged", || count() >= goal);
    }
}

#[apply(test_case!)]
#[requires(LOOP_DEVICES, MKFS_EXT4, XFS_IO)]
fn acknowledged_values_survive_cuts_of_one_voter_and_of_all() {
    let mut cluster = Cluster::bootstrap();
    let load = Load::new(&cluster);
    // From a few bytes to three pages.
    let bytes_of = |number| number * 997 % 12_000;
    load.during(bytes_of, || {
        for at in ALL {
            let (witness, last) = ((at + 1) % 3, (at + 2) % 3);
            load.wait_for_progress();
            cluster.cut_power(&ALL);
            cluster.start(&ALL);

            load.wait_for_progress();
            cluster.cut_power(&[at]);
            load.wait_for_progress();
            cluster.start(&[at]);

            // Only the witness then has the newest values, so no other disk can hide a loss.
            load.wait_for_progress();
            cluster.cut_power(&[at]);
            load.wait_for_progress();
            cluster.cut_power(&[witness, last]);
            cluster.start(&[at, witness]);
            load.wait_for_progress();
            cluster.start(&[last]);
        }
    });
    cluster.check(&load.acknowledged());
}

/// Once the log is purged, the early values are only in the state.
#[apply(test_case!)]
#[requires(LOOP_DEVICES, MKFS_EXT4, XFS_IO)]
fn values_survive_a_cut_after_their_log_is_purged() {
    let mut cluster = Cluster::bootstrap();
    let load = Load::new(&cluster);
    let first_segments = cluster.disks.each_ref().map(|disk| {
        let segments = std::fs::read_dir(disk.path("data/log")).expect("a log");
        let first = segments.map(|entry| entry.expect("a segment").path()).min();
        first.expect("a segment")
    });
    load.during(
        |_| 400_000,
        || {
            until("every voter purges its log", || {
                first_segments.iter().all(|segment| !segment.exists())
            });
            cluster.cut_power(&ALL);
            cluster.start(&ALL);
        },
    );
    cluster.check(&load.acknowledged());
}
