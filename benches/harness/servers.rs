//! Three `once serve` processes for the benchmarks of the command.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::{VOTERS, voter_addresses};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Processes that are killed on drop.
pub struct Servers(pub Vec<Child>);

impl Servers {
    pub fn ids(&self) -> Vec<u32> {
        self.0.iter().map(Child::id).collect()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for server in &mut self.0 {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

/// Returns a command for the `once` that was built beside this benchmark, or for the one that
/// `BENCH_ONCE` names.
pub fn once(state: &Path) -> Command {
    let built = Path::new(env!("CARGO_TARGET_TMPDIR")).join("../release/once");
    let program = std::env::var_os("BENCH_ONCE").map_or(built, PathBuf::from);
    assert!(
        program.exists(),
        "{program:?} is missing: run `cargo build --profile bench --features cli`"
    );

    let mut command = Command::new(program);
    command.env("ONCE_STATE_DIR", state);
    command
}

/// Runs a command that must succeed, and returns its duration.
pub fn run(mut command: Command) -> Duration {
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let start = Instant::now();
    let status = command.status().expect("the command starts");
    let elapsed = start.elapsed();
    assert!(status.success(), "{command:?}: {status}");
    elapsed
}

pub fn wait_until_succeeds(mut probe: impl FnMut() -> Command) {
    let deadline = Instant::now() + START_TIMEOUT;
    while !probe()
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .expect("the command starts")
        .success()
    {
        assert!(Instant::now() < deadline, "{:?} keeps failing", probe());
        std::thread::sleep(Duration::from_millis(50));
    }
}

pub fn spawn(mut command: Command, log: &Path) -> Child {
    let log = File::create(log).expect("a log");
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(log).spawn().expect("a server starts")
}

/// Starts three voters with `extra_args`, and returns them with the path of an admin ticket.
pub fn start_once(directory: &Path, extra_args: &[&str]) -> (Servers, PathBuf) {
    let voters: Vec<String> = voter_addresses()
        .iter()
        .map(|(name, address)| format!("{name}={address}"))
        .collect();
    let (secret, ticket) = (directory.join("secret"), directory.join("ticket"));
    let voters = ["--voters", &voters.join(","), "--secret-file"].map(String::from);
    let mut make = once(directory);
    make.args(["secret", "--out"]).arg(&secret);
    run(make);
    let servers = VOTERS.map(|name| {
        let mut command = once(directory);
        command.args(["serve", "--voter", name]).args(&voters);
        command
            .arg(&secret)
            .arg("--data-dir")
            .arg(directory.join(name))
            .args(extra_args);
        spawn(command, &directory.join(format!("{name}.log")))
    });
    let mut make = once(directory);
    make.args(["ticket", "--may", "admin"])
        .args(&voters)
        .arg(&secret);
    let output = make.output().expect("a ticket");
    std::fs::write(&ticket, output.stdout).expect("the ticket is written");
    // `once` refuses a ticket file that other users can read.
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&ticket, private).expect("the ticket is private");
    wait_until_succeeds(|| {
        let mut command = once(directory);
        command.arg("--ticket-file").arg(&ticket).arg("list");
        command
    });
    (Servers(servers.into()), ticket)
}
