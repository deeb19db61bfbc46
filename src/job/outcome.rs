//! The result of one attempt, with the captured end of its response body or command output.

use crate::engine::state_machine::job::{ERROR_BYTES_MAX, Retry};
use crate::engine::state_machine::task::Outcome;

/// How much of a response body or command output is kept for the log. The history keeps only
/// `ERROR_BYTES_MAX`.
pub(super) const OUTPUT_BYTES_MAX: usize = 4 * 1024;

/// The most spaces of indentation that a line keeps. More would take too much of the stored output.
const INDENT_MAX: usize = 4;

/// Marks the start of truncated output.
const TRUNCATION_MARKER: &str = "[..] ";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ActionResult {
    pub(super) outcome: Outcome,
    /// Overrides the job's retry policy, for example with the target's `Retry-After`.
    pub(super) retry: Option<Retry>,
    /// The end of the response body or command output, without blank lines.
    pub(super) output: String,
}

impl From<Outcome> for ActionResult {
    fn from(outcome: Outcome) -> Self {
        Self {
            outcome,
            retry: None,
            output: String::new(),
        }
    }
}

impl ActionResult {
    pub(super) fn failed(reason: impl Into<String>) -> Self {
        Outcome::failed(reason).into()
    }

    pub(super) fn without_retry(mut self) -> Self {
        self.retry = Some(Retry::Never);
        self
    }

    /// Attaches the end of `output`, normalized to lines of plain text.
    pub(super) fn with_output(mut self, output: &[u8]) -> Self {
        let from = output.len().saturating_sub(OUTPUT_BYTES_MAX);
        let text = String::from_utf8_lossy(&output[from..]);

        let lines = text.split(['\n', '\r']).filter_map(|line| {
            let line = plain_text(line);
            let indent = line.len() - line.trim_start_matches(' ').len();
            let words = one_line(&line);
            if words.is_empty() {
                return None;
            }
            Some(" ".repeat(indent.min(INDENT_MAX)) + &words)
        });

        self.output = lines.collect::<Vec<_>>().join("\n").trim_start().into();
        self
    }

    /// Returns the outcome for the history. A failure includes as much of the output's end as fits.
    pub(super) fn recorded_outcome(&self) -> Outcome {
        let Outcome::Failed(failure) = &self.outcome else {
            return self.outcome.clone();
        };

        let bytes_left = ERROR_BYTES_MAX.saturating_sub(failure.to_string().len() + ": ".len());
        let output = suffix(&self.output, bytes_left);
        let outcome = match output.trim() {
            "" => self.outcome.clone(),
            output => Outcome::failed(format!("{failure}: {output}")),
        };
        outcome.truncated(ERROR_BYTES_MAX)
    }

    /// Returns the output for the history: its end after a success, and nothing after a failure.
    pub(super) fn recorded_output(&self) -> String {
        if self.outcome.is_success() {
            suffix(&one_line(&self.output), ERROR_BYTES_MAX)
        } else {
            String::new()
        }
    }

    /// Returns the failure reason followed by all captured output on one line, or an empty string
    /// after a success.
    pub(super) fn reason(&self) -> String {
        match (&self.outcome, self.output.as_str()) {
            (Outcome::Succeeded { .. }, _) => String::new(),
            (Outcome::Failed(failure), "") => failure.to_string(),
            (Outcome::Failed(failure), output) => format!("{failure}: {}", one_line(output)),
        }
    }
}

/// Joins the words of `text` with single spaces, for logs, tables and scripts.
pub(super) fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Removes escape sequences from `line`, and replaces other control characters with spaces.
pub(super) fn plain_text(line: &str) -> String {
    without_escape_sequences(line).replace(char::is_control, " ")
}

