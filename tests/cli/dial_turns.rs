//! Commands wait for their turn to dial as long as the queue moves, but a process that is stopped
//! during its turn does not block them.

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

/// Makes the queue of each turn appear to move.
fn simulate_progress(turns: &[File]) {
    for turn in turns {
        turn.set_modified(SystemTime::now()).unwrap();
    }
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
fn moving_queue_is_waited_out_beyond_the_time_to_answer() {
    let voter = Voter::start(":", "");
    let turns = hold_turns(&voter.lab);
    let mut child = start(&voter.lab, "--answer-within 1ms run a -- echo ran");
    until("it catches signals", || catches_sigterm(&child));

    // These commands take their turns in another directory, and start later.
    for _ in 0..5 {
        let mut other = voter.lab.start_line("run other -- true");
        until("another command has ended", || {
            simulate_progress(&turns);
            other.try_wait().unwrap()
        });
        ended(other).expect(0);
    }
    assert!(
        child.try_wait().unwrap().is_none(),
        "it has skipped the queue"
    );

    signal(&child, Signal::SIGTERM);
    assert_eq!(ended(child).expect(143), "");
}

#[apply(test_case!)]
fn signal_ends_the_wait_for_a_turn() {
    let voter = Voter::start(":", "");
    let turns = hold_turns(&voter.lab);
    for subcommand in ["run", "lock"] {
        let mut child = start(&voter.lab, &format!("{subcommand} a -- echo ran"));
        until("it catches signals", || catches_sigterm(&child));
        signal(&child, Signal::SIGTERM);
        until("the signal ends it", || {
            // The queue appears to move, so that nothing but the signal can end the wait.
            simulate_progress(&turns);
            child.try_wait().unwrap()
        });
        assert_eq!(ended(child).expect(143), "");
    }
}
