//! A directory that `once` refuses is unchanged, whichever file is lost or corrupt: it may be the
//! last copy of the data.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::support::once::{Lab, ended, kill};
use crate::support::prerequisites::unshare_mounts;
use crate::support::wait::until;
use crate::voter::Voter;

/// The contents of each file below a directory, and `None` for each subdirectory.
type Tree = BTreeMap<PathBuf, Option<Vec<u8>>>;

type Corruption = fn(&mut Vec<u8>);

const CORRUPTIONS: [(&str, Corruption); 6] = [
    ("empty", Vec::clear),
    ("cut in half", |bytes| bytes.truncate(used(bytes) / 2)),
    ("zeroed", |bytes| bytes.fill(0)),
    ("first byte flipped", |bytes| flip(bytes, 0)),
    ("middle byte flipped", |bytes| {
        let middle = used(bytes) / 2;
        flip(bytes, middle);
    }),
    ("every page flipped", |bytes| {
        (100..used(bytes))
            .step_by(4096)
            .for_each(|at| flip(bytes, at));
    }),
];

/// Returns the length without preallocated zeros.
fn used(bytes: &[u8]) -> usize {
    let mut pages = bytes.chunks(4096);
    let last = pages.rposition(|page| page != &[0; 4096][..page.len()]);
    last.map_or(0, |last| bytes.len().min((last + 1) * 4096))
}

fn flip(bytes: &mut [u8], at: usize) {
    if let Some(byte) = bytes.get_mut(at) {
        *byte ^= 1;
    }
}

fn read_tree(dir: &Path) -> Tree {
    let mut tree = Tree::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            tree.extend(read_tree(&path));
        }
        tree.insert(path.clone(), fs::read(path).ok());
    }
    tree
}

