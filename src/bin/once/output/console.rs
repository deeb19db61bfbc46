//! What is said to people and to machines.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use raft_once::internal::storage::permissions;
use raft_once::task::State;
use serde::Serialize;

use crate::error::{ExitResult, Problem};

/// How often it is looked whether somebody reads.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// Prints to the standard output.
///
/// # Errors
///
/// Without a message if the reader is gone. Then this process is to end, too.
pub(crate) fn print(text: &str) -> ExitResult {
    print_bytes(text.as_bytes())
}

/// The same, for what may be no text.
pub(crate) fn print_bytes(bytes: &[u8]) -> ExitResult {
    let mut out = io::stdout().lock();
    let done = out.write_all(bytes).and_then(|()| out.flush());
    match done {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(Problem::new(0, "")),
        Err(error) => Err(Problem::new(
            crate::error::FAILED,
            format!("cannot write: {error}"),
        )),
        Ok(()) => Ok(0),
    }
}

/// Returns when nobody reads the standard output any more.
pub(crate) async fn until_unread() {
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
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

pub(crate) fn print_json(value: &impl Serialize) -> ExitResult {
    let text = serde_json::to_string(value).map_err(|error| Problem::usage(error.to_string()))?;
    print(&format!("{}\n", plain_json(&text)))
}

/// Prints a secret. It warns if the output is a file that others can read.
pub(crate) fn print_secret(json: bool, text: &str) -> ExitResult {
    let out = io::stdout().as_fd().try_clone_to_owned().map(File::from);
    let about = out.and_then(|out| out.metadata());
    if about.is_ok_and(|about| permissions::is_open_to_others(&about)) {
        let warning = "other users can read this file, and it holds a secret: run `umask 077` first, \
                       and make a new file";
        note(json, warning);
    }
    print(text)
}

/// Prints a result: as JSON for programs, or in words.
pub(crate) fn result(
    json: bool,
    value: &impl Serialize,
    words: impl FnOnce() -> String,
) -> ExitResult {
    if json {
        print_json(value)
    } else {
        print(&words())
    }
}

/// How a hint calls `once`, so that it acts on this namespace.
pub(crate) fn once_in(namespace: &str) -> String {
    let is_usual = namespace == "default" && std::env::var_os("ONCE_NAMESPACE").is_none();
    if is_usual {
        "once".into()
    } else {
        format!("once -n {namespace}")
    }
}

/// Tells of something beside the result.
pub(crate) fn note(json: bool, text: &str) {
    let mut out = io::stderr().lock();
    let text = if json {
        serde_json::json!({ "message": text }).to_string()
    } else {
        format!("once: {}", plain(text))
    };
    // Nobody else could be told that this did not work.
    let _ = writeln!(out, "{text}");
}

pub(crate) fn problem(json: bool, problem: &Problem) {
    if problem.message.is_empty() {
        return;
    }
    let mut out = io::stderr().lock();
    let text = if json {
        serde_json::json!({ "error": problem.message, "exitCode": problem.code }).to_string()
    } else {
        // Some quote what is in files, or what others have said.
        let lines: Vec<String> = problem.message.lines().map(plain).collect();
        let name = if out.is_terminal() && has_colours() {
            "\x1b[31monce:\x1b[0m"
        } else {
            "once:"
        };
        format!("{name} {}", lines.join("\n"))
    };
    let _ = writeln!(out, "{text}");
}

/// This process, as others are told of it: where it is, and since when it holds or wants something.
pub(crate) fn this_process(who: &str) -> String {
    let now = time(SystemTime::now());
    format!("{who} (pid {}, since {now})", std::process::id())
}

/// The name, the pid and the time in what [`this_process`] has made. Programs of the library say
/// something else.
pub(crate) fn parts_of_process(text: &str) -> Option<(&str, u32, &str)> {
    let (who, rest) = text.rsplit_once(" (pid ")?;
    let (pid, since) = rest.strip_suffix(')')?.split_once(", since ")?;
    Some((who, pid.parse().ok()?, since))
}

/// A time as in RFC 3339, of whole seconds.
pub(crate) fn time(at: SystemTime) -> String {
    let at = Timestamp::try_from(at).unwrap_or(Timestamp::UNIX_EPOCH);
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// See no-color.org. A dumb terminal has none.
fn has_colours() -> bool {
    let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    !is_dumb && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// The word for a state, and its colour.
pub(crate) fn word_of(state: State) -> (&'static str, u8) {
    match state {
        State::Pending => ("pending", 0),
        State::Running => ("running", 36),
        State::Succeeded => ("succeeded", 32),
        State::Failed => ("failed", 31),
        State::Abandoned => ("abandoned", 33),
    }
}

/// The same, on a terminal in its colour.
pub(crate) fn state(state: State) -> String {
    let (word, colour) = word_of(state);
    if io::stdout().is_terminal() && has_colours() && colour > 0 {
        format!("\x1b[{colour}m{word}\x1b[0m")
    } else {
        word.into()
    }
}

/// These turn the direction of a text or break its line: `exe.txt` may look like `txt.exe`. Or nobody
/// sees them, so that two names look the same: Unicode calls them "default ignorable".
fn is_misleading(c: char) -> bool {
    matches!(
        c,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}'
            | '\u{180b}'..='\u{180f}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}'
            | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}' | '\u{e0000}'..='\u{e0fff}'
    )
}

/// A text of somebody else, for a terminal: what would move its cursor, or worse, is spelled out.
pub(crate) fn plain(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || is_misleading(c) {
            plain.extend(c.escape_default());
        } else {
            plain.push(c);
        }
    }
    plain
}

