//! Docker for tests: images, containers, networks and volumes whose names no other test has. They
//! are removed when the test ends, even if it fails. When the process has ended, a second one
//! removes the rest: shared images, and things that a killed test leaves.
//!
//! An image has `once`, the libraries that it needs, and busybox for all else.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::output::Finished;
use crate::support::wait::{Check, Polling};

/// Each Docker request costs CPU time that the containers need, so poll slowly.
const POLLING: Polling = Polling {
    interval: Duration::from_millis(250),
    timeout: Duration::from_secs(240),
};

/// Removes all whose name begins with `$P-`.
const REMOVE: &str = r#"
docker ps -aq --filter name=$P- | xargs -r docker rm -fv
docker network ls -q --filter name=$P- | xargs -r docker network rm
docker volume ls -q --filter name=$P- | xargs -r docker volume rm -f
docker images --format '{{.Repository}}' "$P-*" | xargs -r docker rmi -f
"#;

/// Lists what is still there.
const LIST: &str = r#"
set -e
docker ps -a --filter name=$P- --format 'container {{.Names}}: {{.Status}}'
docker network ls --filter name=$P- --format 'network {{.Name}}'
docker volume ls --filter name=$P- --format 'volume {{.Name}}'
docker images --format 'image {{.Repository}}' "$P-*"
"#;

/// Prints the status and logs of a failed test's containers.
const LOGS: &str = r#"
for id in $(docker ps -aq --filter name=$P-); do
    docker ps -a --filter id=$id --format '--- {{.Names}}: {{.Status}}'
    docker logs --tail 20 $id 2>&1
done
"#;

/// Blocks until `check` succeeds, at a pace that suits Docker.
#[track_caller]
pub fn until<C: Check>(what: &str, check: impl FnMut() -> C) -> C::Value {
    POLLING.until(what, check)
}

/// Docker, and all that one test has there.
pub struct Engine {
    prefix: String,
    dir: PathBuf,
    /// The name of the image with `once`.
    image: String,
}

impl Engine {
    pub fn new() -> Self {
        remove_all_at_end();
        let prefix = new_name();
        let dir = std::env::temp_dir().join(&prefix);
        fs::create_dir(&dir).expect("a directory");
        Self {
            prefix,
            dir,
            image: String::new(),
        }
    }

    /// Also builds the image with `once`, which all tests of this process share.
    pub fn with_image() -> Self {
        let mut engine = Self::new();
        static IMAGE: Shared = Shared::new();
        engine.image = engine.share(&IMAGE, |name| {
            let root = std::env::temp_dir().join(name);
            fill_root(&root);
            import(name, &root, &["ENV PATH=/usr/local/bin:/usr/bin:/bin"]);
            fs::remove_dir_all(&root).expect("the directory of the image");
        });
        engine
    }

    /// Returns the name of the image in `slot`, which `make` builds for the first caller.
    pub fn share(&self, slot: &Shared, make: impl FnOnce(&str)) -> String {
        let name = slot.get_or_init(|| {
            let name = new_name();
            make(&name);
            name
        });
        name.clone()
    }

    /// A name for a container, network, volume, image or compose project. All that has such a name
    /// is removed at the end.
    pub fn name(&self, part: &str) -> String {
        format!("{}-{part}", self.prefix)
    }

    /// A line for a Dockerfile, by which the unnamed images of its build are removed at the end.
    pub fn label() -> String {
        format!("LABEL oncetest-{}=", std::process::id())
    }

    /// The name of the image with `once`.
    pub fn image(&self) -> &str {
        &self.image
    }

    /// A directory of this test, which containers can mount.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Writes a world-readable file, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.join(name);
        fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
        fs::write(&path, text).expect("a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("a file");
        path
    }

    /// A line for `sh`, in the directory of the test. `$P` begins all names of this test; `$IMAGE` is
    /// the image with `once`.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(&self.dir);
        command.env("P", &self.prefix).env("IMAGE", &self.image);
        command.stdin(Stdio::null());
        command
    }

    /// Runs such a line to its end.
    pub fn sh(&self, line: &str) -> Finished {
        Finished::run(&mut self.command(line))
    }

    /// Removes all of this test. The output is what is still there.
    fn remove(&self) -> Finished {
        self.sh(&format!("{{ {REMOVE} }} >&2 {LIST}"))
    }

    /// Makes an image from the files in a directory. `changes` are lines of a Dockerfile, such as
    /// `USER 65532`.
    pub fn import(&self, part: &str, root: &Path, changes: &[&str]) -> String {
        let name = self.name(part);
        import(&name, root, changes);
        name
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.sh(LOGS).out);
        }
        let mut left = self.remove();
        // Docker may still be busy with a container that removes itself.
        let start = Instant::now();
        while !std::thread::panicking() && !left.out.is_empty() && start.elapsed() < POLLING.timeout
        {
            std::thread::sleep(POLLING.interval);
            left = self.remove();
        }
        // Containers may have left files of other users in the directory.
        if fs::remove_dir_all(&self.dir).is_err() {
            self.sh("docker run --rm -v $PWD:/files $IMAGE sh -c 'rm -rf /files/*'");
            let _ = fs::remove_dir_all(&self.dir);
        }
        if !std::thread::panicking() {
            let is_clean = left.code == Some(0) && left.out.is_empty();
            assert!(is_clean, "something was not removed: {left:#?}");
        }
    }
}

