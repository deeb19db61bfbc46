//! The progress bar of long work, on standard error. It is drawn only on a terminal, and is erased
//! when the work ends, so it leaves the same output as a run without it.

use std::fmt::Display;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::{console, stderr};

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

const BAR_TEMPLATE: &str = "{prefix} [{wide_bar}] {percent:>3}%, {eta:>3} left";
const SPINNER_TEMPLATE: &str = "{spinner} {elapsed:>3} {wide_msg}";

/// Shows the progress of one piece of work, from the first update until it is dropped.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
}

impl Progress {
    /// Creates a progress that shows nothing with `--json`, or on a pipe or a dumb terminal.
    pub(crate) fn new() -> Self {
        let bar = ProgressBar::no_length();
        let bar = (!console::is_json() && !bar.is_hidden()).then_some(bar);
        Self { bar }
    }

    pub(crate) fn is_shown(&self) -> bool {
        self.bar.is_some()
    }

    /// Shows a spinner and `text`, for work whose total is unknown.
    pub(crate) fn spin(&self, text: impl Display) {
        let Some(bar) = &self.bar else { return };

        if bar.length().is_some() || bar.message().is_empty() {
            start(bar, SPINNER_TEMPLATE);
            bar.unset_length();
        }
        bar.set_message(console::escape(&text.to_string()));
    }

    /// Shows a spinner and `text`, or prints `text` as a note if there is no bar.
    pub(crate) fn spin_or_note(&self, text: &str) {
        if self.is_shown() {
            self.spin(text);
        } else {
            console::note(text);
        }
    }

    /// Shows how much of `step` is done, and an estimate of the time left.
    pub(crate) fn advance(&self, step: &'static str, done: u64, total: u64) {
        let Some(bar) = &self.bar else { return };

        if bar.length().is_none() || bar.prefix() != step {
            start(bar, BAR_TEMPLATE);
            bar.update(|state| state.set_len(total));
            bar.set_prefix(step);
        }
        bar.set_position(done);
    }

    /// Iterates over `items`, and shows how many of them `step` has taken.
    pub(crate) fn track<'a, T>(
        &self,
        step: &'static str,
        items: &'a [T],
    ) -> impl Iterator<Item = &'a T> {
        items.iter().zip(0..).map(move |(item, done)| {
            self.advance(step, done, items.len() as u64);
            item
        })
    }
}

/// Begins a step, whose speed says nothing about that of the previous one.
fn start(bar: &ProgressBar, template: &str) {
    let style = ProgressStyle::with_template(template).expect("the templates are valid");
    bar.set_style(style.progress_chars("=> ").tick_chars("-\\|/ "));
    bar.reset();

    bar.enable_steady_tick(REDRAW_INTERVAL);
    stderr::set_bar(Some(bar.clone()));
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
            stderr::set_bar(None);
        }
    }
}
