//! Console output. Results go to standard output; notes and errors go to standard error.
//!
//! Untrusted text is escaped before it reaches a terminal, to prevent escape sequence injection.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use raft_once::task::State;
use serde::Serialize;

use super::stderr;
use crate::error::{CliError, ExitResult};
use crate::files::secret_file;
use crate::shell;

/// How often to check whether standard output is closed.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Selects the format of all results, notes and errors. The default is text.
pub(crate) fn set_json(is_json: bool) {
    IS_JSON.store(is_json, Ordering::Relaxed);
}

/// Returns whether `--json` was given.
pub(crate) fn is_json() -> bool {
    IS_JSON.load(Ordering::Relaxed)
}

/// Prints to standard output.
///
/// # Errors
///
/// On a broken pipe, the error has exit code 0 and no message, so the process exits quietly.
pub(crate) fn print(text: &str) -> ExitResult {
    print_bytes(text.as_bytes())
}

/// Prints `line` and a newline to standard output, with the same errors as `print`.
pub(crate) fn print_line(line: impl Display) -> ExitResult {
    print(&format!("{line}\n"))
}

/// Prints raw bytes to standard output, with the same errors as `print`.
pub(crate) fn print_bytes(bytes: &[u8]) -> ExitResult {
    let mut out = io::stdout().lock();
    let result = stderr::above_bar(|| out.write_all(bytes).and_then(|()| out.flush()));
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(CliError::new(0, "")),
        Err(error) => Err(CliError::failed(format!("cannot write: {error}"))),
        Ok(()) => Ok(0),
    }
}

