//! What openraft may log. A library is quiet while all is well, and openraft reports every vote and
//! start. It also calls an error what is none: a message for a voter that shuts down.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::instrument::{WithDispatch, WithSubscriber};
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Level, Metadata};

use crate::log_filter::{Mute, muting};

/// The subscriber in force when it was made. It takes openraft's routine reports at `debug` only.
#[derive(Clone)]
pub(super) struct LogFilter {
    filtered: Dispatch,
    core_ends: Arc<AtomicBool>,
}

impl LogFilter {
    pub(super) fn new() -> Self {
        let core_ends = Arc::<AtomicBool>::default();
        let filtered = muting(RoutineReports {
            is_debugging: LevelFilter::current() >= LevelFilter::DEBUG,
            core_ends: core_ends.clone(),
        });
        Self {
            filtered,
            core_ends,
        }
    }

    /// Runs `future` and all tasks that it spawns.
    pub(super) fn run<F: Future>(&self, future: F) -> WithDispatch<F> {
        future.with_subscriber(self.filtered.clone())
    }

    /// The core ends now, or has ended. From now on openraft's errors only say so.
    pub(super) fn core_ends(&self) {
        self.core_ends.store(true, Ordering::Relaxed);
    }
}

struct RoutineReports {
    is_debugging: bool,
    core_ends: Arc<AtomicBool>,
}

impl Mute for RoutineReports {
    fn may_mute(&self, metadata: &Metadata<'_>) -> bool {
        !self.is_debugging && metadata.target().starts_with("openraft")
    }

    fn is_muted(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() >= Level::WARN || self.core_ends.load(Ordering::Relaxed)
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
            let quiet = LogFilter::new();
            let report = |when: &str| {
                tracing::info!(target: "openraft::engine", "a routine report {when}");
                tracing::error!(target: "openraft::engine", "an error {when}");
                tracing::info!(target: "raft_once", "our report {when}");
            };
            futures::executor::block_on(quiet.run(async { report("at work") }));
            quiet.core_ends();
            futures::executor::block_on(quiet.run(async { report("at the end") }));
        });
        let bytes = lines.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    /// One test for both levels: the most verbose level is one for the whole process.
    #[test]
    fn routine_reports_of_openraft_and_its_errors_at_the_end_pass_only_at_debug() {
        let (at_info, at_debug) = (logged(Level::INFO), logged(Level::DEBUG));
        for quiet in ["a routine report", "an error at the end"] {
            assert!(!at_info.contains(quiet), "{at_info}");
            assert!(at_debug.contains(quiet), "{at_debug}");
        }
        for said in [
            "an error at work",
            "our report at work",
            "our report at the end",
        ] {
            assert!(at_info.contains(said), "{at_info}");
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
