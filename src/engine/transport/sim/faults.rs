//! Fault injection for a running simulated network: partitions, latency, loss and duplication.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::net::SimNet;

impl SimNet {
    /// Partitions `a` from `b`, in both directions.
    pub fn cut(&self, a: SocketAddr, b: SocketAddr) {
        self.change_topology(|net| {
            net.cuts.insert((a, b));
            net.cuts.insert((b, a));
        });
    }

    /// Cuts one direction. As with a full partition, connections close after the idle timeout.
    pub fn cut_one_way(&self, from: SocketAddr, to: SocketAddr) {
        self.change_topology(|net| {
            net.cuts.insert((from, to));
        });
    }

    /// Partitions `a` from all other nodes, including future ones.
    pub fn isolate(&self, a: SocketAddr) {
        self.change_topology(|net| {
            net.isolated.insert(a, BTreeSet::new());
        });
    }

    /// Undoes [`isolate`](Self::isolate). Individual cuts remain.
    pub fn rejoin(&self, a: SocketAddr) {
        self.change_topology(|net| {
            net.isolated.remove(&a);
        });
    }

    /// Restores both directions between `a` and `b`, even if one of them is isolated, and stops
    /// dropping their replies.
    pub fn heal(&self, a: SocketAddr, b: SocketAddr) {
        self.change_topology(|net| {
            for (from, to) in [(a, b), (b, a)] {
                net.cuts.remove(&(from, to));
                net.replies_lost.remove(&(from, to));
                if let Some(exceptions) = net.isolated.get_mut(&from) {
                    exceptions.insert(to);
                }
            }
        });
    }

    /// Heals all partitions and stops dropping replies.
    pub fn heal_all(&self) {
        self.change_topology(|net| {
            net.cuts.clear();
            net.isolated.clear();
            net.replies_lost.clear();
        });
    }

    /// Delays every message by a random one-way time in this range, which may reorder the messages
    /// of different requests. Even without a delay, messages pass through the scheduler.
    pub fn set_delay(&self, min: Duration, max: Duration) {
        let mut net = self.lock();
        (net.conditions.delay_min, net.conditions.delay_max) = (min, max.max(min));
    }

    /// Adds `latency` to the delay of every message in one direction.
    pub fn set_latency(&self, from: SocketAddr, to: SocketAddr, latency: Duration) {
        self.lock().latencies.insert((from, to), latency);
    }

    /// Limits the bandwidth: every message is also delayed by its size divided by `bytes`, in
    /// milliseconds.
    pub fn set_bytes_per_ms(&self, bytes: u64) {
        self.lock().conditions.bytes_per_ms = Some(bytes);
    }

    /// Drops `per_mille` of every 1,000 messages at random. Their receivers wait until they time
    /// out.
    pub fn set_loss(&self, per_mille: u32) {
        self.lock().conditions.lost_per_mille = per_mille;
    }

    /// Duplicates `per_mille` of every 1,000 requests. Each copy has its own delay.
    pub fn set_duplication(&self, per_mille: u32) {
        self.lock().conditions.duplicated_per_mille = per_mille;
    }

    /// Drops the replies from `from` to `to`. Requests from `to` are still delivered and executed.
    pub fn drop_replies(&self, from: SocketAddr, to: SocketAddr) {
        self.lock().replies_lost.insert((from, to));
    }
}

/// The delay, bandwidth, loss and duplication that apply to all messages.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Conditions {
    pub(super) delay_min: Duration,
    pub(super) delay_max: Duration,
    /// `None` means unlimited bandwidth.
    pub(super) bytes_per_ms: Option<u64>,
    pub(super) lost_per_mille: u32,
    pub(super) duplicated_per_mille: u32,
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
        let bytes_per_ms = self.bytes_per_ms.unwrap_or(u64::MAX).max(1);
        delay + Duration::from_millis(bytes as u64 / bytes_per_ms)
    }
}
