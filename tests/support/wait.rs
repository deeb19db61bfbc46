//! Waits with a deadline. Tests poll through these functions instead of sleeping.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The deadline for any single step in real time. It ends a test that hangs, and asserts no speed.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(150);

/// How often a condition is checked, and for how long.
#[derive(Clone, Copy)]
pub struct Polling {
    pub interval: Duration,
    pub timeout: Duration,
}

/// The same for a script that runs hundreds of commands of a slow tool.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(600);

pub const REAL_TIME: Polling = Polling {
    interval: Duration::from_millis(5),
    timeout: HANG_TIMEOUT,
};

/// The result of a check: `true` and `Some` end the wait.
pub trait Check {
    type Value;

    fn into_option(self) -> Option<Self::Value>;
}

impl Check for bool {
    type Value = ();

    fn into_option(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Check for Option<T> {
    type Value = T;

    fn into_option(self) -> Self {
        self
    }
}

impl Polling {
    /// Blocks until `check` succeeds, and fails the test at the deadline.
    #[track_caller]
    pub fn until<C: Check>(self, what: impl Display, mut check: impl FnMut() -> C) -> C::Value {
        let deadline = Instant::now() + self.timeout;
        loop {
            if let Some(value) = check().into_option() {
                return value;
            }
            assert!(Instant::now() < deadline, "timed out waiting for: {what}");
            std::thread::sleep(self.interval);
        }
    }

    /// Waits on tokio's clock, which may be paused, until `check` succeeds.
    pub async fn until_async(self, what: impl Display, mut check: impl FnMut() -> bool) {
        let poll = async {
            while !check() {
                tokio::time::sleep(self.interval).await;
            }
        };
        within(what, self.timeout, poll).await;
    }
}

/// Blocks until `check` succeeds, for at most [`HANG_TIMEOUT`].
#[track_caller]
pub fn until<C: Check>(what: impl Display, check: impl FnMut() -> C) -> C::Value {
    REAL_TIME.until(what, check)
}

/// Waits until `check` succeeds, for at most [`HANG_TIMEOUT`].
pub async fn until_async(what: impl Display, check: impl FnMut() -> bool) {
    REAL_TIME.until_async(what, check).await;
}

/// Returns the output of `work`, and fails the test if it takes longer than `limit` on tokio's clock.
pub async fn within<T>(what: impl Display, limit: Duration, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(limit, work).await {
        Ok(output) => output,
        Err(_) => panic!("not within {limit:?}: {what}"),
    }
}

/// Returns the output of `work`, and fails the test after [`HANG_TIMEOUT`].
pub fn finish<T>(what: impl Display, work: impl Future<Output = T>) -> impl Future<Output = T> {
    within(what, HANG_TIMEOUT, work)
}
