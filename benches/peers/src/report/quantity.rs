//! A measured value with its text, and ratios between such values.

use std::time::Duration;

use crate::format;

/// A value that may be missing, because its system was skipped.
#[derive(Debug, Clone, Default)]
pub struct Quantity(Option<(f64, String)>);

impl Quantity {
    pub fn duration(duration: Option<Duration>) -> Self {
        Self(duration.map(|duration| (duration.as_secs_f64(), format::duration(duration))))
    }

    pub fn rate(rate: Option<f64>) -> Self {
        Self(rate.map(|rate| (rate, format::rate(rate))))
    }

    pub fn bytes(bytes: Option<f64>) -> Self {
        Self(bytes.map(|bytes| (bytes, format::bytes(bytes))))
    }

    pub fn shown(&self) -> String {
        self.0.as_ref().map_or("-".into(), |(_, text)| text.clone())
    }

    pub fn ratio_to(&self, other: &Self) -> String {
        match (&self.0, &other.0) {
            (Some((this, _)), Some((other, _))) if *other > 0.0 => format::times(this / other),
            _ => "-".into(),
        }
    }
}
