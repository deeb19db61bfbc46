//! Signals are forwarded to the command, and its outcome is still recorded.

use nix::sys::signal::Signal;

use crate::support::once::{Lab, ended, signal};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;

const ENDLESS: &str = "until_go";

#[apply(test_case!)]
#[requires(DEFAULT_SIGNALS)]
fn signal_is_forwarded_and_the_outcome_is_recorded() {
    for (sent, code) in [
        (Signal::SIGTERM, 143),
        (Signal::SIGINT, 130),
        (Signal::SIGHUP, 129),
        (Signal::SIGQUIT, 131),
        (Signal::SIGUSR1, 138),
        (Signal::SIGUSR2, 140),
        (Signal::SIGALRM, 142),
        #[cfg(target_os = "linux")]
        (Signal::SIGPWR, 158),
    ] {
        let lab = Lab::new();
        let child = lab.start_line(&format!("run a -- echo x > out; {ENDLESS}"));
        lab.until_written("out");
        signal(&child, sent);
        ended(child).expect(code);
        assert_eq!(lab.state_of("a"), "failed");
        lab.once("run a -- true").expect(code);
    }
}

/// Returns one of a process's signal masks.
fn mask_of(pid: &str, which: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix(which))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

fn has(mask: u64, signal: Signal) -> bool {
    mask & (1 << (signal as u64 - 1)) != 0
}

pub fn catches_sigterm(child: &std::process::Child) -> Option<()> {
    let caught = mask_of(&child.id().to_string(), "SigCgt:")?;
    has(caught, Signal::SIGTERM).then_some(())
}

#[apply(test_case!)]
fn signal_ends_a_waiter_but_not_the_executor() {
    let lab = Lab::new();
    let first = lab.start_line("run a -- echo x > out; until_go");
    lab.until_written("out");
    let second = lab.start_line("run a -- true");
    // It catches signals before it claims, and so before it waits.
    until("it catches signals", || catches_sigterm(&second));
    signal(&second, Signal::SIGTERM);
    ended(second).expect(143);
    std::fs::write(lab.path("go"), "").unwrap();
    ended(first).expect(0);
}

#[apply(test_case!)]
fn inherited_ignored_signal_stays_ignored() {
    let lab = Lab::new();
    lab.script("true").expect(0);
    let mut command = lab.command("nohup");
    let script =
        "i=0; echo x > out; while [ ! -e go ] && [ $i -lt 15000 ]; do sleep 0.01; i=$((i+1)); done";
    let args = ["run", "a", "--", "sh", "-c", script];
    let child = command
        .arg(env!("CARGO_BIN_EXE_once"))
        .args(args)
        .spawn()
        .unwrap();
    lab.until_written("out");
    signal(&child, Signal::SIGHUP);
    // A forwarded SIGHUP would arrive before this signal.
    signal(&child, Signal::SIGCONT);
    std::fs::write(lab.path("go"), "").unwrap();
    ended(child).expect(0);
    assert_eq!(lab.state_of("a"), "succeeded");
}

/// A closed terminal sends SIGHUP.
#[apply(test_case!)]
#[requires(DEFAULT_SIGNALS)]
fn voter_exits_cleanly_on_sighup_unless_it_is_ignored() {
    let mut voter = Voter::start(":", "--jobs default");
    signal(&voter.process, Signal::SIGHUP);
    assert_eq!(voter.process.wait().unwrap().code(), Some(0));
    let mut voter = Voter::start("trap '' HUP", "--jobs default");
    signal(&voter.process, Signal::SIGHUP);
    voter.lab.once("run a -- true").expect(0);
    assert_eq!(voter.process.try_wait().unwrap(), None);
}

#[apply(test_case!)]
#[requires(DEFAULT_SIGNALS)]
fn voter_logs_the_signal_that_stops_it() {
    for (sent, options) in [
        (Signal::SIGTERM, ""),
        (Signal::SIGHUP, ""),
        (Signal::SIGINT, "--jobs default"),
    ] {
        let mut voter = Voter::start(":", options);
        signal(&voter.process, sent);

        let log = std::io::read_to_string(voter.process.stderr.take().unwrap()).unwrap();
        let line = format!("once: shutting down on {sent}");
        assert_eq!(log.matches(&line).count(), 1, "{log}");
    }
}

/// Log rotation sends SIGUSR1. The commands of jobs must still get the default action.
#[apply(test_case!)]
fn voter_disregards_the_user_signals() {
    let mut voter = Voter::start(":", "");
    signal(&voter.process, Signal::SIGUSR1);
    signal(&voter.process, Signal::SIGUSR2);
    if let Some(ignored) = mask_of(&voter.process.id().to_string(), "SigIgn:") {
        assert!(!has(ignored, Signal::SIGUSR1));
    }

    signal(&voter.process, Signal::SIGTERM);
    assert_eq!(voter.process.wait().unwrap().code(), Some(0));
}

