//! A voter's permission to bootstrap a cluster in spite of its guard. `control::permit` grants it.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::lock;

/// How long a permit lasts. It covers the interval of its renewal, and two of the longest supported
/// round trips.
const PERMIT_TTL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(in crate::engine::peer) struct Permit {
    expires_at: Mutex<Option<Instant>>,
}

impl Permit {
    pub(in crate::engine::peer) fn is_valid(&self) -> bool {
        lock(&self.expires_at).is_some_and(|expires_at| Instant::now() < expires_at)
    }

    pub(in crate::engine::peer) fn renew(&self) {
        *lock(&self.expires_at) = Some(Instant::now() + PERMIT_TTL);
    }
}
