//! Filters openraft's log output. A library should be quiet while it is healthy, but openraft
//! reports every vote and start, and logs errors for messages to a voter that is shutting down.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::instrument::{WithDispatch, WithSubscriber};
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Level, Metadata};

use crate::log_filter::{Mute, muting};

/// Wraps the subscriber that was current at construction, and mutes openraft's routine events
/// unless `debug` is enabled.
#[derive(Clone)]
pub(super) struct LogFilter {
    filtered: Dispatch,
    is_stopping: Arc<AtomicBool>,
}

impl LogFilter {
    pub(super) fn new() -> Self {
        let is_stopping = Arc::<AtomicBool>::default();
        let filtered = muting(RoutineReports {
            is_debugging: LevelFilter::current() >= LevelFilter::DEBUG,
            is_stopping: is_stopping.clone(),
        });
        Self {
            filtered,
            is_stopping,
        }
    }

    /// Applies the filter to `future` and to the openraft tasks that it spawns.
    pub(super) fn run<F: Future>(&self, future: F) -> WithDispatch<F> {
        future.with_subscriber(self.filtered.clone())
    }

    /// Marks the core as stopping or stopped. Later errors from openraft only report that, so they
    /// are muted too.
    pub(super) fn mark_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

struct RoutineReports {
    is_debugging: bool,
    is_stopping: Arc<AtomicBool>,
}

impl Mute for RoutineReports {
    fn may_mute(&self, metadata: &Metadata<'_>) -> bool {
        !self.is_debugging && metadata.target().starts_with("openraft")
    }

    fn is_muted(&self, metadata: &Metadata<'_>) -> bool {
        // In tracing, a more verbose level is greater, so this mutes everything but errors.
        *metadata.level() >= Level::WARN || self.is_stopping.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tracing_subscriber::fmt::MakeWriter;
    use tracing_subscriber::fmt::format::FmtSpan;

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);
    impl std::io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    impl<'a> MakeWriter<'a> for Lines {
        type Writer = Self;
        fn make_writer(&'a self) -> Self {
            self.clone()
        }
    }

    fn logged(level: Level) -> String {
        let lines = Lines::default();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(level)
            .with_writer(lines.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            let filter = LogFilter::new();
            let report = |when: &str| {
                tracing::info!(target: "openraft::engine", "a routine report {when}");
                tracing::error!(target: "openraft::engine", "an error {when}");
                tracing::info!(target: "raft_once", "our report {when}");
            };
            futures::executor::block_on(filter.run(async { report("at work") }));
            filter.mark_stopping();
            futures::executor::block_on(filter.run(async { report("at the end") }));
        });
        let bytes = lines.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    /// Covers both levels in one test, because the maximum log level is global to the process.
    #[test]
    fn routine_events_and_shutdown_errors_pass_only_at_debug() {
        let (at_info, at_debug) = (logged(Level::INFO), logged(Level::DEBUG));
        for muted in ["a routine report", "an error at the end"] {
            assert!(!at_info.contains(muted), "{at_info}");
            assert!(at_debug.contains(muted), "{at_debug}");
        }
        for expected in [
            "an error at work",
            "our report at work",
            "our report at the end",
        ] {
            assert!(at_info.contains(expected), "{at_info}");
        }
    }

    #[test]
    fn spans_pass_with_their_fields_until_they_close() {
        let lines = Lines::default();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_level(false)
            .with_target(false)
            .without_time()
            .with_span_events(FmtSpan::CLOSE)
            .with_writer(lines.clone())
            .finish();
        let work = async {
            let span = tracing::info_span!("work", n = tracing::field::Empty);
            span.record("n", 7);
            span.in_scope(|| tracing::info!("inside"));
            tracing::info!("outside");
        };
        tracing::subscriber::with_default(subscriber, || {
            futures::executor::block_on(LogFilter::new().run(work));
        });
        let logged = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
        let logged: Vec<_> = logged.lines().map(str::trim).collect();
        assert_eq!(logged, ["work{n=7}: inside", "outside", "work{n=7}: close"]);
    }
}
