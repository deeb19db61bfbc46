//! Ticks: the civil (wall-clock) times that identify a schedule's executions. A tick has no time
//! zone and is therefore not an instant.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use crate::codec::{Decode, Encode};

/// Years outside this range are rejected as mistakes.
const YEAR_MIN: u16 = 1970;
const YEAR_MAX: u16 = 4999;

/// The length of `2024-01-01T12:00:00`.
const TEXT_BYTES: usize = 19;

/// The bit widths of month, day, hour, minute and second.
const BITS: [u32; 5] = [4, 5, 5, 6, 6];

/// The combined bit width of minute and second.
const BITS_IN_HOUR: u32 = BITS[3] + BITS[4];

/// Marks the second pass through a repeated hour. No date uses this bit, so the encoding of other
/// ticks is unaffected.
const SECOND_PASS: u64 = 1 << 63;
const SECOND_PASS_SUFFIX: &str = "-2";

/// A civil date and time with second precision and no time zone: `2024-01-01T12:00:00`.
///
/// When daylight saving time ends, an hour repeats. A tick in the second pass ends in `-2`:
/// `2024-10-27T02:30:00-2`. It sorts after the whole first pass and before the next hour.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Tick(u64);

impl Tick {
    /// Creates a tick. Returns `None` for an invalid date or time, a leap second, or a year outside
    /// 1970 to 4999.
    pub fn new(year: u16, month: u8, day: u8, hour: u8, minute: u8, second: u8) -> Option<Self> {
        let is_time = hour < 24 && minute < 60 && second < 60;
        let is_day = (1..=12).contains(&month) && (1..=days_in_month(year, month)).contains(&day);
        if !is_time || !is_day || !(YEAR_MIN..=YEAR_MAX).contains(&year) {
            return None;
        }

        // The year takes the highest bits and the second the lowest.
        let mut packed = u64::from(year);
        for (field, bits) in [month, day, hour, minute, second].into_iter().zip(BITS) {
            packed = packed << bits | u64::from(field);
        }
        Some(Self(packed))
    }

    /// Returns the year, month, day, hour, minute and second.
    pub fn fields(self) -> (u16, u8, u8, u8, u8, u8) {
        let mut packed = self.0;
        let mut take = |bits: u32| {
            let field = packed & ((1 << bits) - 1);
            packed >>= bits;
            field as u8
        };

        // The widths are `BITS` in reverse. The remaining bits are the year, and the cast drops
        // `SECOND_PASS`.
        let [second, minute, hour, day, month] = [6, 6, 5, 5, 4].map(&mut take);
        (packed as u16, month, day, hour, minute, second)
    }

    /// Returns this civil time in the second pass through a repeated hour.
    pub(crate) fn second_pass(self) -> Self {
        Self(self.0 | SECOND_PASS)
    }

    pub(crate) fn is_second_pass(self) -> bool {
        self.0 & SECOND_PASS != 0
    }

    /// Returns the UTC civil time at `ms` milliseconds since the Unix epoch.
    pub(crate) fn from_unix_ms(ms: u64) -> Option<Self> {
        let seconds = ms / 1_000;
        let [hour, minute, second] =
            [seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60].map(|field| field as u8);

        // Subtract whole months from the days since the epoch until less than a month is left.
        let mut days = seconds / (24 * 60 * 60);
        for year in YEAR_MIN..=YEAR_MAX {
            for month in 1..=12 {
                let month_days = u64::from(days_in_month(year, month));
                if days < month_days {
                    return Self::new(year, month, days as u8 + 1, hour, minute, second);
                }
                days -= month_days;
            }
        }
        None
    }

    /// Returns whether the bits form a valid tick, which decoding does not check.
    pub(crate) fn is_valid(self) -> bool {
        let (year, month, day, hour, minute, second) = self.fields();
        let first_pass = Self(self.0 & !SECOND_PASS);
        Self::new(year, month, day, hour, minute, second) == Some(first_pass)
    }

    /// Returns the date and hour, the pass, and the offset within the hour.
    fn sort_key(self) -> (u64, bool, u64) {
        let first_pass = self.0 & !SECOND_PASS;
        let in_hour = first_pass & ((1 << BITS_IN_HOUR) - 1);
        (first_pass >> BITS_IN_HOUR, self.is_second_pass(), in_hour)
    }
}

impl Ord for Tick {
    fn cmp(&self, other: &Self) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for Tick {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

fn days_in_month(year: u16, month: u8) -> u8 {
    let is_leap = year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400);
    match month {
        2 if is_leap => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

impl fmt::Display for Tick {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day, hour, minute, second) = self.fields();
        write!(
            f,
            "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}"
        )?;
        if self.is_second_pass() {
            f.write_str(SECOND_PASS_SUFFIX)
        } else {
            Ok(())
        }
    }
}

debug_is_display!(Tick);

/// Why a string cannot be parsed as a [`Tick`].
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TickError {
    /// The string is not in the form `2024-01-01T12:00:00`.
    #[error("a tick is a civil date and time, written as 2024-01-01T12:00:00")]
    Malformed,
    /// The time is a leap second.
    #[error("the second 60 is a leap second, which civil schedules do not have: use 0 to 59")]
    LeapSecond,
    /// The date or time of day does not exist, or the year is out of range.
    #[error("there is no such date or time of day in the years 1970 to 4999")]
    NoSuchTime,
}

debug_is_display!(TickError);

impl FromStr for Tick {
    type Err = TickError;

