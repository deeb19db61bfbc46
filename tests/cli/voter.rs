//! A cluster of one voter, and a shell that prepares the process.

use crate::support::once::{KillOnDrop, Lab};
use crate::support::ports::free_addr;
use crate::support::wait::until;

pub(super) struct Voter {
    // Before the lab, so that the voter stops before its directory is removed.
    pub(super) process: KillOnDrop,
    pub(super) lab: Lab,
    script: String,
    pub(super) voters: String,
}

impl Voter {
    /// Starts `once serve` with `more` arguments after the shell commands of `setup`.
    pub(super) fn start(setup: &str, more: &str) -> Self {
        Self::start_under("", setup, more)
    }

    /// Starts `once serve` as the command of `wrapper`, in which `$0` is `once`.
    pub(super) fn start_under(wrapper: &str, setup: &str, more: &str) -> Self {
        let mut lab = Lab::new();
        lab.once("secret --out secret").expect(0);
        let voters = format!("--voters a={}", free_addr());
        let script = format!(
            "{setup}; exec {wrapper} $0 serve --voter a {voters} --secret-file secret \
             --data-dir data {more}"
        );
        let process = spawn(&lab, &script);
        lab.ticket = Some(lab.path("ticket"));
        let voter = Self {
            process,
            lab,
            script,
            voters,
        };
        voter.write_ticket();
        voter.wait_until_ready();
        voter
    }

    fn write_ticket(&self) {
        let line = format!("ticket --may admin {} --secret-file secret", self.voters);
        let ticket = self.lab.once(&line).expect(0);
        self.lab.write_private("ticket", &ticket);
    }

    pub(super) fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// Kills the voter and starts it again.
    pub(super) fn restart(&mut self) {
        self.kill();
        self.start_again();
    }

    /// Starts a voter that was killed.
    pub(super) fn start_again(&mut self) {
        self.process = spawn(&self.lab, &self.script);
        self.wait_until_ready();
    }

    /// Restarts the voter after a restore, which invalidates old tickets.
    pub(super) fn restart_with_new_ticket(&mut self) {
        self.process = spawn(&self.lab, &self.script);
        self.write_ticket();
        self.wait_until_ready();
    }

    fn wait_until_ready(&self) {
        until("the voter responds", || {
            (self.lab.once("list").code == Some(0)).then_some(())
        });
    }
}

fn spawn(lab: &Lab, script: &str) -> KillOnDrop {
    let mut command = lab.command("sh");
    command
        .args(["-c", script, env!("CARGO_BIN_EXE_once")])
        .env_remove("ONCE_TICKET_FILE");
    KillOnDrop(command.spawn().unwrap())
}
