//! On a real terminal, whatever works with the command alone or under `flock` works under `once
//! run`.

use std::io::Write;
use std::process::{Child, Stdio};

use serde_json::json;

use crate::repair::abandon;
use crate::support::once::{Lab, ended};
use crate::support::ports::free_addr;
use crate::support::wait::until;
use crate::voter::Voter;

/// Runs a shell line on a terminal of its own, by `script` of util-linux. What is written to its
/// standard input are the keys.
pub(crate) fn on_terminal(lab: &Lab, line: &str) -> Child {
    // It puts `once` on the path.
    lab.script("true").expect(0);
    let paths = format!("{}:/usr/bin:/bin", lab.path("bin").display());
    // A test run in the background ignores SIGINT, and so would all that it starts.
    let mut command = lab.command("env");
    let started = command
        .args(["--default-signal", "script", "-qfec", line, "/dev/null"])
        .env("PATH", paths)
        .env("SHELL", "/bin/sh")
        .stdin(Stdio::piped())
        .spawn();
    started.expect("env, of coreutils")
}

/// Calls [`on_terminal`], and waits until the command has written to `out`.
fn running_on_terminal(lab: &Lab, line: &str) -> Child {
    let terminal = on_terminal(lab, line);
    lab.until_written("out");
    terminal
}

fn press(terminal: &mut Child, keys: &str) {
    let stdin = terminal.stdin.as_mut().unwrap();
    stdin.write_all(keys.as_bytes()).unwrap();
    stdin.flush().unwrap();
}

#[apply(test_case!)]
fn command_reads_from_the_terminal_whatever_its_stdin_is() {
    let lab = Lab::new();
    let line =
        "once run a -- sh -c 'echo ready > out; read x < /dev/tty; echo $x >> out' < /dev/null";
    let mut terminal = running_on_terminal(&lab, line);
    press(&mut terminal, "hello\n");
    ended(terminal).expect(0);
    assert_eq!(lab.lines("out"), ["ready", "hello"]);
}

/// In a deployment, the step after an interrupted migration must not run.
#[apply(test_case!)]
fn interrupt_ends_the_script_around_it() {
    let lab = Lab::new();
    let script = "once run a -- sh -c 'echo ready > out; exec sleep 100'\necho NEXT >> out\n";
    std::fs::write(lab.path("deploy.sh"), script).unwrap();
    let mut terminal = running_on_terminal(&lab, "bash deploy.sh");
    press(&mut terminal, "\x03");
    ended(terminal).expect(130);
    assert_eq!(lab.lines("out"), ["ready"]);
    assert_eq!(lab.state_of("a"), "failed");
}

/// `timeout` has a process group of its own, to which the terminal sends nothing.
#[apply(test_case!)]
fn interrupt_ends_a_command_with_its_own_process_group() {
    let lab = Lab::new();
    let line = "exec once run a -- timeout 100 sh -c 'echo ready > out; exec sleep 100'";
    let mut terminal = running_on_terminal(&lab, line);
    press(&mut terminal, "\x03");
    ended(terminal).expect(130);
    assert_eq!(lab.state_of("a"), "failed");
}

#[apply(test_case!)]
fn reset_of_all_abandoned_tasks_prompts_first() {
    let lab = Lab::new();
    abandon(&lab, "a");
    for (key, code, state) in [("n\n", 1, "abandoned"), ("y\n", 0, "pending")] {
        let mut terminal = on_terminal(&lab, "once reset --abandoned");
        press(&mut terminal, key);
        let prompted = ended(terminal);
        assert!(prompted.out.contains("run again: a? [y/N]"), "{prompted:?}");
        prompted.expect(code);
        assert_eq!(lab.state_of("a"), state);
    }
}