    fn from_str(text: &str) -> Result<Self, TickError> {
        if let Some(first_pass) = text.strip_suffix(SECOND_PASS_SUFFIX)
            && first_pass.len() == TEXT_BYTES
        {
            return first_pass.parse().map(Self::second_pass);
        }

        let separators = [4, 7, 10, 13, 16].map(|index| text.as_bytes().get(index).copied());
        if text.len() != TEXT_BYTES || separators != b"--T::".map(Some) {
            return Err(TickError::Malformed);
        }

        let field = |from: usize, to: usize| {
            // `parse` alone would accept a leading `+`.
            let digits = text.get(from..to).filter(|digits| !digits.starts_with('+'));
            digits
                .and_then(|digits| digits.parse::<u16>().ok())
                .ok_or(TickError::Malformed)
        };

        let year = field(0, 4)?;
        // Two digits always fit in a `u8`.
        let [month, day, hour, minute, second] = [
            field(5, 7)?,
            field(8, 10)?,
            field(11, 13)?,
            field(14, 16)?,
            field(17, 19)?,
        ]
        .map(|number| number as u8);

        if second == 60 {
            return Err(TickError::LeapSecond);
        }
        Self::new(year, month, day, hour, minute, second).ok_or(TickError::NoSuchTime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn ticks_round_trip_and_sort_chronologically() {
        let texts = [
            "1970-01-01T00:00:00",
            "2024-01-31T23:59:59",
            "2024-02-29T00:00:00",
            "2024-02-29T00:00:01",
            "2024-02-29T00:01:00",
            "2024-10-27T02:30:00",
            "4999-12-31T23:59:59",
        ];
        let ticks = texts.map(|text| text.parse::<Tick>().unwrap());
        assert_eq!(ticks.map(|tick| tick.to_string()), texts);
        assert!(ticks.is_sorted() && ticks[0] > Tick::default());
        assert!(ticks.iter().all(|tick| tick.is_valid()) && !Tick::default().is_valid());
    }

    #[test]
    fn second_pass_sorts_between_its_hour_and_next() {
        let texts = [
            "2024-10-27T01:59:59",
            "2024-10-27T02:00:00",
            "2024-10-27T02:59:59",
            "2024-10-27T02:00:00-2",
            "2024-10-27T02:59:59-2",
            "2024-10-27T03:00:00",
            "2024-10-28T02:00:00",
        ];
        let ticks = texts.map(|text| text.parse::<Tick>().unwrap());
        assert_eq!(ticks.map(|tick| tick.to_string()), texts);
        assert!(ticks.is_sorted_by(|a, b| a < b));
        assert!(ticks.iter().all(|tick| tick.is_valid()));
        assert!(!Tick::default().second_pass().is_valid());
        assert_eq!(ticks[1].fields(), ticks[3].fields());
        assert_ne!(ticks[1], ticks[3]);
    }

    /// Logs and rows written by older releases contain this encoding.
    #[test]
    fn tick_encoding_is_stable() {
        let tick = Tick::new(2024, 10, 27, 2, 30, 5).unwrap();
        let packed: u64 = ((((2024 << 4 | 10) << 5 | 27) << 5 | 2) << 6 | 30) << 6 | 5;
        assert_eq!(codec::encode(1, &tick), codec::encode(1, &packed));
        let second_pass = codec::encode(1, &(packed | 1 << 63));
        assert_eq!(codec::encode(1, &tick.second_pass()), second_pass);
        assert_eq!(codec::decode(1, &second_pass), Ok(tick.second_pass()));
        let bytes = [1, 253, 0x85, 0x27, 0xb6, 0xa2, 0x1f, 0, 0, 0];
        assert_eq!(codec::encode(1, &tick), bytes);
    }

    #[test]
    fn unix_time_converts_to_utc_tick() {
        for (ms, text) in [
            (999, "1970-01-01T00:00:00"),
            (951_782_400_000, "2000-02-29T00:00:00"),
            (1_735_689_599_000, "2024-12-31T23:59:59"),
            (95_617_583_999_000, "4999-12-31T23:59:59"),
        ] {
            assert_eq!(Tick::from_unix_ms(ms).unwrap().to_string(), text);
        }
        assert_eq!(Tick::from_unix_ms(95_617_584_000_000), None);
        assert_eq!(Tick::from_unix_ms(u64::MAX), None);
    }

    #[test]
    fn invalid_times_and_leap_seconds_are_rejected() {
        let leap = "2016-12-31T23:59:60".parse::<Tick>();
        assert_eq!(leap, Err(TickError::LeapSecond));
        assert!(leap.unwrap_err().to_string().contains("leap second"));
        for text in [
            "2023-02-29T00:00:00",
            "2024-04-31T00:00:00",
            "2024-01-01T24:00:00",
        ] {
            assert_eq!(text.parse::<Tick>(), Err(TickError::NoSuchTime), "{text}");
        }
        for text in [
            "",
            "2024-01-01",
            "2024-01-01T12:00:00Z",
            "2024-01-01T12:00:+1",
            "2024/01/01T12:00:00",
            "2024-01-01T12:00:00-3",
            "2024-01-01T12:00:00-2-2",
        ] {
            assert_eq!(text.parse::<Tick>(), Err(TickError::Malformed), "{text}");
        }
    }
}
