//! Tracks the frames that a QUIC connection has partly received, to tell whether one of them is
//! slow. A frame is listed only once its reader has to wait for the rest, so small ones never are.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::lock;

/// A frame is slow once it has been arriving for this long. The largest value takes that long at
/// about 30 Mbit/s.
pub(super) const SLOW_FRAME_DELAY: Duration = Duration::from_millis(250);

/// Tells whether a frame has arrived whole, even after its stream or its connection has ended.
#[derive(Clone, Default)]
pub(crate) struct Download {
    has_finished: Arc<AtomicBool>,
}

impl Download {
    pub(crate) fn has_finished(&self) -> bool {
        self.has_finished.load(Ordering::Relaxed)
    }

    pub(super) fn finish(&self) {
        self.has_finished.store(true, Ordering::Relaxed);
    }
}

/// The partial frames, oldest first. It has at most one live entry for each stream.
#[derive(Clone, Default)]
pub(super) struct PartialFrames(Arc<Mutex<Vec<Weak<PartialFrame>>>>);

/// A frame that stays listed until this is dropped.
pub(super) struct PartialFrame {
    began_at: Instant,
    pub(super) download: Download,
}

impl PartialFrames {
    pub(super) fn add(&self) -> Arc<PartialFrame> {
        let added = Arc::new(PartialFrame {
            began_at: Instant::now(),
            download: Download::default(),
        });

        let mut frames = lock(&self.0);
        frames.retain(|frame| frame.strong_count() > 0);
        frames.push(Arc::downgrade(&added));
        added
    }

    /// Returns the download of the oldest frame, if that is slow and had begun at `begun_by`.
    pub(super) fn slow_download(&self, begun_by: Instant) -> Option<Download> {
        let oldest = lock(&self.0).iter().find_map(Weak::upgrade)?;
        let is_slow = oldest.began_at.elapsed() >= SLOW_FRAME_DELAY;
        (is_slow && oldest.began_at <= begun_by).then(|| oldest.download.clone())
    }
}
