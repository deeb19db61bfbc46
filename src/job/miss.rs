//! Describes a record of missed ticks: how many, and why.

use super::plan::SKIPPED_COUNT_MAX;
use crate::engine::state_machine::job::{ExecutionResult, ExecutionRow, Marker, SkipReason};

#[derive(Clone, Copy)]
pub(super) struct Miss {
    pub(super) ticks: u32,
    cause: &'static str,
}

impl Miss {
    pub(super) fn of(execution: &ExecutionRow) -> Option<Self> {
        let (ticks, reason) = match *execution.result()? {
            ExecutionResult::Skipped { ticks, reason } => (ticks, reason),
            ExecutionResult::Missed => (1, SkipReason::Late),
            _ => return None,
        };

        let cause = match reason {
            SkipReason::Late if Marker::Full.is_on(execution.claim) => "every worker was full",
            SkipReason::Late => "no worker was there in time",
            SkipReason::Overlap => "the job was still running",
        };
        Some(Self { ticks, cause })
    }

    /// Returns the text for the history, where the record is listed under its last tick.
    pub(super) fn describe(self) -> String {
        match self.ticks.saturating_sub(1) {
            0 => self.cause.into(),
            earlier => format!(
                "{} for this tick and {earlier}{} before it",
                self.cause,
                self.or_more()
            ),
        }
    }

    /// Returns the text for a notification.
    pub(super) fn summary(self) -> String {
        format!(
            "ticks missed: {}{}, because {}",
            self.ticks,
            self.or_more(),
            self.cause
        )
    }

    fn or_more(self) -> &'static str {
        if self.ticks == SKIPPED_COUNT_MAX {
            " or more"
        } else {
            ""
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_includes_the_recorded_tick_once() {
        let miss = |ticks| Miss {
            ticks,
            cause: "late",
        };
        assert_eq!(miss(1).describe(), "late");
        assert_eq!(miss(999).describe(), "late for this tick and 998 before it");
        assert_eq!(
            miss(1_000).describe(),
            "late for this tick and 999 or more before it"
        );
        assert_eq!(
            miss(1_000).summary(),
            "ticks missed: 1000 or more, because late"
        );
    }
}
