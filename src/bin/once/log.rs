//! What this process logs, on the standard error.

use std::io::{self, Write, stderr};

use raft_once::internal::server::{HISTORY, LEADER_CHANGES};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::Common;
use crate::output::console;

/// Says what to log, as in other programs of Rust: `debug`, or `raft_once=debug`.
const VARIABLE: &str = "RUST_LOG";

/// The standard error. Lines quote what servers and commands have said: what would turn a line round
/// is spelled out.
struct PlainLines;

impl Write for PlainLines {
    /// `bytes` are whole lines.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let lines: String = text
            .lines()
            .map(|line| console::plain(line) + "\n")
            .collect();
        // After an error the caller would panic, for example when the terminal was closed.
        let _ = stderr().write_all(lines.as_bytes());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What `RUST_LOG` asks for. It may be meant for the command, which may know more forms.
fn asked(common: &Common) -> Option<Targets> {
    let text = std::env::var(VARIABLE).ok()?;
    let parts = text.split(',').filter(|part| !part.is_empty());
    let (known, unknown): (Vec<&str>, Vec<&str>) =
        parts.partition(|part| part.parse::<Targets>().is_ok());
    if !unknown.is_empty() {
        let unknown = unknown.join(",");
        console::note(
            common.json,
            &format!("this part of {VARIABLE} is ignored here: {unknown}"),
        );
    }
    if known.is_empty() {
        return None;
    }
    known.join(",").parse().ok()
}

/// Logs what `-v` or `RUST_LOG` asks for, or else all from `usual` on.
pub(super) fn start(common: &Common, usual: Option<Level>) {
    let ours = |level: Level| {
        // The log always names the operator of a change, and each new leader.
        let always = level.max(Level::INFO);
        let targets = Targets::new().with_targets([("raft_once", level), ("once", level)]);
        targets.with_targets([(HISTORY, always), (LEADER_CHANGES, always)])
    };
    let targets = match common.verbose {
        0 => match asked(common).or(usual.map(ours)) {
            Some(targets) => targets,
            None => return,
        },
        1 => ours(Level::INFO),
        2 => ours(Level::DEBUG),
        _ => ours(Level::TRACE),
    };
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| PlainLines)
        .with_ansi(false);
    // There is none yet: nobody else would set one.
    let _ = tracing_subscriber::registry()
        .with(lines)
        .with(targets)
        .try_init();
}
