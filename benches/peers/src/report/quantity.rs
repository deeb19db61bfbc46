//! A measured value with its text, and ratios between such values.

use std::time::Duration;

use crate::format;

/// A value that may be missing, because its system was skipped.
#[derive(Debug, Clone, Default)]
pub struct Quantity {
    measured: Option<(f64, String)>,
    is_more_better: bool,
}

/// How one quantity stands to another.
pub struct Comparison {
    /// Each of the two as a share of the larger.
    pub shares: [f64; 2],
    /// The larger divided by the smaller.
    pub factor: f64,
    /// Whether the first is at least as good as the second.
    pub is_better: bool,
}

impl Quantity {
    pub fn duration(duration: Option<Duration>) -> Self {
        Self {
            measured: duration.map(|duration| (duration.as_secs_f64(), format::duration(duration))),
            is_more_better: false,
        }
    }

    pub fn rate(rate: Option<f64>) -> Self {
        Self {
            measured: rate.map(|rate| (rate, format::rate(rate))),
            is_more_better: true,
        }
    }

    pub fn bytes(bytes: Option<f64>) -> Self {
        Self {
            measured: bytes.map(|bytes| (bytes, format::bytes(bytes))),
            is_more_better: false,
        }
    }

    pub fn shown(&self) -> String {
        let measured = self.measured.as_ref();
        measured.map_or("-".into(), |(_, text)| text.clone())
    }

    pub fn ratio_to(&self, other: &Self) -> String {
        match (self.positive(), other.positive()) {
            (Some(this), Some(other)) => format::times(this / other),
            _ => "-".into(),
        }
    }

    /// Compares two quantities of one kind, unless one is missing.
    pub fn compare(&self, other: &Self) -> Option<Comparison> {
        let (this, other) = (self.positive()?, other.positive()?);
        let (smaller, larger) = (this.min(other), this.max(other));
        let best = if self.is_more_better { larger } else { smaller };

        Some(Comparison {
            shares: [this / larger, other / larger],
            factor: larger / smaller,
            is_better: this == best,
        })
    }

    fn positive(&self) -> Option<f64> {
        let (value, _) = self.measured.as_ref()?;
        (*value > 0.0).then_some(*value)
    }
}
