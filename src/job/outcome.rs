//! How an attempt has ended, and what the target or the command said about it.

use crate::engine::state_machine::job::{ERROR_BYTES_MAX, Retry};
use crate::engine::state_machine::task::Outcome;

/// How much of an answer or of the output of a command is kept for the log, in bytes. The history
/// keeps less, see [`ERROR_BYTES_MAX`].
pub(super) const SAID_BYTES_MAX: usize = 4 * 1024;

/// Stands where a text was cut.
const CUT: &str = "[..] ";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndedExecution {
    pub(super) outcome: Outcome,
    /// When the target can be called again, if it says so.
    pub(super) retry: Option<Retry>,
    /// The end of the answer or of the output, in one line.
    pub(super) said: String,
}

impl From<Outcome> for EndedExecution {
    fn from(outcome: Outcome) -> Self {
        Self {
            outcome,
            retry: None,
            said: String::new(),
        }
    }
}

impl EndedExecution {
    pub(super) fn failed(reason: impl Into<String>) -> Self {
        Outcome::failed(reason).into()
    }

    /// What was said, made one line of plain text.
    pub(super) fn saying(mut self, said: &[u8]) -> Self {
        let from = said.len().saturating_sub(SAID_BYTES_MAX);
        let text = String::from_utf8_lossy(&said[from..]);
        let text = text.replace(|letter: char| letter.is_control(), " ");
        self.said = text.split_whitespace().collect::<Vec<_>>().join(" ");
        self
    }

    /// What the history keeps: why it failed, and the last of what was said.
    pub(super) fn recorded(&self) -> Outcome {
        let Outcome::Failed(failure) = &self.outcome else {
            return self.outcome.clone();
        };
        let room = ERROR_BYTES_MAX.saturating_sub(failure.to_string().len() + ": ".len());
        let said = self.last_of_said(room);
        let outcome = match said.trim() {
            "" => self.outcome.clone(),
            said => Outcome::failed(format!("{failure}: {said}")),
        };
        outcome.shortened(ERROR_BYTES_MAX)
    }

    /// What the history keeps of what was said, if it has succeeded.
    pub(super) fn output(&self) -> String {
        if self.outcome.is_success() {
            self.last_of_said(ERROR_BYTES_MAX)
        } else {
            String::new()
        }
    }

    fn last_of_said(&self, bytes_max: usize) -> String {
        if self.said.len() <= bytes_max {
            return self.said.clone();
        }
        let kept = bytes_max.saturating_sub(CUT.len());
        let from = self.said.ceil_char_boundary(self.said.len() - kept);
        format!("{CUT}{}", &self.said[from..])
    }

    /// Why it failed, with all that was said.
    pub(super) fn reason(&self) -> String {
        match (&self.outcome, self.said.as_str()) {
            (Outcome::Succeeded { .. }, _) => String::new(),
            (Outcome::Failed(failure), "") => failure.to_string(),
            (Outcome::Failed(failure), said) => format!("{failure}: {said}"),
        }
    }
}

/// The end of what a command writes.
#[derive(Default)]
pub(super) struct Tail(Vec<u8>);

impl Tail {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        if self.0.len() > 2 * SAID_BYTES_MAX {
            self.0.drain(..self.0.len() - SAID_BYTES_MAX);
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
    fn history_keeps_the_end_of_what_was_said_behind_the_reason() {
        let ended = |said: &str| {
            let ended = EndedExecution::from(Outcome::Failed(Failure::Exit(3)));
            ended.saying(said.as_bytes())
        };
        assert_eq!(ended("").recorded(), Outcome::Failed(Failure::Exit(3)));
        let short = ended("cannot\n  open \u{7}x\n");
        assert_eq!(
            short.recorded(),
            Outcome::failed("exit code 3: cannot open x")
        );
        let long = ended(&format!("{} the end", "é".repeat(3_000)));
        let Outcome::Failed(Failure::Error(reason)) = long.recorded() else {
            panic!("{long:?}")
        };
        assert!(reason.starts_with("exit code 3: [..] é") && reason.ends_with("é the end"));
        assert!(reason.len() <= ERROR_BYTES_MAX && reason.len() > ERROR_BYTES_MAX - 4);
        assert!(long.reason().len() > 3_000);
    }

    #[test]
    fn tail_of_an_endless_output_is_bounded() {
        let mut tail = Tail::default();
        for n in 0..100_000 {
            tail.push(format!("line {n}\n").as_bytes());
            assert!(tail.as_bytes().len() <= 2 * SAID_BYTES_MAX);
        }
        assert!(tail.as_bytes().ends_with(b"line 99999\n"));
    }
}
