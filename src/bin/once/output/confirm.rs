//! Confirmation prompts for destructive subcommands. Scripts are not prompted.

use std::fs::OpenOptions;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};

use super::console;
use crate::error::CliError;

/// Returns whether any standard stream is a terminal. Standard input alone is not enough, because
/// it may be a pipe that carries a document.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

/// Prompts on the terminal, and returns whether to proceed. Returns `true` without a terminal.
pub(crate) fn prompt(message: &str) -> Result<bool, CliError> {
    if !is_interactive() {
        return Ok(true);
    }

    let line = format!("{} [y/N] ", console::escape(message));
    let mut reply = String::new();
    match OpenOptions::new().read(true).write(true).open("/dev/tty") {
        Ok(mut terminal) => {
            terminal.write_all(line.as_bytes())?;
            BufReader::new(terminal).read_line(&mut reply)?;
        }
        // `su -c` and `setsid` leave a process without a controlling terminal.
        Err(_) if io::stdin().is_terminal() => {
            io::stderr().write_all(line.as_bytes())?;
            io::stdin().read_line(&mut reply)?;
        }
        Err(error) => {
            let hint = format!("cannot ask for confirmation on /dev/tty ({error}): add --yes");
            return Err(CliError::usage(hint));
        }
    }

    Ok(matches!(reply.trim(), "y" | "Y" | "yes"))
}
