//! Clusters that fill real file systems of 400 MB.

use std::fs;
use std::time::Duration;

use futures::future::join_all;
use raft_once::lease::Leases;
use raft_once::task::Tasks;
use raft_once::{Network, OnceError, OnceMap, Reserve, Ticket};
use tokio::runtime::Runtime;

use crate::support::once::{Cluster, Lab};
use crate::support::wait::until;

const VALUE_BYTES: usize = 1_000_000;

/// More values than a disk can take.
const VALUES_MAX: u32 = 400;

/// A cluster whose voters have a disk image each, and an observer of it.
struct Rig {
    network: Network,
    runtime: Runtime,
    cluster: Cluster,
    /// Dropped after the voters.
    disks: Disks,
}

struct Disks(Lab);

impl Drop for Disks {
    fn drop(&mut self) {
        self.0.script("umount --lazy data-a data-b data-c");
    }
}

impl Rig {
    fn start(file_system: &str, megabytes: [u32; 3]) -> Self {
        let mut cluster = Cluster::prepare("");
        let disks = Disks(cluster.lab.clone());
        for (name, size) in ["a", "b", "c"].into_iter().zip(megabytes) {
            let mount = format!(
                "set -e; truncate -s {size}MB {name}.img; mkfs.{file_system} -q {name}.img
                 mkdir data-{name}; mount -o loop {name}.img data-{name}; chmod 700 data-{name}"
            );
            cluster.lab.script(&mount).expect(0);
        }
        (0..3).for_each(|at| cluster.serve(at));
        cluster.wait_for_quorum();

        let runtime = Runtime::new().unwrap();
        let ticket: Ticket = cluster.lab.lines("ticket")[0].parse().unwrap();
        let network = Network::join(ticket);
        Self {
            network: runtime.block_on(network).unwrap(),
            runtime,
            cluster,
            disks,
        }
    }

    /// Writes with eight callers until each is refused, and returns the acknowledged keys.
    fn fill(&self, map: &OnceMap<u32, String>, first_key: u32) -> Vec<u32> {
        let callers = (0..8).map(async |caller| {
            let mut acknowledged = Vec::new();
            for key in (first_key + caller..first_key + VALUES_MAX).step_by(8) {
                match claim(map, key).await {
                    Ok(()) => acknowledged.push(key),
                    Err(OnceError::DiskFull) => break,
                    Err(error) => panic!("{error}"),
                }
            }
            acknowledged
        });
        self.runtime.block_on(join_all(callers)).concat()
    }

    /// Fills the disks until the refusals outlast the flush and the purge of the log that follow.
    fn fill_for_good(&self, map: &OnceMap<u32, String>) -> Vec<u32> {
        let mut keys = Vec::new();
        for round in 0..10 {
            let added = self.fill(map, round * VALUES_MAX);
            if added.is_empty() {
                return keys;
            }
            keys.extend(added);
            std::thread::sleep(Duration::from_secs(13));
        }
        panic!("the refusals do not last");
    }

    fn assert_all_readable(&self, map: &OnceMap<u32, String>, keys: &[u32]) {
        for key in keys {
            let stored = self.runtime.block_on(map.get(key)).unwrap();
            assert!(stored == Some(value(*key)), "{key} is lost");
        }
    }

    fn running_voters(&mut self) -> usize {
        let nodes = self.cluster.nodes.iter_mut().flatten();
        nodes
            .filter_map(|node| node.try_wait().unwrap().is_none().then_some(()))
            .count()
    }
}

fn value(key: u32) -> String {
    format!("{key:010}").repeat(VALUE_BYTES / 10)
}

/// Retries, because a busy machine can time out a large write.
async fn claim(map: &OnceMap<u32, String>, key: u32) -> Result<(), OnceError> {
    for _ in 0..20 {
        match map.claim(key, value(key)).await {
            Err(error) if error.is_retryable() => {}
            result => return result.map(drop),
        }
    }
    panic!("the cluster does not respond");
}

