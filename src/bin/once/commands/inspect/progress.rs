//! Progress notes on standard error: one for each source, and more only during long steps.

use std::path::Path;
use std::time::{Duration, Instant};

use raft_once::internal::inspect::Progress;

use crate::output::console;

const NOTE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct ProgressNotes {
    json: bool,
    last_note_at: Instant,
}

impl ProgressNotes {
    pub(super) fn new(json: bool) -> Self {
        let last_note_at = Instant::now();
        Self { json, last_note_at }
    }

    pub(super) fn on_source(&mut self, path: &Path, number: usize, sources: usize) {
        self.note(&format!(
            "reading {} ({number} of {sources})",
            path.display()
        ));
    }

    pub(super) fn on_rows(&mut self, path: &Path, rows: u64) {
        if self.is_due() {
            self.note(&format!("reading {}: {rows} rows verified", path.display()));
        }
    }

    pub(super) fn on_entries(&mut self, progress: Progress) {
        if self.is_due() {
            let percent = 100 * progress.entries_read / progress.entries_total.max(1);
            self.note(&format!("processing entries: {percent}%"));
        }
    }

    fn is_due(&self) -> bool {
        self.last_note_at.elapsed() >= NOTE_INTERVAL
    }

    fn note(&mut self, text: &str) {
        console::note(self.json, text);
        self.last_note_at = Instant::now();
    }
}
