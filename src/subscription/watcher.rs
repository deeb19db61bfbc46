//! A level-triggered watch loop: read a key, wait until its version changes, and read it again.

use std::ops::{ControlFlow, Deref};
use std::time::Duration;

use tokio::sync::watch;

use super::Subscription;
use crate::backoff::Backoff;
use crate::engine::node_state::{MaybeOffline, RequestError};
use crate::executor::{sleep, timeout};
use crate::id::Version;

/// The backoff after a read that got no response.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(200));

/// Decides when to read a key again. Create it before the first read, so that no change is missed.
pub(crate) struct KeyWatcher<H> {
    subscription: H,
    versions: watch::Receiver<Version>,
    /// The view's version before the last read. Any later version triggers another read.
    last_version: Version,
    /// If set, the key is read again after this time even without a change notification.
    poll_interval: Option<Duration>,
    backoff: Backoff,
}

impl<H: Deref<Target = Subscription>> KeyWatcher<H> {
    pub(crate) fn new(subscription: H, poll_interval: Option<Duration>) -> Self {
        let versions = subscription.view().versions();
        let last_version = *versions.borrow();
        Self {
            subscription,
            versions,
            last_version,
            poll_interval,
            backoff: RETRY_BACKOFF,
        }
    }

    /// Waits until the key should be read again. `read` is the version that the last read
    /// reflected, or its error. An `Offline` error causes a backoff; other errors are returned.
    pub(crate) async fn wait_for_change<E>(&mut self, read: Result<Version, E>) -> Result<(), E>
    where
        E: From<RequestError> + MaybeOffline,
    {
        match read {
            Ok(read_version) => {
                let baseline = read_version.max(self.last_version);
                let changed = self.versions.wait_for(|version| *version > baseline);

                // Ignore the inner result: the poll interval has elapsed, or the node has shut
                // down, which the next read reports.
                match self.poll_interval {
                    Some(interval) => {
                        let changed = timeout(interval, changed);
                        drop(self.subscription.unless_refused(changed).await?);
                    }
                    None => drop(self.subscription.unless_refused(changed).await?),
                }
                self.backoff = RETRY_BACKOFF;
            }
            Err(error) if error.is_offline() => {
                let delay = self.backoff.next_delay();
                self.subscription.unless_down(sleep(delay)).await?;
            }
            Err(error) => return Err(error),
        }

        self.last_version = *self.versions.borrow();
        Ok(())
    }

    /// Returns the value if `read` found it. Otherwise waits as `wait_for_change` does and returns
    /// `None`, so that the caller reads again.
    pub(crate) async fn break_or_wait<T, E>(
        &mut self,
        read: Result<ControlFlow<T, Version>, E>,
    ) -> Result<Option<T>, E>
    where
        E: From<RequestError> + MaybeOffline,
    {
        let read_version = match read {
            Ok(ControlFlow::Break(value)) => return Ok(Some(value)),
            Ok(ControlFlow::Continue(read_version)) => Ok(read_version),
            Err(error) => Err(error),
        };

        self.wait_for_change(read_version).await?;
        Ok(None)
    }
}
