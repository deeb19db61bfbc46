//! Tracks the frames that a QUIC connection has partly received, to tell whether one of them is
//! slow. A frame is listed only once its reader has to wait for the rest, so small ones never are.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::lock;

/// A frame is slow once it has been arriving for this long. The largest value takes that long at
/// about 30 Mbit/s.
pub(super) const SLOW_FRAME_DELAY: Duration = Duration::from_millis(250);

/// When each partial frame began. It has at most one live entry for each stream.
#[derive(Clone, Default)]
pub(super) struct PartialFrames(Arc<Mutex<Vec<Weak<Instant>>>>);

/// Keeps a frame listed until it is dropped.
pub(super) struct PartialFrame {
    _began_at: Arc<Instant>,
}

impl PartialFrames {
    pub(super) fn add(&self) -> PartialFrame {
        let began_at = Arc::new(Instant::now());

        let mut frames = lock(&self.0);
        frames.retain(|frame| frame.strong_count() > 0);
        frames.push(Arc::downgrade(&began_at));
        PartialFrame {
            _began_at: began_at,
        }
    }

    pub(super) fn is_any_slow(&self) -> bool {
        let frames = lock(&self.0);
        let mut began_at = frames.iter().filter_map(Weak::upgrade);
        began_at.any(|at| at.elapsed() >= SLOW_FRAME_DELAY)
    }
}
