//! What a test can do to a simulated network while it runs.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::net::SimNet;

impl SimNet {
    /// Cuts the link between `a` and `b`, both ways.
    pub fn cut(&self, a: SocketAddr, b: SocketAddr) {
        self.change(|net| {
            net.cuts.insert((a, b));
            net.cuts.insert((b, a));
        });
    }

    /// Cuts one direction. Connections notice it as if both were: after the idle timeout.
    pub fn cut_one_way(&self, from: SocketAddr, to: SocketAddr) {
        self.change(|net| {
            net.cuts.insert((from, to));
        });
    }

    /// Cuts `a` from everyone, nodes that come later included.
    pub fn isolate(&self, a: SocketAddr) {
        self.change(|net| {
            net.isolated.insert(a, BTreeSet::new());
        });
    }

    /// Ends what [`isolate`](Self::isolate) began; single cuts stay.
    pub fn rejoin(&self, a: SocketAddr) {
        self.change(|net| {
            net.isolated.remove(&a);
        });
    }

    /// Mends everything between `a` and `b`, even if one of them is isolated, and lost replies.
    pub fn heal(&self, a: SocketAddr, b: SocketAddr) {
        self.change(|net| {
            for (from, to) in [(a, b), (b, a)] {
                net.cuts.remove(&(from, to));
                net.replies_lost.remove(&(from, to));
                if let Some(reached) = net.isolated.get_mut(&from) {
                    reached.insert(to);
                }
            }
        });
    }

    /// Mends everything between everyone.
    pub fn heal_all(&self) {
        self.change(|net| {
            net.cuts.clear();
            net.isolated.clear();
            net.replies_lost.clear();
        });
    }

    /// Every message takes a random time in this range, one way. Messages of different requests
    /// may overtake each other. Without a delay they still pass through the scheduler.
    pub fn set_delay(&self, min: Duration, max: Duration) {
        let mut net = self.lock();
        (net.pace.min, net.pace.max) = (min, max.max(min));
    }

    /// Adds `latency` to the delay of every message in one direction.
    pub fn set_latency(&self, from: SocketAddr, to: SocketAddr, latency: Duration) {
        self.lock().latencies.insert((from, to), latency);
    }

    /// Every message also takes the time that its bytes need at this speed.
    pub fn set_bytes_per_ms(&self, bytes: u64) {
        self.lock().pace.bytes_per_ms = Some(bytes);
    }

    /// Of 1,000 messages so many are lost on links that are up. Their receivers wait until they
    /// give up.
    pub fn set_loss(&self, per_mille: u32) {
        self.lock().pace.lost_per_mille = per_mille;
    }

    /// Of 1,000 requests so many arrive twice, the second time later.
    pub fn set_duplication(&self, per_mille: u32) {
        self.lock().pace.doubled_per_mille = per_mille;
    }

    /// From now on requests of `to` reach `from` and are executed, but the answers are lost.
    pub fn drop_replies(&self, from: SocketAddr, to: SocketAddr) {
        self.lock().replies_lost.insert((from, to));
    }
}

/// How long a message is under way.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pace {
    pub(super) min: Duration,
    pub(super) max: Duration,
    /// `None`: size does not matter.
    pub(super) bytes_per_ms: Option<u64>,
    pub(super) lost_per_mille: u32,
    pub(super) doubled_per_mille: u32,
}

impl Pace {
    pub(super) fn loses(&self, chance: &mut StdRng) -> bool {
        self.lost_per_mille > 0 && chance.random_ratio(self.lost_per_mille.min(1_000), 1_000)
    }

    pub(super) fn doubles(&self, chance: &mut StdRng) -> bool {
        self.doubled_per_mille > 0 && chance.random_ratio(self.doubled_per_mille.min(1_000), 1_000)
    }

    pub(super) fn draw(&self, chance: &mut StdRng, bytes: usize) -> Duration {
        let delay = if self.min == self.max {
            self.min
        } else {
            chance.random_range(self.min..=self.max)
        };
        let bytes_per_ms = self.bytes_per_ms.unwrap_or(u64::MAX).max(1);
        delay + Duration::from_millis(bytes as u64 / bytes_per_ms)
    }
}