fn write_tree(dir: &Path, tree: &Tree) {
    fs::remove_dir_all(dir).unwrap();
    fs::create_dir(dir).unwrap();
    for (path, contents) in tree {
        let Some(bytes) = contents else {
            fs::create_dir(path).unwrap();
            continue;
        };
        fs::write(path, bytes).unwrap();
        let file = fs::File::open(path).unwrap();
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .unwrap();
        // `once` waits for a new empty file to be filled.
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
}

/// Returns `intact` without each file or subdirectory, and with each corruption of each file.
fn corrupt_trees(intact: &Tree) -> Vec<(String, Tree)> {
    let mut trees = Vec::new();
    for (path, contents) in intact {
        let name = path.file_name().unwrap().display();
        let mut without = intact.clone();
        without.retain(|other, _| !other.starts_with(path));
        trees.push((format!("{name} missing"), without));
        for (kind, corrupt) in CORRUPTIONS {
            let mut corrupted = contents.clone();
            corrupted.iter_mut().for_each(corrupt);
            if corrupted != *contents {
                let mut tree = intact.clone();
                tree.insert(path.clone(), corrupted);
                trees.push((format!("{name} {kind}"), tree));
            }
        }
    }
    trees
}

/// Runs `is_refused` on each corrupt tree, and returns the names of those that it refused.
fn check_refusals(
    dir: &Path,
    trees: &[(String, Tree)],
    is_refused: impl Fn() -> bool,
) -> Vec<String> {
    let mut refused = Vec::new();
    for (name, tree) in trees {
        write_tree(dir, tree);
        if is_refused() {
            let after = read_tree(dir);
            let paths = after.keys().chain(tree.keys());
            let changed = paths.filter(|path| after.get(*path) != tree.get(*path));
            let changed: Vec<_> = changed.collect();
            assert!(changed.is_empty(), "{name}: changed {changed:?}");
            refused.push(name.clone());
        }
    }
    refused
}

/// Returns a killed voter whose log no longer begins with the first entry, because it was restored.
fn stopped_voter() -> Voter {
    let mut voter = Voter::start(":", "");
    voter.lab.once("cell seed 7").expect(0);
    voter.lab.once("backup backup").expect(0);
    voter.kill();
    fs::remove_dir_all(voter.lab.path("data")).unwrap();
    voter.lab.once("restore backup --data-dir data").expect(0);
    voter.restart_with_new_ticket();
    voter.lab.once("run a -- true").expect(0);
    voter.kill();
    voter
}

#[apply(test_case!)]
fn refused_voter_leaves_its_data_directory_unchanged() {
    let voter = stopped_voter();
    let (lab, dir) = (&voter.lab, voter.lab.path("data"));
    let intact = read_tree(&dir);
    let mut trees = corrupt_trees(&intact);
    let mut only_pages = intact;
    only_pages
        .retain(|path, _| !path.starts_with(dir.join("log")) && !path.ends_with("state.head"));
    trees.push(("log and state.head missing".into(), only_pages));
    let serve = format!(
        "exec $0 serve --voter a {} --secret-file secret --data-dir data --http 127.0.0.1:0 2> err",
        voter.voters
    );
    let refused = check_refusals(&dir, &trees, || {
        let _ = fs::remove_file(lab.path("err"));
        let mut shell = lab.command("sh");
        shell.args(["-c", &serve, env!("CARGO_BIN_EXE_once")]);
        let mut process = shell.spawn().unwrap();
        let has_started = || lab.lines("err").concat().contains("serves at");
        until("the voter starts or exits", || {
            has_started() || process.try_wait().unwrap().is_some()
        });
        if has_started() {
            kill(process);
            return false;
        }
        ended(process).expect(69);
        true
    });
    for expected in [
        "identity missing",
        "log missing",
        "log and state.head missing",
        "state.head missing",
        "state.head zeroed",
        "state.pages missing",
        "state.pages every page flipped",
        "state.sums missing",
    ] {
        assert!(
            refused.contains(&expected.into()),
            "{expected}: {refused:?}"
        );
    }
}

#[apply(test_case!)]
fn backup_and_restore_leave_a_stopped_voter_unchanged() {
    let voter = stopped_voter();
    let (lab, dir) = (&voter.lab, voter.lab.path("data"));
    let intact = read_tree(&dir);
    lab.once("backup copy --data-dir data").expect(0);
    assert!(
        read_tree(&dir) == intact,
        "even a successful backup only reads"
    );
    let mut trees = corrupt_trees(&intact);
    // A restore creates the lock before it reads the directory.
    trees.retain(|(name, _)| name != "lock missing");
    let backup_fails = || lab.once("backup copy --data-dir data").code != Some(0);
    assert!(check_refusals(&dir, &trees, backup_fails).len() > 15);
    let restore_fails = || lab.once("restore backup --data-dir data").code != Some(0);
    assert_eq!(
        check_refusals(&dir, &trees, restore_fails).len(),
        trees.len()
    );
}

#[apply(test_case!)]
#[requires(MOUNT_NAMESPACES)]
fn backup_reads_a_read_only_file_system_and_changes_no_mode() {
    let voter = stopped_voter();
    let read_only = format!(
        "{} sh -c 'mount --bind -o ro data data && once backup copy --data-dir data'",
        unshare_mounts()
    );
    voter.lab.script(&read_only).expect(0);
    let script = "rm data/lock; chmod -R g+rX data; ls -lR data > before; \
                  once backup copy --data-dir data && ls -lR data | diff before -";
    voter.lab.script(script).expect(0);
}

#[apply(test_case!)]
fn refused_local_state_is_unchanged() {
    let lab = Lab::new();
    lab.once("run done -- true").expect(0);
    lab.once("claim claimed").expect(0);
    lab.once("cell seed 7").expect(0);
    let dir = lab.path("state");
    let trees = corrupt_trees(&read_tree(&dir));
    for line in ["run done -- true", "list", "cell seed 8", "reset done"] {
        let refused = check_refusals(&dir, &trees, || lab.once(line).code == Some(69));
        assert!(refused.len() >= 5, "{line}: {refused:?}");
    }
}

#[apply(test_case!)]
fn backup_that_cannot_be_read_is_not_called_corrupt() {
    let lab = Lab::new();
    fs::create_dir(lab.path("directory")).unwrap();
    let refused = lab.once("restore directory --data-dir data");
    assert!(refused.err.contains("cannot read directory"), "{refused:?}");
    assert!(!lab.path("data").exists());
}
