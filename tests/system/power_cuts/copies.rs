//! A start on a data directory that was just copied is interrupted, and loses nothing.
//!
//! The copy is made as by `rsync --preallocate`. Until the kernel writes its pages back, ext4 marks
//! all of its blocks as unwritten, like those of a failed writeback.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::disk::Disk;
use crate::scratch;
use crate::support::output::Finished;
use crate::support::ports::free_addr;
use crate::support::process::{Node, SECRET, Spec};

const CELLS: [&str; 3] = ["one", "two", "three"];

/// The user `nobody`, who cannot use the blocks that ext4 reserves for root.
const UNPRIVILEGED_ID: u32 = 65_534;

/// The directory of a sole voter that has stopped cleanly.
struct Original {
    disk: Disk,
    spec: Spec,
}

impl Original {
    fn new() -> Self {
        scratch::sweep();
        let disk = Disk::new();
        let spec = Spec {
            network: "copies".into(),
            voters: vec![("a".into(), free_addr())],
            voter: Some("a".into()),
            dir: Some(disk.path("original")),
            secret: Some(SECRET.into()),
            // The log gets several segments.
            segment_bytes: Some(128 * 1024),
            ..Spec::default()
        };

        let node = Node::spawn(&spec);
        node.ready();
        for cell in CELLS {
            let reply = node.call_until_confirmed(&["write", cell, &value_of(cell)]);
            assert_eq!(reply[0], "ok");
        }
        node.end();

        Self { disk, spec }
    }

    /// Returns the settings of a voter on a new copy.
    fn copy(&self, name: &str) -> Spec {
        let dir = self.disk.path(name);
        copy_without_fsync(&self.disk.path("original"), &dir);

        Spec {
            dir: Some(dir),
            ..self.spec.clone()
        }
    }
}

fn value_of(cell: &str) -> String {
    cell.repeat(40_000)
}

fn copy_without_fsync(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir(to).unwrap();
        for entry in fs::read_dir(from).unwrap() {
            let name = entry.unwrap().file_name();
            copy_without_fsync(&from.join(&name), &to.join(&name));
        }
        return;
    }

    let bytes = fs::read(from).unwrap();
    let mut file = File::create_new(to).unwrap();
    if !bytes.is_empty() {
        fallocate(&file, FallocateFlags::empty(), 0, bytes.len() as u64).unwrap();
    }
    file.write_all(&bytes).unwrap();
}

fn assert_is_whole(copy: &Spec) {
    let node = Node::spawn(copy);
    node.ready();
    for cell in CELLS {
        let expected = ["some", &value_of(cell)];
        assert!(node.linear(cell) == expected, "{cell} is lost");
    }
}

/// Fills a disk until only a part of root's reserve is free, and returns the file that does so.
fn fill(disk: &Disk) -> PathBuf {
    let path = disk.path("filler");
    let stats = statvfs(disk.path("")).unwrap();
    let blocks = stats.f_bavail.midpoint(stats.f_bfree);

    let file = File::create_new(&path).unwrap();
    fallocate(&file, FallocateFlags::empty(), 0, blocks * stats.f_frsize).unwrap();
    path
}

/// Writes a script that runs this test binary as the unprivileged user. The capability lets that
/// user reach the binary and the disk.
fn write_unprivileged_launcher(path: &Path) {
    let binary = std::env::current_exe().unwrap();
    let script = format!(
        "#!/bin/sh\nexec setpriv --reuid {UNPRIVILEGED_ID} --regid {UNPRIVILEGED_ID} \
         --clear-groups --inh-caps +dac_override --ambient-caps +dac_override '{}' \"$@\"\n",
        binary.display()
    );

    fs::write(path, script).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

#[apply(test_case!)]
#[requires(LOOP_DEVICES, MKFS_EXT4)]
fn copy_survives_a_crash_at_every_change_of_its_first_start() {
    let original = Original::new();

    for changes in 0.. {
        println!("a crash after {changes} changes");
        let copy = original.copy(&format!("copy-{changes}"));
        let node = Node::spawn(&Spec {
            abort_after_changes: Some(changes),
            ..copy.clone()
        });
        let has_served = node.try_ready().is_ok()
            && (node.try_call(&["linear", CELLS[0]])).is_some_and(|reply| reply[0] == "some");
        drop(node);

        assert_is_whole(&copy);
        if has_served {
            assert!(changes > 0, "no start has crashed");
            return;
        }
    }
}

#[apply(test_case!)]
#[requires(LOOP_DEVICES, MKFS_EXT4)]
fn copy_survives_a_first_start_on_a_full_disk() {
    let original = Original::new();
    let launcher = original.disk.path("launcher");
    write_unprivileged_launcher(&launcher);

    let filler = fill(&original.disk);
    let copy = original.copy("copy");
    let mut chown = Command::new("chown");
    chown.args(["-R", &UNPRIVILEGED_ID.to_string()]);
    Finished::run(chown.arg(original.disk.path("copy"))).expect(0);

    let node = Node::spawn(&Spec {
        program: Some(launcher),
        ..copy.clone()
    });
    let error = node.try_ready().unwrap_err();
    drop(node);
    assert!(error.contains("No space left"), "{error}");

    fs::remove_file(filler).unwrap();
    assert_is_whole(&copy);
    assert_eq!(error.matches("free disk space").count(), 1, "{error}");
}