/// Waits until the reader of standard output is gone.
pub(crate) async fn wait_for_stdout_close() {
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    loop {
        let out = io::stdout();
        // Errors are reported whichever events are requested, but macOS needs at least one. It also
        // reports POLLNVAL for every device, which does not mean that the reader is gone.
        let mut fds = [PollFd::new(out.as_fd(), PollFlags::POLLRDBAND)];
        let closed = PollFlags::POLLERR | PollFlags::POLLHUP;
        let is_gone = poll(&mut fds, PollTimeout::ZERO).is_ok()
            && fds[0]
                .revents()
                .is_some_and(|events| events.intersects(closed));

        if is_gone {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn print_json(value: &impl Serialize) -> ExitResult {
    let text = serde_json::to_string(value).map_err(|error| CliError::usage(error.to_string()))?;
    print_line(escape_json(&text))
}

/// Prints a secret. If standard output is a file, first closes it to other users, or warns.
pub(crate) fn print_secret(text: &str) -> ExitResult {
    let out = io::stdout().as_fd().try_clone_to_owned().map(File::from);
    let is_still_open = out.and_then(|out| secret_file::close_to_others(&out));
    if is_still_open.unwrap_or(false) {
        let warning = "the output file contains a secret and other users can read it: run `chmod \
            600` on it, unless you mean to share it";
        note(warning);
    }
    print(text)
}

/// Prints `value` with `--json`, and otherwise `text`.
pub(crate) fn print_result(value: &impl Serialize, text: String) -> ExitResult {
    if is_json() {
        print_json(value)
    } else {
        print(&text)
    }
}

/// Returns the `once` invocation to show in a hint, with `-n` if the namespace needs it.
pub(crate) fn hint_command(namespace: &str) -> String {
    let is_default = namespace == "default" && std::env::var_os("ONCE_NAMESPACE").is_none();
    if is_default {
        "once".into()
    } else {
        format!("once -n {}", shell::quote(namespace))
    }
}

/// Returns the command line that applies `subcommand` to a task, for the user to paste.
pub(crate) fn task_hint(namespace: &str, subcommand: &str, name: &str) -> String {
    format!(
        "{} {subcommand} {}",
        hint_command(namespace),
        shell::quote(name)
    )
}

/// Prints a note or warning to standard error.
pub(crate) fn note(text: impl AsRef<str>) {
    let text = text.as_ref();
    let text = if is_json() {
        escape_json(&serde_json::json!({ "message": text }).to_string())
    } else {
        format!("once: {}", escape(text))
    };
    stderr::write_message(&text);
}

/// Prints an error to standard error, unless its message is empty.
pub(crate) fn error(error: &CliError) {
    if error.message.is_empty() {
        return;
    }

    let text = if is_json() {
        let value = serde_json::json!({ "error": error.message, "exitCode": error.code });
        escape_json(&value.to_string())
    } else {
        // Messages may quote untrusted text from files or peers.
        let lines: Vec<String> = error.message.lines().map(escape).collect();
        let prefix = if io::stderr().is_terminal() && colors_enabled() {
            "\x1b[31monce:\x1b[0m"
        } else {
            "once:"
        };
        format!("{prefix} {}", lines.join("\n"))
    };
    stderr::write_message(&text);
}

/// Describes this process as a lock holder or waiter: its name, its PID and the current time.
pub(crate) fn process_label(name: &str) -> String {
    let now = format_time(SystemTime::now());
    format!("{name} (pid {}, since {now})", std::process::id())
}

/// Parses the name, PID and time from a `process_label`. Returns `None` for other formats, which
/// library users may choose.
pub(crate) fn parse_process_label(text: &str) -> Option<(&str, u32, &str)> {
    let (name, details) = text.rsplit_once(" (pid ")?;
    let (pid, since) = details.strip_suffix(')')?.split_once(", since ")?;
    Some((name, pid.parse().ok()?, since))
}

/// Formats a time as RFC 3339 in UTC, in whole seconds.
pub(crate) fn format_time(at: SystemTime) -> String {
    let at = Timestamp::try_from(at).unwrap_or(Timestamp::UNIX_EPOCH);
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Returns whether colors are enabled: `NO_COLOR` is unset (see no-color.org) and the terminal is
/// not dumb.
fn colors_enabled() -> bool {
    let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    !is_dumb && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

pub(crate) fn state_label(state: State) -> &'static str {
    match state {
        State::Pending => "pending",
        State::Running => "running",
        State::Succeeded => "succeeded",
        State::Failed => "failed",
        State::Abandoned => "abandoned",
    }
}

/// Colors the label of a task's, a job's or an execution's state, if standard output is a terminal.
pub(crate) fn colored_state(label: &str) -> String {
    static HAS_COLORS: LazyLock<bool> =
        LazyLock::new(|| io::stdout().is_terminal() && colors_enabled());

    let color = match label {
        _ if !*HAS_COLORS => return label.into(),
        "failed" | "FAILED" => 31,
        "succeeded" | "SUCCESS" => 32,
        "abandoned" | "ABANDONED" | "MISSED" | "RETRYING" | "PAUSED" => 33,
        "running" | "RUNNING" => 36,
        _ => return label.into(),
    };
    format!("\x1b[{color}m{label}\x1b[0m")
}

/// Returns whether a character enables spoofing. Bidirectional controls can make `exe.txt` look
/// like `txt.exe`, separators break the line, and Unicode's "default ignorable" characters make
/// different names look identical.
fn is_misleading(c: char) -> bool {
    matches!(
        c,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}'
            | '\u{180b}'..='\u{180f}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}'
            | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}' | '\u{e0000}'..='\u{e0fff}'
    )
}

/// Escapes control and misleading characters, so that untrusted text is safe to print on a
/// terminal.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || is_misleading(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes control and misleading characters in serialized JSON. They occur only inside strings, so
/// the value is unchanged.
pub(crate) fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if (c.is_control() && c != '\n') || is_misleading(c) {
            for unit in c.encode_utf16(&mut [0; 2]) {
                escaped.push_str(&format!("\\u{unit:04x}"));
            }
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes a name only on a terminal, so that a script can pass it to another `once` verbatim.
pub(crate) fn escape_on_terminal(name: &str) -> String {
    if io::stdout().is_terminal() {
        escape(name)
    } else {
        name.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_invisible_characters_are_escaped() {
        assert_eq!(escape("a\x1b[2Jb\n\u{9b}é"), "a\\u{1b}[2Jb\\n\\u{9b}é");
        assert_eq!(escape("\u{202e}x\u{2066}"), "\\u{202e}x\\u{2066}");
        for invisible in ['\u{200b}', '\u{ad}', '\u{feff}', '\u{3164}'] {
            let expected = format!("a{}b", invisible.escape_unicode());
            assert_eq!(escape(&format!("a{invisible}b")), expected);
        }
    }

    #[test]
    fn escaped_json_parses_to_the_same_value() {
        let text = "\u{e0001}a\u{200f}\u{202e}\u{2028}\u{85}\u{7f}é\n";
        let json = serde_json::to_string_pretty(&[text]).unwrap();
        let escaped = escape_json(&json);
        assert!(
            escaped.contains("a\\u200f\\u202e\\u2028\\u0085\\u007fé\\n"),
            "{escaped}"
        );
        let parsed: Vec<String> = serde_json::from_str(&escaped).unwrap();
        assert_eq!(parsed, [text]);
    }

    #[test]
    fn time_is_formatted_as_rfc_3339() {
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(1_705_314_600_999);
        assert_eq!(format_time(at), "2024-01-15T10:30:00Z");
    }
}