/// Removes the sequences that control a terminal, such as colors and hyperlinks. See ECMA-48.
fn without_escape_sequences(line: &str) -> String {
    const ESCAPE: char = '\u{1b}';
    const BELL: char = '\u{7}';

    let mut parts = line.split(ESCAPE);
    let mut text = String::from(parts.next().unwrap_or_default());
    for part in parts {
        if part.starts_with([']', 'P', 'X', '^', '_']) {
            // A control string ends with a bell, or with the next sequence.
            text.push_str(part.split_once(BELL).map_or("", |(_, rest)| rest));
            continue;
        }

        // Any other sequence has parameters, and then one final character.
        let after_parameters = match part.strip_prefix('[') {
            Some(control) => control.trim_start_matches(|c| matches!(c, ' '..='?')),
            None => part.trim_start_matches(|c| matches!(c, ' '..='/')),
        };
        let after_sequence = after_parameters.strip_prefix(|c| matches!(c, '0'..='~'));
        text.push_str(after_sequence.unwrap_or(after_parameters));
    }
    text
}

/// Returns the end of `output` that fits in `bytes_max`, with a marker if it was truncated.
fn suffix(output: &str, bytes_max: usize) -> String {
    if output.len() <= bytes_max {
        return output.into();
    }

    let suffix_len = bytes_max.saturating_sub(TRUNCATION_MARKER.len());
    let from = output.ceil_char_boundary(output.len() - suffix_len);
    format!("{TRUNCATION_MARKER}{}", &output[from..])
}

/// A bounded buffer that retains the end of a stream of output.
#[derive(Default)]
pub(super) struct OutputTail(Vec<u8>);

impl OutputTail {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        // Trim only at twice the limit, to amortize the copy.
        if self.0.len() > 2 * OUTPUT_BYTES_MAX {
            self.0.drain(..self.0.len() - OUTPUT_BYTES_MAX);
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::state_machine::task::Failure;

    #[test]
    fn recorded_failure_ends_with_output_tail() {
        let failure_with = |output: &str| {
            let result = ActionResult::from(Outcome::Failed(Failure::Exit(3)));
            result.with_output(output.as_bytes())
        };
        assert_eq!(
            failure_with("").recorded_outcome(),
            Outcome::Failed(Failure::Exit(3))
        );
        let short = failure_with("cannot\n  open \u{7}x\n");
        assert_eq!(
            short.recorded_outcome(),
            Outcome::failed("exit code 3: cannot\n  open x")
        );
        assert_eq!(short.reason(), "exit code 3: cannot open x");
        let long = failure_with(&format!("{} the end", "é".repeat(3_000)));
        let Outcome::Failed(Failure::Error(reason)) = long.recorded_outcome() else {
            panic!("{long:?}")
        };
        assert!(reason.starts_with("exit code 3: [..] é") && reason.ends_with("é the end"));
        assert!(reason.len() <= ERROR_BYTES_MAX && reason.len() > ERROR_BYTES_MAX - 4);
        assert!(long.reason().len() > 3_000);
    }

    #[test]
    fn escape_sequences_are_dropped_whole() {
        for (output, text) in [
            ("\x1b[1;31mred\x1b[0m [1m]", "red [1m]"),
            ("\x1b[?25l\x1b[2Kbar\x1b(B\x1b7é", "baré"),
            ("\x1b]8;;file:///a\x1b\\link\x1b]8;;\x1b\\!", "link!"),
            ("\x1b]0;title\x07text", "text"),
            ("a\x1b]0;unterminated\nb\x1b[3\nc\x1bé\x1b", "a\nb\ncé"),
        ] {
            let result = ActionResult::failed("").with_output(output.as_bytes());
            assert_eq!(result.output, text);
        }
    }

    #[test]
    fn tail_of_endless_output_is_bounded() {
        let mut tail = OutputTail::default();
        for n in 0..100_000 {
            tail.push(format!("line {n}\n").as_bytes());
            assert!(tail.as_bytes().len() <= 2 * OUTPUT_BYTES_MAX);
        }
        assert!(tail.as_bytes().ends_with(b"line 99999\n"));
    }
}