/// Another process is in the middle of a change, and stopped there.
#[apply(test_case!)]
fn signal_ends_a_wait_for_the_store_and_nothing_is_claimed() {
    let lab = Lab::new();
    lab.once("create a").expect(0);
    let store = rusqlite::Connection::open(lab.path("state/once.db")).unwrap();
    store.execute_batch("BEGIN EXCLUSIVE").unwrap();
    let child = lab.start_line("run a -- echo x >> out");
    until("it catches signals", || catches_sigterm(&child));
    signal(&child, Signal::SIGTERM);
    ended(child).expect(143);
    drop(store);
    assert_eq!(lab.state_of("a"), "pending");
    lab.once("run a -- echo x >> out").expect(0);
}

#[apply(test_case!)]
#[requires(PRELOAD)]
fn signal_that_arrives_while_its_handler_is_installed_is_not_lost() {
    const SOURCE: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <unistd.h>

int sigaction(int number, const struct sigaction *action, struct sigaction *previous) {
    int (*real)(int, const void *, void *) = dlsym(RTLD_NEXT, "sigaction");
    int result = real(number, action, previous);
    if (number == SIGTERM && action && action->sa_flags & SA_SIGINFO) {
        kill(getpid(), SIGTERM);
        // Gives any other thread the time to take the signal.
        usleep(200000);
    }
    return result;
}

// Delays the thread that passes signals on from their handler.
ssize_t recv(int socket, void *buffer, size_t length, int flags) {
    ssize_t (*real)(int, void *, size_t, int) = dlsym(RTLD_NEXT, "recv");
    usleep(200000);
    return real(socket, buffer, length, flags);
}
"#;
    let lab = Lab::new();
    std::fs::write(lab.path("early.c"), SOURCE).unwrap();
    lab.script("cc -shared -fPIC -o early.so early.c -ldl")
        .expect(0);
    // With `-v`, the log has a thread of its own.
    for command in ["run", "run -v", "lock", "lock -v"] {
        let script = format!("LD_PRELOAD=$PWD/early.so once {command} a -- touch out");
        lab.script(&script).expect(143);
        assert!(!lab.path("out").exists(), "{command}");
    }
    // A voter that lost the signal would keep running.
    let voters = format!("--voters a={}", free_addr());
    lab.script(&format!(
        "export LD_PRELOAD=$PWD/early.so; exec once serve {voters}"
    ))
    .expect(0);
}

/// A reader holds the store, so the claim cannot be written yet.
#[apply(test_case!)]
fn signal_between_claim_and_start_releases_the_claim() {
    let lab = Lab::new();
    lab.once("create other").expect(0);
    let store = rusqlite::Connection::open(lab.path("state/once.db")).unwrap();
    store.execute_batch("BEGIN").unwrap();
    let read = |row: &rusqlite::Row| row.get::<_, i64>(0);
    store
        .query_row("SELECT count(*) FROM rows", [], read)
        .unwrap();
    let child = lab.start_line("run a -- echo x >> out");
    until("it claims", || {
        let claims = std::fs::read_dir(lab.path("state/claims")).ok()?;
        (claims.count() > 0).then_some(())
    });
    signal(&child, Signal::SIGTERM);
    // The signal has come when another process has started and ended.
    lab.script("true").expect(0);
    drop(store);
    ended(child).expect(143);
    assert!(lab.lines("out").is_empty());
    lab.once("run a -- echo x >> out").expect(0);
    assert_eq!(lab.lines("out"), ["x"]);
}

/// Some daemons ignore SIGCHLD, which would make the kernel discard the command's exit status.
#[apply(test_case!)]
fn outcome_is_correct_if_the_parent_ignores_sigchld() {
    let lab = Lab::new();
    let mut command = lab.command("env");
    command.args(["--ignore-signal=CHLD", env!("CARGO_BIN_EXE_once")]);
    command.args(["run", "a", "--", "true"]);
    ended(command.spawn().expect("env, of coreutils")).expect(0);
    assert_eq!(lab.state_of("a"), "succeeded");
}

#[apply(test_case!)]
fn killed_command_is_a_failure_and_nothing_hangs() {
    let lab = Lab::new();
    let child = lab.start_line(&format!("run a -- echo $$ > out; {ENDLESS}"));
    let pid = until("it runs", || {
        lab.lines("out").first().and_then(|pid| pid.parse().ok())
    });
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    ended(child).expect(137);
    assert_eq!(lab.state_of("a"), "failed");
}
