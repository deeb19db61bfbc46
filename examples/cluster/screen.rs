//! Prints the progress, in color on a terminal unless `NO_COLOR` is set.

use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

const DIM: &str = "2";
const BOLD: &str = "1";
const GREEN: &str = "32";
const RED: &str = "31";

#[derive(Clone)]
pub struct Screen {
    started_at: Instant,
    color: bool,
    steps: Arc<AtomicUsize>,
}

impl Screen {
    pub fn new() -> Self {
        let color = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        Self {
            started_at: Instant::now(),
            color,
            steps: Arc::default(),
        }
    }

    pub fn title(&self, text: &str) {
        print(&self.paint(BOLD, text));
    }

    /// Prints the title of the next step.
    pub fn step(&self, title: &str) {
        let step = 1 + self.steps.fetch_add(1, Ordering::Relaxed);
        print("");
        self.line(&self.paint(BOLD, &format!("{step}. {title}")));
    }

    /// Prints what a node saw or did.
    pub fn node(&self, name: &str, text: &str) {
        self.line(&format!("   {name:<10}{text}"));
    }

    /// Prints the result of a step.
    pub fn passed(&self, text: &str) {
        self.line(&format!(" {} {text}", self.paint(GREEN, "✓")));
    }

    pub fn end(&self) {
        let steps = self.steps.load(Ordering::Relaxed);
        let seconds = self.started_at.elapsed().as_secs_f64();
        print("");
        let text = format!("All {steps} steps passed, in {seconds:.1} s.");
        print(&self.paint(GREEN, &text));
    }

    pub fn failed(&self, reason: &str) {
        let step = self.steps.load(Ordering::Relaxed);
        self.line(&format!(" {} {reason}", self.paint(RED, "✗")));
        print("");
        print(&self.paint(RED, &format!("Step {step} failed.")));
        // Show the reason even if stdout is redirected.
        if !std::io::stdout().is_terminal() {
            eprintln!("step {step} failed: {reason}");
        }
    }

    fn line(&self, text: &str) {
        let seconds = format!("{:6.2} s", self.started_at.elapsed().as_secs_f64());
        print(&format!("{}  {text}", self.paint(DIM, &seconds)));
    }

    fn paint(&self, code: &str, text: &str) -> String {
        if self.color {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_string()
        }
    }
}

/// Ignores errors, so that the steps continue if stdout is closed.
fn print(line: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
