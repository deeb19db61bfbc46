//! A process that is stopped during its turn to dial does not block other commands.

use std::fs::File;
use std::process::Child;
use std::time::SystemTime;

use nix::sys::signal::Signal;

use crate::supervision::signals::catches_sigterm;
use crate::support::once::{Lab, ended, signal};
use crate::support::wait::until;
use crate::voter::Voter;

/// Takes all turns of the processes that [`start`] starts.
fn hold_turns(lab: &Lab) -> Vec<File> {
    let user = nix::unistd::geteuid();
    let turns = 2 * std::thread::available_parallelism().unwrap().get();
    let hold = |number| {
        let file = File::create(lab.path(&format!("once-{user}-dials.{number}"))).unwrap();
        file.lock().unwrap();
        file
    };
    (0..turns).map(hold).collect()
}

fn start(lab: &Lab, line: &str) -> Child {
    let mut command = lab.command(env!("CARGO_BIN_EXE_once"));
    command.env("TMPDIR", lab.path(".")).args(line.split(' '));
    command.spawn().unwrap()
}

#[apply(test_case!)]
fn command_runs_although_its_turn_never_comes() {
    let voter = Voter::start(":", "");
    let _turns = hold_turns(&voter.lab);
    let child = start(&voter.lab, "run a -- echo ran");
    assert_eq!(ended(child).expect(0), "ran\n");
}

#[apply(test_case!)]
fn signal_ends_the_wait_for_a_turn() {
    let voter = Voter::start(":", "");
    let turns = hold_turns(&voter.lab);
    for subcommand in ["run", "lock"] {
        let line = format!("--answer-within 1h {subcommand} a -- echo ran");
        let mut child = start(&voter.lab, &line);
        until("it catches signals", || catches_sigterm(&child));
        signal(&child, Signal::SIGTERM);
        until("the signal ends it", || {
            // The queue appears to move, so that nothing but the signal can end the wait.
            for turn in &turns {
                turn.set_modified(SystemTime::now()).unwrap();
            }
            child.try_wait().unwrap()
        });
        assert_eq!(ended(child).expect(143), "");
    }
}
