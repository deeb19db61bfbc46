//! The logical contents of the log: the hard state and the entries. A record is applied to them
//! when it is queued, and again when recovery replays it.

use super::entries::LogEntries;
use super::hard_state::HardState;
use super::record::LogRecord;
use crate::engine::storage::LogPosition;

#[derive(Debug, Default)]
pub(super) struct LogContents {
    pub(super) state: HardState,
    pub(super) entries: LogEntries,
}

impl LogContents {
    /// Creates contents with this hard state and no entries.
    pub(super) fn new(state: HardState) -> Self {
        Self {
            entries: LogEntries::new(state.next_index),
            state,
        }
    }

    /// Returns the position of the last entry, or of the last purged entry if the log is empty.
    pub(super) fn last(&self) -> Option<LogPosition> {
        self.entries.last().or(self.state.purged)
    }

    /// Applies a record and returns whether it changed anything. A non-contiguous entry is ignored.
    pub(super) fn apply(&mut self, record: &LogRecord) -> bool {
        if !self.state.apply(record) {
            return false;
        }

        match record {
            LogRecord::Entry(entry) => self.entries.push(entry),
            LogRecord::TruncateFrom(_) => self.entries.truncate_from(self.state.next_index),
            LogRecord::Purge(at) => self.entries.purge(at.index),
            LogRecord::Vote(_) | LogRecord::Committed(_) | LogRecord::Peer(..) => {}
        }
        true
    }
}
