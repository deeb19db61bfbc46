//! Standard error, behind a bounded queue and a thread of its own.
//!
//! A write to a pipe blocks while its reader has stalled, which must not stop a node's thread when
//! it logs. Once the queue is started, no other thread waits for such a write. A full queue drops
//! its oldest lines, because the last ones say why a process has exited.

use std::collections::VecDeque;
use std::io::{Write, stderr};
use std::sync::{Condvar, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use indicatif::ProgressBar;
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use raft_once::internal::lock;

const QUEUED_BYTES_MAX: usize = 1024 * 1024;

/// Beyond this, the rest of the queue is kept for the process's own lines.
const EXPENDABLE_BYTES_MAX: usize = QUEUED_BYTES_MAX / 4 * 3;

/// How long a process that exits waits for its last lines.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a message to be written, so that it precedes whatever this process or its
/// command prints next.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(200);

/// The progress bar that is on the screen.
static BAR: Mutex<Option<ProgressBar>> = Mutex::new(None);

static IS_STARTED: OnceLock<()> = OnceLock::new();
/// Notified when a text has been queued or written.
static CHANGED: Condvar = Condvar::new();
static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    texts: VecDeque::new(),
    bytes: 0,
    accepted: 0,
    written: 0,
    dropped_lines: 0,
});

struct Queue {
    texts: VecDeque<String>,
    /// The total length of `texts`.
    bytes: usize,
    /// The sequence number of the last text that was queued. Texts are numbered from 1.
    accepted: u64,
    /// The sequence number of the last text that was written.
    written: u64,
    /// How many lines have been dropped since the process started.
    dropped_lines: u64,
}

/// Starts the queue. If its thread cannot be started, writes stay synchronous.
pub(crate) fn start_queue() {
    // The thread starts before the signal handlers are installed, and a signal that it received
    // during their installation would be lost. It therefore inherits a mask that blocks all
    // signals. SIGTTOU is the exception, because the terminal would let a thread that blocks it
    // write from the background.
    let mut blocked = SigSet::all();
    blocked.remove(Signal::SIGTTOU);
    let Ok(previous_mask) = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK) else {
        return;
    };

    let writer = thread::Builder::new().name("stderr".into());
    if writer.spawn(run_writer).is_ok() {
        let _ = IS_STARTED.set(());
    }

    // This cannot fail, because the mask came from the kernel.
    let _ = previous_mask.thread_set_mask();
}

/// Writes whole lines, without waiting if the queue is started.
pub(crate) fn write_lines(text: String) {
    if IS_STARTED.get().is_none() {
        return write_now(&text);
    }

    let mut queue = lock(&QUEUE);
    while queue.bytes + text.len() > QUEUED_BYTES_MAX
        && let Some(oldest) = queue.texts.pop_front()
    {
        queue.bytes -= oldest.len();
        queue.dropped_lines += oldest.lines().count() as u64;
    }

    queue.bytes += text.len();
    queue.accepted += 1;
    queue.texts.push_back(text);
    CHANGED.notify_all();
}

/// Works like [`write_lines`], but drops `text` rather than older lines.
pub(crate) fn write_lines_unless_behind(text: String) {
    let mut queue = lock(&QUEUE);
    if queue.bytes + text.len() > EXPENDABLE_BYTES_MAX {
        queue.dropped_lines += text.lines().count() as u64;
        return;
    }

    drop(queue);
    write_lines(text);
}

/// Writes a message for the user, and waits briefly until it has been written.
pub(super) fn write_message(text: &str) {
    write_lines(format!("{text}\n"));
    flush(MESSAGE_TIMEOUT);
}

/// Waits a few seconds for the queued lines. Call it before the process ends.
pub(crate) fn flush_before_exit() {
    flush(EXIT_TIMEOUT);
}

pub(crate) fn dropped_lines() -> u64 {
    lock(&QUEUE).dropped_lines
}

/// Waits for up to `timeout` until everything that is queued at this moment has been written.
fn flush(timeout: Duration) {
    let queue = lock(&QUEUE);
    let last = queue.accepted;
    drop(CHANGED.wait_timeout_while(queue, timeout, |it| it.written < last));
}

/// Writes the queued texts in order, forever. The queue is unlocked during each write.
fn run_writer() {
    let mut reported_lines = 0;
    loop {
        let waited = CHANGED.wait_while(lock(&QUEUE), |it| it.texts.is_empty());
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
        let text = queue.texts.pop_front().unwrap_or_default();
        queue.bytes -= text.len();
        // The queue holds the latest texts without gaps, so this is the popped text's number.
        let number = queue.accepted - queue.texts.len() as u64;
        let dropped = queue.dropped_lines - reported_lines;
        drop(queue);

        if dropped > 0 {
            reported_lines += dropped;
            let notice = "log lines were dropped, because standard error was not read in time";
            write_now(&format!("once: {dropped} {notice}\n"));
        }
        write_now(&text);

        lock(&QUEUE).written = number;
        CHANGED.notify_all();
    }
}

pub(super) fn set_bar(bar: Option<ProgressBar>) {
    *lock(&BAR) = bar;
}

/// Runs `write` while the progress bar is off the screen, so that its lines appear above the bar.
pub(super) fn above_bar<T>(write: impl FnOnce() -> T) -> T {
    let bar = lock(&BAR).clone();
    match bar {
        Some(bar) => bar.suspend(write),
        None => write(),
    }
}

fn write_now(text: &str) {
    // There is nowhere left to report a failure, such as a closed terminal.
    let _ = above_bar(|| stderr().write_all(text.as_bytes()));
}
