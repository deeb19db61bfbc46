//! The wall clock, which tests can replace.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A source of wall-clock time: the system clock, unless a test injects another.
#[derive(Clone)]
pub struct Clock(Arc<dyn Fn() -> u64 + Send + Sync>);

impl Clock {
    /// Creates a clock from a function that returns milliseconds since the Unix epoch.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn new(now_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self(Arc::new(now_ms))
    }

    /// Returns the milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        (self.0)()
    }
}

/// Uses the system clock.
impl Default for Clock {
    fn default() -> Self {
        Self(Arc::new(|| {
            let Ok(elapsed) = SystemTime::now().duration_since(UNIX_EPOCH) else {
                // A time before 1970 is meaningless, so report 0.
                return 0;
            };
            elapsed.as_millis().try_into().unwrap_or(u64::MAX)
        }))
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Clock({} ms)", self.now_ms())
    }
}

/// Converts Unix milliseconds to a `SystemTime`, falling back to the epoch on overflow.
pub(crate) fn system_time(ms: u64) -> SystemTime {
    let since_epoch = Duration::from_millis(ms);
    UNIX_EPOCH.checked_add(since_epoch).unwrap_or(UNIX_EPOCH)
}
