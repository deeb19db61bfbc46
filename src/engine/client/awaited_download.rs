//! Remembers a slow download that has not finished, for the detection of outages.
//!
//! Such a download shows that a large value is crossing a slow link, where lookups would fetch
//! further copies of it. It is quicker to wait until the download resumes, or until the
//! subscription moves and repeats it.
//!
//! A response counts as such a download if it is still incomplete after 250 ms, and until it
//! finishes or has made no progress for 10 s. It can thus end an outage, which cancels the lookups.
//! If a second outage begins before any download has finished, downloads no longer end it.

use std::time::Duration;

use tokio::time::Instant;

use crate::engine::transport::Download;

/// How long an interrupted download is awaited. That outlasts the idle timeout of the command's
/// links and an election after it.
const INTERRUPTION_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct AwaitedDownload {
    /// The latest slow download, and when it last made progress.
    latest: Option<(Download, Instant)>,
    /// Whether an outage has begun while it was awaited, or one that it has replaced.
    has_seen_outage: bool,
}

impl AwaitedDownload {
    pub(super) fn is_pending(&self) -> bool {
        self.latest.as_ref().is_some_and(|(download, progress_at)| {
            !download.has_finished() && progress_at.elapsed() < INTERRUPTION_MAX
        })
    }

    pub(super) fn record_progress(&mut self, download: Download) {
        self.has_seen_outage &= self.is_pending();
        self.latest = Some((download, Instant::now()));
    }

    /// Records that an outage begins, and returns whether a download may end it.
    ///
    /// The end of an outage cancels its lookups. In the second outage without a finished download,
    /// the voter evidently keeps failing, so the lookups must be left to finish.
    pub(super) fn record_outage(&mut self) -> bool {
        if self.is_pending() && self.has_seen_outage {
            *self = Self::default();
            return false;
        }

        self.has_seen_outage = true;
        true
    }
}
