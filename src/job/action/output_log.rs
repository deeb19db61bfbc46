//! Logs a command's output line by line as it arrives, up to a bound for each attempt.

use crate::job::Slot;
use crate::job::outcome::plain_text;

/// The log target of the output of jobs' commands.
pub const JOB_OUTPUT_TARGET: &str = "raft_once::job_output";

/// How much of one attempt's output is logged. Lines have a bound of their own, because the logger
/// adds a prefix to each.
const LOGGED_BYTES_MAX: usize = 64 * 1024;
const LOGGED_LINES_MAX: usize = 4 * 1024;

/// The log of one attempt. Dropping it logs a last line that has no line break.
pub(crate) struct OutputLog {
    /// The job's name, or its ID if it has none.
    job: String,
    slot: Slot,
    /// The line that has not ended yet.
    line: Vec<u8>,
    bytes: usize,
    lines: usize,
    is_truncated: bool,
}

impl OutputLog {
    pub(crate) fn new(job: String, slot: Slot) -> Self {
        Self {
            job,
            slot,
            line: Vec::new(),
            bytes: 0,
            lines: 0,
            is_truncated: false,
        }
    }

    /// Logs each line that `output` completes.
    #[cfg_attr(not(unix), expect(dead_code, reason = "only Unix runs commands"))]
    pub(super) fn push(&mut self, output: &[u8]) {
        if self.is_truncated {
            return;
        }

        for &byte in output {
            if self.bytes == LOGGED_BYTES_MAX || self.lines == LOGGED_LINES_MAX {
                self.is_truncated = true;
                self.end_line();
                self.log("once: the rest of this attempt's output is not logged");
                return;
            }

            self.bytes += 1;
            match byte {
                // A progress bar ends its lines with a carriage return.
                b'\n' | b'\r' => self.end_line(),
                _ => self.line.push(byte),
            }
        }
    }

    fn end_line(&mut self) {
        let text = plain_text(&String::from_utf8_lossy(&self.line));
        self.line.clear();

        if !text.trim().is_empty() {
            self.lines += 1;
            self.log(text.trim_end());
        }
    }

    fn log(&self, text: &str) {
        let job = self.job.as_str();
        tracing::info!(target: JOB_OUTPUT_TARGET, job, tick = %self.slot, "{text}");
    }
}

impl Drop for OutputLog {
    fn drop(&mut self) {
        self.end_line();
    }
}
