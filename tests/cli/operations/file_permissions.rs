//! Other users of the machine can read nothing that `once` keeps.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Child;

use crate::support::once::{Lab, ended};
use crate::support::output::Finished;
use crate::support::wait::until;
use crate::voter::Voter;

/// Returns a directory and everything below it.
fn all_in(dir: &Path) -> Vec<PathBuf> {
    let mut all = vec![dir.to_path_buf()];
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(all_in(&path));
        } else {
            all.push(path);
        }
    }
    all
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[track_caller]
fn assert_private(dir: &Path, names: &[&str]) {
    let all = all_in(dir);
    for name in names {
        assert!(all.contains(&dir.join(name)), "no {name} in {all:?}");
    }
    for path in all {
        let expected = if path.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(mode(&path), expected, "{}", path.display());
    }
}

/// Sets the permissions that earlier versions used.
fn open_to_all(dir: &Path) {
    for path in all_in(dir) {
        set_mode(&path, if path.is_dir() { 0o755 } else { 0o644 });
    }
}

#[apply(test_case!)]
fn data_of_a_voter_is_private_whatever_the_umask() {
    for umask in ["000", "022", "277"] {
        let mut voter = Voter::start(&format!("umask {umask}"), "");
        let data = voter.lab.path("data");
        let names = ["lock", "log", "state.pages"];
        assert_private(&data, &names);
        open_to_all(&data);
        voter.restart();
        assert_private(&data, &names);
    }
}

#[apply(test_case!)]
fn directory_with_other_files_keeps_its_permissions_and_theirs() {
    let mut voter = Voter::start("umask 000", "");
    let data = voter.lab.path("data");
    let other = data.join("notes");
    fs::write(&other, "of the operator").unwrap();
    open_to_all(&data);
    voter.restart();
    assert_eq!((mode(&data), mode(&other)), (0o755, 0o644));
    assert_eq!(mode(&data.join("log")), 0o700);
    for file in ["lock", "state.pages"] {
        assert_eq!(mode(&data.join(file)), 0o600, "{file}");
    }
}

#[apply(test_case!)]
fn local_state_is_private_whatever_the_umask() {
    for umask in ["000", "022", "277"] {
        let lab = Lab::new();
        let script = format!("umask {umask}; once run a -- true && once claim b");
        lab.script(&script).expect(0);
        assert_private(&lab.path("state"), &["once.db", "claims"]);
    }
}

#[apply(test_case!)]
fn full_disk_leaves_no_partial_secret() {
    let lab = Lab::new();
    let full = "trap '' XFSZ; ulimit -f 0; once secret --out secret";
    let output = lab.script(full);
    assert!(output.err.contains("cannot write"), "{output:?}");
    output.expect(1);
    lab.once("secret --out secret").expect(0);
}

#[apply(test_case!)]
fn world_writable_state_directory_is_refused() {
    let lab = Lab::new();
    lab.once("create a").expect(0);
    set_mode(&lab.path("state"), 0o777);
    let refused = lab.once("run a -- true");
    assert!(refused.err.contains("chmod o-w"), "{refused:?}");
    refused.expect(64);
}

/// The attack: a symlink turns a world-readable text into the API token.
#[apply(test_case!)]
fn voter_refuses_a_world_writable_data_directory_and_a_symlinked_token() {
    let lab = Lab::new();
    let (data, known) = (lab.path("data"), lab.path("known"));
    fs::create_dir(&data).unwrap();
    fs::write(&known, "a text that all can read").unwrap();
    set_mode(&known, 0o644);
    std::os::unix::fs::symlink(&known, data.join("http.token")).unwrap();
    for (dir_mode, message) in [(0o777, "chmod o-w"), (0o755, "is a link")] {
        set_mode(&data, dir_mode);
        let serve = "serve --voters a=127.0.0.1:0 --http 127.0.0.1:0 --data-dir data";
        let refused = lab.once(serve);
        assert!(refused.err.contains(message), "{refused:?}");
        refused.expect(64);
        assert_eq!(mode(&known), 0o644);
    }
}

/// Runs `once` as another user.
fn as_user(lab: &Lab, uid: u32, gid: u32, line: &str) -> Finished {
    ended(start_as_user(lab, uid, gid, line))
}

fn start_as_user(lab: &Lab, uid: u32, gid: u32, line: &str) -> Child {
    // Other users must be able to reach their own directories.
    set_mode(lab.path("").parent().unwrap(), 0o755);
    set_mode(&lab.path(""), 0o755);
    let once = lab.path("once");
    if !once.exists() {
        fs::copy(env!("CARGO_BIN_EXE_once"), &once).unwrap();
    }
    let ids = [format!("--reuid={uid}"), format!("--regid={gid}")];
    let mut command = lab.command("setpriv");
    command.args(ids).arg("--clear-groups").arg(once);
    command.args(line.split_whitespace());
    command.spawn().unwrap()
}

