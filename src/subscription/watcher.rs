//! How to follow what changes in a place: read it, and read it again after each change.

use std::ops::{ControlFlow, Deref};
use std::time::Duration;

use tokio::sync::watch;

use super::PlaceHandle;
use crate::engine::client::NoAnswer;
use crate::executor::{sleep, timeout};
use crate::id::Version;

/// The pauses between two questions that nobody answers: doubled from the first up to the second.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Says when a place is to be read again. Make one before the place is read.
pub(crate) struct PlaceWatcher<H> {
    hold: H,
    versions: watch::Receiver<Version>,
    /// What was known before the place was read: whatever comes later is news.
    seen: Version,
    /// After this time, if there is one, the place is read even if this node has heard of no change.
    trusted_for: Option<Duration>,
    pause: Duration,
}

impl<H: Deref<Target = PlaceHandle>> PlaceWatcher<H> {
    pub(crate) fn new(hold: H, trusted_for: Option<Duration>) -> Self {
        let versions = hold.view().versions();
        let seen = *versions.borrow();
        Self {
            hold,
            versions,
            seen,
            trusted_for,
            pause: PAUSE,
        }
    }

    /// Returns when the place is to be read again. `read`: up to which version it was read. If
    /// nobody has answered, this is after a pause.
    pub(crate) async fn again<E>(&mut self, read: Result<Version, E>) -> Result<(), E>
    where
        E: From<NoAnswer> + PartialEq,
    {
        match read {
            Ok(upto) => {
                let known = upto.max(self.seen);
                let changed = self.versions.wait_for(|now| *now > known);
                // Another error says that the node is down, as the next question will.
                match self.trusted_for {
                    Some(long) => drop(self.hold.unless_down(timeout(long, changed)).await?),
                    None => drop(self.hold.unless_down(changed).await?),
                }
                self.pause = PAUSE;
            }
            Err(error) if error == NoAnswer::Offline.into() => {
                self.hold.unless_down(sleep(self.pause)).await?;
                self.pause = (self.pause * 2).min(PAUSE_MAX);
            }
            Err(error) => return Err(error),
        }
        self.seen = *self.versions.borrow();
        Ok(())
    }

    /// The same for somebody who looks for something. `None`: it is not there yet, and the place is
    /// to be read again.
    pub(crate) async fn found<T, E>(
        &mut self,
        read: Result<ControlFlow<T, Version>, E>,
    ) -> Result<Option<T>, E>
    where
        E: From<NoAnswer> + PartialEq,
    {
        let upto = match read {
            Ok(ControlFlow::Break(found)) => return Ok(Some(found)),
            Ok(ControlFlow::Continue(upto)) => Ok(upto),
            Err(error) => Err(error),
        };
        self.again(upto).await.map(|()| None)
    }
}