/// The name of an image that tests share.
pub type Shared = OnceLock<String>;

/// No other process has such a name.
fn new_name() -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("oncetest-{}-{count}", std::process::id())
}

/// A process that waits until this one has ended, however that ends, and then removes the rest.
fn remove_all_at_end() {
    static WAITS: OnceLock<Child> = OnceLock::new();
    WAITS.get_or_init(|| {
        let line = format!("cat{REMOVE}docker image prune -f --filter label=$P; rm -rf $T/$P-*");
        let mut command = Command::new("sh");
        command.args(["-c", &line]);
        command.env("P", format!("oncetest-{}", std::process::id()));
        command.env("T", std::env::temp_dir());
        // Ctrl-C does not reach it. Its input ends with this process.
        command.process_group(0).stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().expect("sh starts")
    });
}

/// Puts `once`, busybox and their libraries into a directory that becomes the root of containers.
pub fn fill_root(root: &Path) {
    fill_with_busybox(root);

    let once = Path::new(env!("CARGO_BIN_EXE_once"));
    copy_program(once, root, "usr/local/bin");
    // Debug information is most of its size.
    let copy = root.join("usr/local/bin/once");
    succeeds(&format!("strip --strip-debug '{}'", copy.display()));
}

/// Puts busybox and the usual directories into a directory that becomes the root of containers.
pub fn fill_with_busybox(root: &Path) {
    for dir in ["bin", "etc", "root", "tmp", "usr/bin", "usr/local/bin"] {
        fs::create_dir_all(root.join(dir)).expect("a directory");
    }
    fs::set_permissions(root.join("tmp"), fs::Permissions::from_mode(0o1777)).expect("a directory");
    let users = "root:x:0:0:root:/root:/bin/sh\n";
    fs::write(root.join("etc/passwd"), users).expect("a file");
    fs::write(root.join("etc/group"), "root:x:0:\n").expect("a file");

    let busybox = output("command -v busybox");
    copy_program(Path::new(busybox.trim()), root, "bin");
    for applet in output("busybox --list").lines() {
        let link = root.join("bin").join(applet);
        if !link.exists() {
            symlink("busybox", link).expect("a link");
        }
    }
}

/// Copies a program and its shared libraries to their paths below `root`.
pub fn copy_program(program: &Path, root: &Path, dir: &str) {
    let name = program.file_name().expect("a program");
    let to = root.join(dir).join(name);
    fs::copy(program, to).unwrap_or_else(|error| panic!("{}: {error}", program.display()));
    // Of a static program `ldd` lists nothing.
    let libraries = output(&format!("ldd '{}' 2>&1 || true", program.display()));
    let paths = libraries.split_whitespace();
    for library in paths.filter(|word| word.starts_with('/') && !word.ends_with(':')) {
        let to = root.join(&library[1..]);
        fs::create_dir_all(to.parent().expect("a directory")).expect("a directory");
        fs::copy(library, to).unwrap_or_else(|error| panic!("{library}: {error}"));
    }
}

fn import(name: &str, root: &Path, changes: &[&str]) {
    let mut command = Command::new("sh");
    let line = "tar --owner=0 --group=0 --numeric-owner -C \"$ROOT\" -c . | docker import \"$@\"";
    command.args(["-c", line, "sh"]).env("ROOT", root);
    for change in changes {
        command.args(["--change", change]);
    }
    let made = command.args(["-", name]).output().expect("sh starts");
    assert!(made.status.success(), "{made:?}");
}

fn succeeds(line: &str) -> bool {
    let ended = Command::new("sh").args(["-c", line]).output();
    ended.is_ok_and(|ended| ended.status.success())
}

fn output(line: &str) -> String {
    let ended = Command::new("sh").args(["-c", line]).output();
    let ended = ended.expect("sh starts");
    assert!(ended.status.success(), "{line}: {ended:?}");
    String::from_utf8(ended.stdout).expect("text")
}
