//! What the log says: the hard state and the entries. Records change it when they are queued, and
//! again when a start reads them.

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
    /// With no entry yet.
    pub(super) fn new(state: HardState) -> Self {
        Self {
            entries: LogEntries::new(state.next_index),
            state,
        }
    }

    /// The last entry, or the last one that was purged if there is none.
    pub(super) fn last(&self) -> Option<LogPosition> {
        self.entries.last().or(self.state.purged)
    }

    /// Returns whether that changed anything. An entry that does not follow the last one does not.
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
