//! A shell in an empty directory, with `once` and the tutorial's program.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::support::process::current_test;
use crate::support::wait::HANG_TIMEOUT;

/// The line that follows the output of a command.
const END: &str = "end of the command";

pub struct Terminal {
    shell: Child,
    /// The standard output and error of the shell and of everything that it has started.
    lines: Receiver<String>,
    _dir: TempDir,
}

impl Terminal {
    pub fn open() -> Self {
        let dir = tempfile::tempdir().unwrap();
        install_program(dir.path());

        let once = Path::new(env!("CARGO_BIN_EXE_once")).with_file_name("");
        let path = format!("{}:{}", once.display(), std::env::var("PATH").unwrap());
        let (output, writer) = std::io::pipe().unwrap();
        let shell = Command::new("sh")
            .env_clear()
            .env("PATH", path)
            .env("HOME", dir.path())
            .current_dir(dir.path())
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(writer.try_clone().unwrap())
            .stderr(writer)
            .spawn()
            .unwrap();

        let (lines_tx, lines) = channel();
        std::thread::spawn(move || {
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            // The receiver is gone once the test has ended.
            lines
                .filter(|line| !is_noise(line))
                .try_for_each(|line| lines_tx.send(line).ok())
        });

        Self {
            shell,
            lines,
            _dir: dir,
        }
    }

    pub fn type_line(&mut self, line: &str) {
        println!("$ {line}");
        writeln!(self.shell.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Runs a command to its end, and returns all lines that have appeared until then.
    pub fn run(&mut self, command: &str) -> Vec<String> {
        self.type_line(&format!("{command}; echo {END}"));

        let lines = std::iter::repeat_with(|| self.next_line());
        lines.take_while(|line| line != END).collect()
    }

    pub fn next_line(&self) -> String {
        let line = self.lines.recv_timeout(HANG_TIMEOUT).expect("a line");
        println!("{line}");
        line
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // A shell without job control keeps the replicas in its own process group.
        let _ = kill_process_group(Pid::from_child(&self.shell), Signal::KILL);
        let _ = self.shell.wait();
    }
}

/// Creates `target/debug/slots`, which starts the current test again. In that process, the test runs
/// the program.
fn install_program(dir: &Path) {
    let script = format!(
        "#!/bin/sh\nexec '{}' {} --exact --nocapture --quiet --test-threads 1\n",
        std::env::current_exe().unwrap().display(),
        current_test(),
    );

    let program = dir.join("target/debug/slots");
    fs::create_dir_all(dir.join("target/debug")).unwrap();
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Whether the line is the test harness's greeting, or the shell's notice of a job that has ended.
fn is_noise(line: &str) -> bool {
    line.is_empty() || line == "running 1 test" || line.contains("Killed")
}
