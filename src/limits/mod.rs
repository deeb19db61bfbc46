//! The limits that an operator can configure. All others are constants next to the code that they
//! limit.

mod job_rules;

pub use job_rules::JobRules;

/// A limit is outside its valid range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LimitError {
    pub(crate) name: &'static str,
    pub(crate) value: u64,
    pub(crate) min: u64,
    pub(crate) max: u64,
}

/// Limits on the load that other nodes can put on a voter. Observers ignore them.
///
/// Give all voters the same limits, because a node whose request is refused retries with the
/// others. [`Metrics`](crate::admin::Metrics) counts the refusals.
///
/// ```
/// use raft_once::{Limits, Network};
///
/// let limits = Limits::default().observer_links_max(64);
/// let builder = Network::builder("orders").limits(limits);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum concurrent observer connections. Default: 1,024. Range: 0 to 65,536.
    pub observer_links_max: usize,
    /// Maximum cells, maps and map keys that one observer may watch at this voter. A key counts
    /// once more for each 128 bytes beyond the first. Default: 16,384. Range: 1 to 16,777,216.
    pub subscriptions_per_observer_max: usize,
    /// Maximum subscriptions of all observers of this voter combined. Default: 262,144. Range: 1 to
    /// 16,777,216.
    pub subscriptions_max: usize,
    /// Maximum bytes queued for this voter's disk. Above it, the voter refuses writes while it is
    /// the Raft leader. Default: 64 MiB. Range: 1 MiB to 1 GiB.
    pub disk_queue_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            observer_links_max: 1_024,
            subscriptions_per_observer_max: 16_384,
            subscriptions_max: 262_144,
            disk_queue_bytes_max: 64 << 20,
        }
    }
}

impl Limits {
    /// Sets [`observer_links_max`](Self#structfield.observer_links_max).
    #[must_use]
    pub const fn observer_links_max(mut self, links: usize) -> Self {
        self.observer_links_max = links;
        self
    }

    /// Sets [`subscriptions_per_observer_max`](Self#structfield.subscriptions_per_observer_max).
    #[must_use]
    pub const fn subscriptions_per_observer_max(mut self, subscriptions: usize) -> Self {
        self.subscriptions_per_observer_max = subscriptions;
        self
    }

    /// Sets [`subscriptions_max`](Self#structfield.subscriptions_max).
    #[must_use]
    pub const fn subscriptions_max(mut self, subscriptions: usize) -> Self {
        self.subscriptions_max = subscriptions;
        self
    }

    /// Sets [`disk_queue_bytes_max`](Self#structfield.disk_queue_bytes_max).
    #[must_use]
    pub const fn disk_queue_bytes_max(mut self, bytes: usize) -> Self {
        self.disk_queue_bytes_max = bytes;
        self
    }

    pub(crate) fn check(&self) -> Result<(), LimitError> {
        let subscriptions = self.subscriptions_per_observer_max;
        for (name, value, min, max) in [
            ("observer_links_max", self.observer_links_max, 0, 65_536),
            ("subscriptions_per_observer_max", subscriptions, 1, 1 << 24),
            ("subscriptions_max", self.subscriptions_max, 1, 1 << 24),
            (
                "disk_queue_bytes_max",
                self.disk_queue_bytes_max,
                1 << 20,
                1 << 30,
            ),
        ] {
            let value = value as u64;
            if !(min..=max).contains(&value) {
                return Err(LimitError {
                    name,
                    value,
                    min,
                    max,
                });
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_in_their_ranges() {
        assert_eq!(Limits::default().check(), Ok(()));
    }

    #[test]
    fn limit_out_of_range_is_named() {
        let minimal = Limits::default().subscriptions_per_observer_max(1);
        assert_eq!(minimal.check(), Ok(()));
        let error = LimitError {
            name: "subscriptions_per_observer_max",
            value: 0,
            min: 1,
            max: 16_777_216,
        };
        assert_eq!(
            minimal.subscriptions_per_observer_max(0).check(),
            Err(error)
        );
        assert!(minimal.observer_links_max(65_537).check().is_err());
    }
}