/// The attack: the user's symlink leads to root's file.
#[apply(test_case!)]
#[requires(ROOT)]
fn root_in_a_users_directory_keeps_it_usable_and_follows_no_symlink() {
    use std::os::unix::fs::{chown, symlink};
    const USER: u32 = 4_242;
    let lab = Lab::new();
    let state = lab.path("state");
    fs::create_dir(&state).unwrap();
    chown(&state, Some(USER), Some(USER)).unwrap();
    set_mode(&state, 0o700);
    lab.once("run a -- true").expect(0);
    let seen = as_user(&lab, USER, USER, "run a -- false");
    seen.expect(0);
    as_user(&lab, USER, USER, "run b -- true").expect(0);
    lab.once("run b -- false").expect(0);
    // SQLite fills an empty file, and `once` sets the mode of its own.
    let precious = lab.path("precious");
    fs::write(&precious, "").unwrap();
    set_mode(&precious, 0o644);
    for name in ["once.db", "once.db-journal"] {
        let _ = fs::remove_file(state.join(name));
        symlink(&precious, state.join(name)).unwrap();
        let _ = lab.once("run c -- true");
        let length = fs::metadata(&precious).unwrap().len();
        assert_eq!((length, mode(&precious)), (0, 0o644), "{name}");
        fs::remove_file(state.join(name)).unwrap();
    }
}

/// As `sudo` leaves it on some systems.
#[apply(test_case!)]
#[requires(ROOT)]
fn root_with_a_users_home_creates_directories_for_that_user() {
    use std::os::unix::fs::{MetadataExt, chown};
    const USER: u32 = 4_242;
    let lab = Lab::new();
    let home = lab.path("home");
    fs::create_dir(&home).unwrap();
    chown(&home, Some(USER), Some(USER)).unwrap();
    set_mode(&lab.path(""), 0o755);
    let run = "unset ONCE_STATE_DIR XDG_STATE_HOME; HOME=$PWD/home once run a -- true";
    lab.script(run).expect(0);
    let all = all_in(&home);
    assert!(all.contains(&home.join(".local/state/once/once.db")));
    for path in all {
        let owner = fs::metadata(&path).unwrap().uid();
        assert_eq!(owner, USER, "{}", path.display());
    }
    // As by `DynamicUser=` of systemd.
    set_mode(&lab.path(""), 0o700);
    let refused = lab.script(run);
    assert!(refused.err.contains("cannot reach it"), "{refused:?}");
    refused.expect(69);
}

#[apply(test_case!)]
#[requires(ROOT)]
fn group_shares_a_directory_and_can_read_a_read_only_one() {
    use std::os::unix::fs::chown;
    const GROUP: u32 = 4_300;
    let lab = Lab::new();
    let state = lab.path("state");
    fs::create_dir(&state).unwrap();
    chown(&state, Some(4_301), Some(GROUP)).unwrap();
    set_mode(&state, 0o700);
    let run = |uid, line: &str| as_user(&lab, uid, GROUP, line);
    run(4_301, "run before -- true").expect(0);
    set_mode(&state, 0o2770);
    run(4_301, "run a -- true").expect(0);
    run(4_302, "run a -- false").expect(0);
    run(4_302, "run b -- true").expect(0);
    run(4_301, "run b -- false").expect(0);
    // As on a read-only mount.
    set_mode(&state, 0o550);
    set_mode(&state.join("once.db"), 0o440);
    for line in ["get a", "list", "check a", "wait a"] {
        run(4_302, line).expect(0);
    }
    run(4_302, "run c -- true").expect(69);
}

#[apply(test_case!)]
#[requires(ROOT)]
fn outcomes_of_users_who_share_a_directory_are_delivered_later() {
    use std::os::unix::fs::chown;
    const USERS: [u32; 2] = [4_301, 4_302];
    const GROUP: u32 = 4_300;
    let mut voter = Voter::start(":", "");
    let lab = &voter.lab;
    let (state, ticket) = (lab.path("state"), lab.path("ticket"));
    fs::create_dir_all(&state).unwrap();
    chown(&state, Some(USERS[0]), Some(GROUP)).unwrap();
    set_mode(&state, 0o2770);
    chown(&ticket, None, Some(GROUP)).unwrap();
    set_mode(&ticket, 0o640);
    let wait = "i=0; while [ ! -e go ] && [ $i -lt 15000 ]; do sleep 0.01; i=$((i+1)); done";
    fs::write(lab.path("wait.sh"), wait).unwrap();
    let runs = USERS.map(|user| {
        let run = format!("run {user} --record-within 1ms -- sh wait.sh");
        start_as_user(lab, user, GROUP, &run)
    });
    for user in USERS {
        until("it runs", || {
            let task = lab.once(&format!("get {user}"));
            task.out.contains("running").then_some(())
        });
    }
    voter.process.kill().unwrap();
    voter.process.wait().unwrap();
    fs::write(lab.path("go"), "").unwrap();
    for run in runs {
        let output = ended(run);
        assert!(output.err.contains("is saved in"), "{output:?}");
    }
    voter.restart();
    for user in USERS {
        as_user(&voter.lab, user, GROUP, "list").expect(0);
        voter.lab.once(&format!("check {user}")).expect(0);
    }
}

#[apply(test_case!)]
#[requires(ROOT)]
fn backup_and_restore_by_root_keep_the_owner() {
    use std::os::unix::fs::{MetadataExt, chown};
    const USER: u32 = 4_242;
    let mut voter = Voter::start(":", "");
    voter.lab.once("backup saved").expect(0);
    voter.process.kill().unwrap();
    voter.process.wait().unwrap();
    let lab = &voter.lab;
    // The directory is made by the restore.
    let (around, data) = (lab.path("once"), lab.path("once/data"));
    fs::create_dir(&around).unwrap();
    chown(&around, Some(USER), Some(USER)).unwrap();
    for line in [
        "restore saved --data-dir once/data",
        "backup again --data-dir once/data",
    ] {
        lab.once(line).expect(0);
        for path in all_in(&data) {
            let owner = fs::metadata(&path).unwrap().uid();
            assert_eq!(owner, USER, "{line}: {}", path.display());
        }
    }
}
