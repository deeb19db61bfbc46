//! Latency samples and their statistics.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, Result};

/// The results of one measurement, or of several combined.
#[derive(Debug, Clone, Default)]
pub struct Samples {
    /// The latency of each operation, unsorted.
    nanos: Vec<u64>,
    /// From the first start to the last end, summed over measurements.
    elapsed: Duration,
    /// The servers' CPU time, if it was metered.
    cpu: Option<Duration>,
}

impl Samples {
    pub fn new(nanos: Vec<u64>, elapsed: Duration) -> Self {
        Self {
            nanos,
            elapsed,
            cpu: None,
        }
    }

    pub fn with_cpu_time(self, cpu: Duration) -> Self {
        let cpu = Some(cpu);
        Self { cpu, ..self }
    }

    /// Returns the CPU time of all servers per operation.
    pub fn cpu_per_operation(&self) -> Option<Duration> {
        let count = u32::try_from(self.count()).ok()?;
        // The disk alone has no server.
        let used = self.cpu.filter(|used| !used.is_zero())?;
        used.checked_div(count)
    }

    pub fn one(duration: Duration) -> Self {
        Self::new(vec![nanos(duration)], duration)
    }

    /// Adds an operation that ran alone.
    pub fn record(&mut self, duration: Duration) {
        self.nanos.push(nanos(duration));
        self.elapsed += duration;
    }

    pub fn add(&mut self, other: Self) {
        self.nanos.extend(other.nanos);
        self.elapsed += other.elapsed;
        if let Some(cpu) = other.cpu {
            *self.cpu.get_or_insert_default() += cpu;
        }
    }

    pub fn count(&self) -> usize {
        self.nanos.len()
    }

    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }

    pub fn is_empty(&self) -> bool {
        self.nanos.is_empty()
    }

    pub fn median(&self) -> Option<Duration> {
        self.quantile(0.5)
    }

    /// Returns the 99th percentile, which is the maximum if there are fewer than 100 samples.
    pub fn p99(&self) -> Option<Duration> {
        self.quantile(0.99)
    }

    pub fn max(&self) -> Option<Duration> {
        self.quantile(1.0)
    }

    /// Returns the nearest-rank quantile, which is always an observed value.
    pub fn quantile(&self, q: f64) -> Option<Duration> {
        let mut sorted = self.nanos.clone();
        sorted.sort_unstable();
        let rank = (q * sorted.len() as f64).ceil() as usize;
        let nanos = sorted.get(rank.saturating_sub(1))?;
        Some(Duration::from_nanos(*nanos))
    }

    /// Returns the operations per second.
    pub fn rate(&self) -> Option<f64> {
        let seconds = self.elapsed.as_secs_f64();
        (!self.is_empty() && seconds > 0.0).then(|| self.count() as f64 / seconds)
    }

    /// Encodes the samples for the response of a worker process.
    pub fn to_line(&self) -> String {
        let mut line = nanos(self.elapsed).to_string();
        for nanos in &self.nanos {
            // Writing to a string does not fail.
            let _ = write!(line, " {nanos}");
        }
        line
    }

    pub fn from_line(line: &str) -> Result<Self> {
        let mut numbers = line.split(' ').map(|word| {
            let number = word.parse::<u64>();
            number.with_context(|| format!("expected nanoseconds, found {word:?}"))
        });
        let elapsed = numbers.next().context("an empty line of samples")??;
        let nanos = numbers.collect::<Result<_>>()?;
        Ok(Self::new(nanos, Duration::from_nanos(elapsed)))
    }
}

pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    pub fn quantiles_are_nearest_ranks() {
        let samples = Samples::new((1..=200).rev().collect(), Duration::from_secs(2));
        assert_eq!(samples.median(), Some(Duration::from_nanos(100)));
        assert_eq!(samples.p99(), Some(Duration::from_nanos(198)));
        assert_eq!(samples.max(), Some(Duration::from_nanos(200)));
        assert_eq!(samples.rate(), Some(100.0));
        assert_eq!(Samples::default().median(), None);
        let one = Samples::one(Duration::from_nanos(7));
        assert_eq!(one.median(), one.p99());
    }

    #[test]
    fn samples_survive_encoding() {
        let samples = Samples::new(vec![3, 1, 2], Duration::from_nanos(9));
        let decoded = Samples::from_line(&samples.to_line()).expect("our own line");
        assert_eq!(decoded.nanos, samples.nanos);
        assert_eq!(decoded.elapsed, samples.elapsed);
        assert!(Samples::from_line("1 x").is_err());
    }
}
