//! Confirmation of destructive subcommands: a person is asked, and a script is not.

use std::fs::OpenOptions;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};

use super::console;
use crate::error::Problem;

/// Returns whether a person is watching. Standard input may be a pipe that carries a document.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

/// Asks on the terminal, and returns whether to proceed. Without a terminal, it does.
pub(crate) fn ask(question: &str) -> Result<bool, Problem> {
    if !is_interactive() {
        return Ok(true);
    }
    let prompt = format!("{} [y/N] ", console::plain(question));
    let mut reply = String::new();
    match OpenOptions::new().read(true).write(true).open("/dev/tty") {
        Ok(mut terminal) => {
            terminal.write_all(prompt.as_bytes())?;
            BufReader::new(terminal).read_line(&mut reply)?;
        }
        // `su -c` and `setsid` leave a process without a controlling terminal.
        Err(_) if io::stdin().is_terminal() => {
            io::stderr().write_all(prompt.as_bytes())?;
            io::stdin().read_line(&mut reply)?;
        }
        Err(error) => {
            let message = format!("cannot ask for confirmation on /dev/tty ({error}): add --yes");
            return Err(Problem::usage(message));
        }
    }
    Ok(matches!(reply.trim(), "y" | "Y" | "yes"))
}