#[apply(test_case!)]
fn confirmations_hold_when_standard_input_is_a_pipe() {
    let local = Lab::new();
    abandon(&local, "a");
    let mut reset = on_terminal(&local, "echo y | once reset --abandoned");
    press(&mut reset, "n\n");
    ended(reset).expect(1);
    assert_eq!(local.state_of("a"), "abandoned");

    let voter = Voter::start(":", "--allow-commands");
    let lab = &voter.lab;
    for name in ["kept", "other"] {
        let job = json!({"name": name, "schedule": "@yearly", "isRecurring": false,
            "type": "AT_MOST_ONCE", "command": ["true"]});
        std::fs::write(lab.path(name), job.to_string()).unwrap();
        lab.once(&format!("jobs apply -f {name}")).expect(0);
    }
    for (keys, code, jobs) in [("n\n", 1, 2), ("y\n", 0, 1)] {
        let mut prune = on_terminal(lab, "cat kept | once jobs apply -f - --prune");
        press(&mut prune, keys);
        ended(prune).expect(code);
        assert_eq!(lab.json("jobs list --json").as_array().unwrap().len(), jobs);
    }
    let other_voter = format!("members set b={}", free_addr());
    for line in ["upgrade --finalize", &other_voter] {
        let refused = ended(on_terminal(lab, &format!("true | once {line}")));
        assert!(refused.out.contains("--yes"), "{refused:?}");
        refused.expect(64);
    }
}

#[apply(test_case!)]
fn koncli_check_exits_after_a_usage_error_if_it_prints_to_a_terminal() {
    let lab = Lab::new();
    ended(on_terminal(&lab, "koncli once check a --unknown")).expect(64);
}

#[apply(test_case!)]
fn changes_of_a_job_are_confirmed_only_on_a_terminal() {
    let voter = Voter::start(":", "--allow-commands");
    let lab = &voter.lab;
    let job = json!({"schedule": "@yearly", "isRecurring": true,
        "type": "AT_MOST_ONCE", "command": ["true"]});
    for file in ["seen.json", "piped.json"] {
        lab.write_private(file, &job.to_string());
    }
    lab.once("jobs apply -f seen.json piped.json").expect(0);

    for (subcommand, change) in [
        ("pause", "paused"),
        ("resume", "resumed"),
        ("run-now", "asked to run"),
        ("delete", "deleted"),
    ] {
        let line = format!("once jobs {subcommand} seen 2> /dev/null");
        let shown = ended(on_terminal(lab, &line)).expect(0);
        assert_eq!(shown, format!("job seen {change}\r\n"));
        assert_eq!(lab.once(&format!("jobs {subcommand} piped")).expect(0), "");
    }
}

/// On a hangup, the kernel signals only `once`, as the session leader.
#[apply(test_case!)]
fn hangup_of_the_terminal_ends_the_command() {
    let lab = Lab::new();
    let line = "exec once run a -- sh -c 'echo ready > out; exec sleep 100'";
    let mut terminal = running_on_terminal(&lab, line);
    terminal.kill().unwrap();
    terminal.wait().unwrap();
    until("the task finishes", || {
        (lab.state_of("a") == "failed").then_some(())
    });
}

#[apply(test_case!)]
fn suspended_job_returns_to_the_shell_and_resumes() {
    let lab = Lab::new();
    let mut terminal = on_terminal(&lab, "bash --norc --noprofile -i");
    let run =
        "once run a -- sh -c 'echo ready > out; until [ -e go ]; do sleep 0.05; done' | cat\n";
    press(&mut terminal, run);
    lab.until_written("out");
    press(&mut terminal, "\x1a");
    // Only the shell can do this.
    press(&mut terminal, "echo shell > shell\n");
    lab.until_written("shell");
    press(&mut terminal, "touch go; fg\n");
    until("the task finishes", || {
        (lab.state_of("a") == "succeeded").then_some(())
    });
    press(&mut terminal, "exit 0\n");
    ended(terminal).expect(0);
}

#[apply(test_case!)]
fn closed_output_pipe_ends_the_command() {
    let lab = Lab::new();
    let seen = lab.script("once run x -- seq 100000 | head -1").expect(0);
    assert_eq!(seen, "1\n");
}