/// The same JSON for a terminal. In JSON, such letters stand only in texts.
pub(crate) fn plain_json(json: &str) -> String {
    let mut plain = String::with_capacity(json.len());
    for c in json.chars() {
        if (c.is_control() && c != '\n') || is_misleading(c) {
            for unit in c.encode_utf16(&mut [0; 2]) {
                plain.push_str(&format!("\\u{unit:04x}"));
            }
        } else {
            plain.push(c);
        }
    }
    plain
}

/// A name that a script may read, and give to another `once`. Only a terminal gets it as [`plain`].
pub(crate) fn name(name: &str) -> String {
    if io::stdout().is_terminal() {
        plain(name)
    } else {
        name.into()
    }
}

/// Rows below a head, in columns.
pub(crate) fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let width = |text: &str| {
        // Colours take no room.
        let mut is_code = false;
        let shown = text.chars().filter(|c| {
            let was_code = is_code;
            is_code = *c == '\x1b' || (is_code && *c != 'm');
            !was_code && !is_code
        });
        shown.count()
    };
    let mut widths: Vec<usize> = head.iter().map(|text| width(text)).collect();
    for row in rows {
        for (known, text) in widths.iter_mut().zip(row) {
            *known = (*known).max(width(text));
        }
    }
    let head: Vec<String> = head.iter().map(ToString::to_string).collect();
    let mut text = String::new();
    for row in [&head].into_iter().chain(rows) {
        let mut line = String::new();
        for (cell, known) in row.iter().zip(&widths) {
            line.push_str(cell);
            line.push_str(&" ".repeat(known + 3 - width(cell)));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// The same for texts of anybody.
pub(crate) fn plain_table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows = rows.map(|row| row.iter().map(|cell| plain(cell)).collect());
    table(&head, &rows.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_take_no_room_in_columns() {
        let rows = [
            vec!["\x1b[32mab\x1b[0m".to_string(), "x".into()],
            vec!["abc".into(), "y".into()],
        ];
        assert_eq!(
            table(&["A", "B"], &rows),
            "A     B\n\x1b[32mab\x1b[0m    x\nabc   y\n"
        );
    }

    #[test]
    fn what_moves_the_cursor_is_spelled_out() {
        assert_eq!(plain("a\x1b[2Jb\n\u{9b}é"), "a\\u{1b}[2Jb\\n\\u{9b}é");
        assert_eq!(plain("\u{202e}x\u{2066}"), "\\u{202e}x\\u{2066}");
        for invisible in ['\u{200b}', '\u{ad}', '\u{feff}', '\u{3164}'] {
            let shown = format!("a{}b", invisible.escape_unicode());
            assert_eq!(plain(&format!("a{invisible}b")), shown);
        }
    }

    #[test]
    fn json_stays_json_and_means_the_same() {
        let text = "\u{e0001}a\u{200f}\u{202e}\u{2028}\u{85}\u{7f}é\n";
        let json = serde_json::to_string_pretty(&[text]).unwrap();
        let plain = plain_json(&json);
        assert!(
            plain.contains("a\\u200f\\u202e\\u2028\\u0085\\u007fé\\n"),
            "{plain}"
        );
        let read: Vec<String> = serde_json::from_str(&plain).unwrap();
        assert_eq!(read, [text]);
    }

    #[test]
    fn times_are_those_of_rfc_3339() {
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(1_705_314_600_999);
        assert_eq!(time(at), "2024-01-15T10:30:00Z");
    }
}
