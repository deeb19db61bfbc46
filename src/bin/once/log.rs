//! Configures logging to standard error.

use std::io::{self, Write};

use raft_once::internal::{AUDIT_TARGET, JOB_OUTPUT_TARGET, LEADER_CHANGES_TARGET};
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::CommonArgs;
use crate::output::{console, stderr};

/// The log filter, as in other Rust programs: `debug` or `raft_once=debug`.
const LOG_FILTER_ENV: &str = "RUST_LOG";

/// Writes to standard error, escaping control and bidirectional characters, because log lines quote
/// the output of servers and commands.
struct EscapingWriter(fn(String));

impl Write for EscapingWriter {
    /// Writes `bytes`, which must consist of whole lines.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let lines: String = text
            .lines()
            .map(|line| console::escape(line) + "\n")
            .collect();
        self.0(lines);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Parses `RUST_LOG`, skipping unsupported directives: they may be meant for the command, which may
/// accept a richer syntax.
fn filter_from_env() -> Option<Targets> {
    let text = std::env::var(LOG_FILTER_ENV).ok()?;
    let parts = text.split(',').filter(|part| !part.is_empty());
    let (supported, unsupported): (Vec<&str>, Vec<&str>) =
        parts.partition(|part| part.parse::<Targets>().is_ok());
    if !unsupported.is_empty() {
        let unsupported = unsupported.join(",");
        console::note(format!(
            "ignoring unsupported directives in {LOG_FILTER_ENV}: {unsupported}"
        ));
    }

    if supported.is_empty() {
        return None;
    }
    supported.join(",").parse().ok()
}

/// Returns the filter for this crate and the library at `level`.
fn crate_filter(level: Level) -> Targets {
    // Always log audit events, leader changes and the output of jobs.
    let always = [AUDIT_TARGET, LEADER_CHANGES_TARGET, JOB_OUTPUT_TARGET];
    Targets::new()
        .with_targets([("raft_once", level), ("once", level)])
        .with_targets(always.map(|target| (target, level.max(Level::INFO))))
}

/// Returns the filter. The level comes from `-v`, then `RUST_LOG`, then `default_level`. A target
/// that `RUST_LOG` turns off stays off in each case, because it may carry secrets.
fn filter(common: &CommonArgs, default_level: Option<Level>) -> Option<Targets> {
    let from_env = filter_from_env().unwrap_or_default();
    let (off, on): (Vec<_>, Vec<_>) = from_env
        .iter()
        .partition(|(_, level)| *level == LevelFilter::OFF);
    let sets_levels = from_env.default_level().is_some() || !on.is_empty();

    let level = match common.verbose {
        0 if sets_levels => return Some(from_env.clone()),
        0 => default_level?,
        1 => Level::INFO,
        2 => Level::DEBUG,
        _ => Level::TRACE,
    };

    let own = crate_filter(level);
    let is_off = |target: &str| off.iter().any(|(prefix, _)| target.starts_with(prefix));
    let kept = own.iter().filter(|(target, _)| !is_off(target));
    Some(kept.chain(off.iter().copied()).collect())
}

/// Installs the logger.
pub(super) fn init(common: &CommonArgs, default_level: Option<Level>) {
    let Some(targets) = filter(common, default_level) else {
        return;
    };

    stderr::start_queue();

    // The output of jobs must not displace the worker's own lines.
    let writer = (|| EscapingWriter(stderr::write_lines_unless_behind))
        .with_filter(|event| event.target() == JOB_OUTPUT_TARGET)
        .or_else(|| EscapingWriter(stderr::write_lines));
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(false);
    // This cannot fail, because nothing else installs a subscriber.
    let _ = tracing_subscriber::registry()
        .with(layer)
        .with(targets)
        .try_init();
}