/// An orphan that has ended stays in the table of processes until the first process waits for it.
const LEAVE_ORPHAN: &str = "(sh -c 'sleep 0.05; kill -40 $$' & echo $! > orphan)
for try in $(seq 6000); do [ -e /proc/$(cat orphan) ] || exit 0; sleep 0.01; done
exit 1";

/// As in a container, where `once` is the first process.
#[apply(test_case!)]
#[requires(PID_NAMESPACES)]
fn pid_1_reaps_orphans() {
    let lab = Lab::new();
    let mut unshare = lab.command("unshare");
    unshare
        .args(["-pf", "--mount-proc", env!("CARGO_BIN_EXE_once")])
        .args(["run", "a", "--", "sh", "-c", LEAVE_ORPHAN]);
    ended(unshare.spawn().unwrap()).expect(0);
}

/// The shell's background job ignores SIGINT, and the shell itself exits by its trap.
#[cfg(target_os = "linux")]
#[apply(test_case!)]
fn interrupt_stops_the_background_jobs_of_the_command() {
    let lab = Lab::new();
    let script = "trap 'exit 130' INT; nohup sleep 100 > /dev/null 2>&1 & echo $! > out; wait";
    std::fs::write(lab.path("work.sh"), script).unwrap();
    let mut terminal = running_on_terminal(&lab, "exec once lock a -- sh work.sh");
    press(&mut terminal, "\x03");
    ended(terminal).expect(130);
    let job = format!("/proc/{}", lab.lines("out")[0]);
    assert!(!std::path::Path::new(&job).exists());
}

/// The terminal stops neither another process group nor a process that ignores SIGTSTP.
#[cfg(target_os = "linux")]
#[apply(test_case!)]
fn all_work_is_suspended_with_its_lock_and_resumes_only_if_that_is_still_held() {
    use super::descendants::{WORKER, running_workers};
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    lab.stub("worker", WORKER);
    lab.stub(
        "work",
        "#!/bin/sh\ntimeout 1h worker &\ntrap '' TSTP\nworker\nwait\n",
    );
    // A shell that waits for a stopped `vfork` child shows as blocked, and is as good as stopped.
    let count_stopped = || {
        let stat = |pid: &String| std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let is_stopped = |stat: &String| stat.contains(") T ") || stat.contains(") D ");
        lab.lines("workers")
            .iter()
            .map(stat)
            .filter(is_stopped)
            .count()
    };
    let mut terminal = on_terminal(lab, "bash --norc --noprofile -i");
    for (ttl, code) in [("1h", "0"), ("5s", "137")] {
        for file in ["workers", "go", "code", "shell"] {
            let _ = std::fs::remove_file(lab.path(file));
        }
        press(
            &mut terminal,
            &format!("once lock a --ttl {ttl} -- work 2> err\n"),
        );
        until("both run", || lab.lines("workers").len() == 2);
        press(&mut terminal, "\x1a");
        press(&mut terminal, "echo shell > shell\n");
        lab.until_written("shell");
        until("both are stopped", || count_stopped() == 2);
        if code == "0" {
            std::fs::write(lab.path("go"), "").unwrap();
        } else {
            lab.once("lock a -- true").expect(0);
        }
        press(&mut terminal, "fg; echo $? > code\n");
        lab.until_written("code");
        assert_eq!(lab.lines("code"), [code], "{:?}", lab.lines("err"));
        assert_eq!(running_workers(lab), [""; 0]);
    }
    let err = lab.lines("err").join("\n");
    assert!(err.contains("`once` was suspended"), "{err}");
    press(&mut terminal, "exit 0\n");
    ended(terminal).expect(0);
}

/// As under `ssh -t`, where no shell could continue `once`.
#[apply(test_case!)]
fn suspension_without_a_shell_is_ignored() {
    let lab = Lab::new();
    let line = "exec once run a -- sh -c 'echo ready > out; read x; sleep 0.3'";
    let mut terminal = running_on_terminal(&lab, line);
    press(&mut terminal, "\x1a");
    press(&mut terminal, "go\n");
    ended(terminal).expect(0);
}