fn full_cluster_keeps_serving(file_system: &str) {
    let mut rig = Rig::start(file_system, [400; 3]);
    let lab = rig.disks.0.clone();
    let map = OnceMap::<u32, String>::writer(&rig.network, "values");
    let begun = rig.runtime.block_on(async {
        let lock = Leases::new(&rig.network, "tests").acquire("lock").await;
        let task = Tasks::new(&rig.network, "default").task("pending");
        task.create().await.unwrap();
        (lock.unwrap(), map.reserve(u32::MAX).await.unwrap())
    });
    let (lock, Reserve::Granted(reservation)) = begun else {
        panic!("the key is new");
    };

    let mut keys = rig.fill_for_good(&map);
    assert!(keys.len() >= 50, "{}", keys.len());
    assert_refusals(&lab);

    rig.runtime
        .block_on(reservation.commit(value(u32::MAX)))
        .unwrap();
    keys.push(u32::MAX);
    assert!(lock.is_held());
    lab.once("run pending -- true").expect(0);
    lab.once("tickets revoke leaked");
    assert!(lab.once("tickets").expect(0).contains("leaked"));
    lab.once("backup full.backup").expect(0);
    assert!(
        fs::metadata(lab.path("full.backup")).unwrap().len() > (keys.len() * VALUE_BYTES) as u64
    );

    // Restart all voters, and then replace one.
    assert_eq!(rig.running_voters(), 3);
    (0..3).for_each(|at| rig.cluster.kill(at));
    lab.script("rm -r data-c/*").expect(0);
    (0..3).for_each(|at| rig.cluster.serve(at));
    until("c waits", || {
        lab.once("members").out.contains("members replace c")
    });
    lab.once("members replace c").expect(0);

    rig.cluster.kill(0);
    rig.cluster.wait_for_quorum();
    rig.assert_all_readable(&map, &keys);
    assert_eq!(rig.running_voters(), 2);
}

/// Checks the command and the status of a full cluster.
fn assert_refusals(lab: &Lab) {
    for line in ["cell new 1", "run new -- echo ran", "create new"] {
        let refused = lab.once(line);
        assert!(refused.err.contains("nearly full"), "{line}: {refused:?}");
        assert!(!refused.err.contains("not connected"), "{refused:?}");
        assert_eq!(refused.expect(69), "");
    }

    let status = lab.once("status").expect(1);
    assert!(status.contains("its disk has no room"), "{status}");
    assert!(status.contains("new data is refused"), "{status}");
}

#[apply(test_case!)]
#[requires(LOOP_DEVICES)]
fn file_system_that_reports_no_size_is_not_full() {
    let mut cluster = Cluster::prepare("");
    let _disks = Disks(cluster.lab.clone());
    let mount = "set -e; for dir in data-a data-b data-c; do
                     mkdir $dir; mount -t ramfs -o mode=700 none $dir
                 done";
    cluster.lab.script(mount).expect(0);
    (0..3).for_each(|at| cluster.serve(at));
    cluster.wait_for_quorum();

    until("the disks are measured", || {
        cluster.lab.once("status").code == Some(0)
    });
    cluster.lab.once("cell seed 1").expect(0);
}

#[apply(test_case!)]
#[requires(LOOP_DEVICES, MKFS_EXT4)]
fn full_cluster_keeps_serving_on_ext4() {
    full_cluster_keeps_serving("ext4");
}

#[apply(test_case!)]
#[requires(LOOP_DEVICES, MKFS_XFS)]
fn full_cluster_keeps_serving_on_xfs() {
    full_cluster_keeps_serving("xfs");
}

#[apply(test_case!)]
#[requires(LOOP_DEVICES, MKFS_XFS)]
fn writes_resume_whenever_the_entries_have_expired() {
    let mut rig = Rig::start("xfs", [400; 3]);
    let map = OnceMap::expiring(&rig.network, "values", Duration::from_secs(40));

    for round in 0..3 {
        let keys = rig.fill(&map, round * VALUES_MAX);
        assert!(
            (20..VALUES_MAX as usize).contains(&keys.len()),
            "{round}: {}",
            keys.len()
        );

        std::thread::sleep(Duration::from_secs(55));
        until("there is room", || {
            rig.disks.0.once("status").code == Some(0)
        });
    }
    assert_eq!(rig.running_voters(), 3);
}

#[apply(test_case!)]
#[requires(LOOP_DEVICES, MKFS_XFS)]
fn writes_resume_when_two_disks_are_enlarged_and_outlive_the_third() {
    let mut rig = Rig::start("xfs", [400; 3]);
    let map = OnceMap::writer(&rig.network, "values");
    let mut keys = rig.fill_for_good(&map);

    let enlarge = "set -e; for name in a b; do
            truncate -s 2GB $name.img
            losetup -c $(findmnt -n -o SOURCE data-$name); xfs_growfs data-$name
        done";
    rig.disks.0.script(enlarge).expect(0);
    until("there is room", || {
        rig.disks.0.once("cell new 1").code == Some(0)
    });

    until("the status fails because of the third disk", || {
        let status = rig.disks.0.once("status");
        status.code == Some(1) && status.out.contains("the next loss stops")
    });

    let added = rig.fill(&map, 100 * VALUES_MAX);
    assert_eq!(added.len(), VALUES_MAX as usize);
    keys.extend(added);
    rig.assert_all_readable(&map, &keys);
    assert!(rig.running_voters() >= 2);
}
