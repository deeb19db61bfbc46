//! Measures this voter's disk every second, and sooner on request.
//!
//! One task does so for all callers, so a hung disk blocks one thread. The state's free pages are
//! counted only while the disk would be low without them, because that reads all rows.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::engine::raft::Raft;
use crate::engine::storage::{DEFAULT_SEGMENT_BYTES, DiskSpace, FreePages};

const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a caller waits for a new measurement before it takes the last one.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(100);

/// The pause after a scan for free pages is this multiple of its duration.
const SCAN_PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub(crate) struct DiskMonitor {
    latest: watch::Sender<Option<DiskSpace>>,
    wanted: Arc<Notify>,
}

impl DiskMonitor {
    pub(crate) fn latest(&self) -> Option<DiskSpace> {
        *self.latest.borrow()
    }

    pub(crate) async fn measure(&self) -> Option<DiskSpace> {
        let _ = timeout(MEASURE_TIMEOUT, self.refresh()).await;
        self.latest()
    }

    /// Requests a measurement, and waits for it.
    pub(super) async fn refresh(&self) {
        let mut measurements = self.latest.subscribe();
        self.wanted.notify_one();

        // This cannot fail, because `self` owns the sender.
        let _ = measurements.changed().await;
    }
}

/// Keeps the measurement and its gauges current until the voter is dropped.
pub(crate) async fn run_disk_monitor(raft: Weak<Raft>) {
    let mut scanner = Scanner {
        result: FreePages::default(),
        running: None,
        resumes_at: Instant::now(),
    };

    while let Some(raft) = raft.upgrade() {
        let space = measure(&raft, scanner.result).await;
        raft.disk_monitor.latest.send_replace(space);

        let metrics = raft.log.metrics();
        metrics
            .disk_room_bytes
            .set(space.map_or(0, DiskSpace::headroom));
        metrics.disk_data_bytes.set(space.map_or(0, |it| it.data));

        if space.is_some_and(DiskSpace::is_low) {
            scanner.start_if_due(&raft);
        }

        let wanted = raft.disk_monitor.wanted.clone();
        drop(raft);
        tokio::select! {
            biased;
            Some(()) = scanner.finish() => {}
            _ = timeout(MEASURE_INTERVAL, wanted.notified()) => {}
        }
    }
}

async fn measure(raft: &Raft, free_pages: FreePages) -> Option<DiskSpace> {
    // A queued entry is written twice: to the log, and to the state.
    let queued = 2 * raft.queued_bytes() as u64;

    let state = raft.state.clone();
    let measured = raft.blocking.run(move || free_pages.disk_space(&state));
    let space = measured.await.ok()??;

    // Segments are deleted whole, so the log's files can take one more than its entries.
    let entries = raft.log_bytes();
    let log = entries + entries.min(DEFAULT_SEGMENT_BYTES);

    Some(DiskSpace {
        data: space.data + log,
        unflushed: space.unflushed + queued,
        ..space
    })
}

/// Scans for free pages beside the measurements, because that takes a minute in a large state.
struct Scanner {
    result: FreePages,
    /// The scan in progress, and when it began.
    running: Option<(BoxFuture<'static, Option<FreePages>>, Instant)>,
    resumes_at: Instant,
}

impl Scanner {
    fn start_if_due(&mut self, raft: &Raft) {
        let is_paused = self.running.is_some() || Instant::now() < self.resumes_at;
        if is_paused || !self.result.is_outdated(&raft.state) {
            return;
        }

        let (state, blocking) = (raft.state.clone(), raft.blocking.clone());
        let scan = async move {
            // An error means that the state is closed or has failed.
            let scanned = blocking.run(move || FreePages::scan(&state)).await;
            scanned.ok()?.ok()
        };
        self.running = Some((scan.boxed(), Instant::now()));
    }

    /// Waits for the scan in progress. Returns `None` if there is none. Cancel safe.
    async fn finish(&mut self) -> Option<()> {
        let (scan, started_at) = self.running.as_mut()?;
        self.result = scan.await.unwrap_or(self.result);

        let pause = (SCAN_PAUSE_FACTOR * started_at.elapsed()).max(MEASURE_INTERVAL);
        self.resumes_at = Instant::now() + pause;
        self.running = None;
        Some(())
    }
}
