//! The progress of an inspection. Without a terminal it is a note for each source, and more notes
//! only during long steps.

use std::path::Path;
use std::time::{Duration, Instant};

use raft_once::internal::inspect;

use crate::output::progress::Progress;

const NOTE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct ProgressNotes {
    progress: Progress,
    last_note_at: Instant,
}

impl ProgressNotes {
    pub(super) fn new() -> Self {
        Self {
            progress: Progress::new(),
            last_note_at: Instant::now(),
        }
    }

    pub(super) fn on_rows(&mut self, path: &Path, rows: u64) {
        if self.is_due() {
            self.note(&format!("reading {}: {rows} rows verified", path.display()));
        }
    }

    pub(super) fn on_entries(&mut self, entries: inspect::Progress) {
        let (read, total) = (entries.entries_read, entries.entries_total);
        if self.progress.is_shown() {
            self.progress.advance("processing entries", read, total);
        } else if self.is_due() {
            let percent = 100 * read / total.max(1);
            self.note(&format!("processing entries: {percent}%"));
        }
    }

    fn is_due(&self) -> bool {
        self.last_note_at.elapsed() >= NOTE_INTERVAL
    }

    pub(super) fn note(&mut self, text: &str) {
        self.progress.spin_or_note(text);
        self.last_note_at = Instant::now();
    }
}
