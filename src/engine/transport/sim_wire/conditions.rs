//! The random faults of a simulated network.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

/// The delay, bandwidth, loss and duplication that apply to all messages.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Conditions {
    pub(crate) delay_min: Duration,
    pub(crate) delay_max: Duration,
    /// `None` means unlimited bandwidth.
    pub(crate) bytes_per_ms: Option<u64>,
    pub(crate) lost_per_mille: u32,
    pub(crate) duplicated_per_mille: u32,
}

/// What the loss of a message that needs several packets does to later messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(test), allow(dead_code))]
pub(crate) enum LargeLoss {
    /// Those on other streams still arrive for a while. Unless the sender resets the blocked stream,
    /// QUIC keeps retransmitting its data, and the connection times out. Handshakes fail, because
    /// their packets are padded to the full size.
    BlocksStream,
    /// None arrives on this connection, which then times out. QUIC behaves so when it fills every
    /// packet with data that it must retransmit.
    BlocksConnection,
}

impl Conditions {
    pub(super) fn should_drop(&self, rng: &mut StdRng) -> bool {
        self.lost_per_mille > 0 && rng.random_ratio(self.lost_per_mille.min(1_000), 1_000)
    }

    pub(super) fn should_duplicate(&self, rng: &mut StdRng) -> bool {
        self.duplicated_per_mille > 0
            && rng.random_ratio(self.duplicated_per_mille.min(1_000), 1_000)
    }

    pub(super) fn draw_delay(&self, rng: &mut StdRng, bytes: usize) -> Duration {
        let delay = if self.delay_min == self.delay_max {
            self.delay_min
        } else {
            rng.random_range(self.delay_min..=self.delay_max)
        };
        delay + self.transfer_time(bytes)
    }

    /// Returns the part of a message's delay that lies between its first and its last byte.
    pub(super) fn transfer_time(&self, bytes: usize) -> Duration {
        let bytes_per_ms = self.bytes_per_ms.unwrap_or(u64::MAX).max(1);
        Duration::from_millis(bytes as u64 / bytes_per_ms)
    }
}
