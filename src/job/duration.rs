//! Parses and formats human-readable durations: `90s`, `1h30m`, `1.5h`, `7d`.

use std::time::Duration;

/// Each unit and its length in milliseconds. Units are matched by prefix, so `ms` must precede `m`.
const UNITS: [(&str, f64); 6] = [
    ("ms", 1.0),
    ("s", 1_000.0),
    ("m", 60_000.0),
    ("h", 3_600_000.0),
    ("d", DAY_MS),
    ("w", 604_800_000.0),
];

/// Longer durations are rejected as likely mistakes.
const DAYS_MAX: f64 = 36_500.0;

const DAY_MS: f64 = 86_400_000.0;

/// Parses one or more numbers, each followed by a unit.
pub fn parse(text: &str) -> Result<Duration, String> {
    let invalid = || {
        format!(
            "invalid duration {text:?}: write numbers with units, as in 90s, 1h30m or 7d (ms, s, \
             m, h, d, w)"
        )
    };

    let mut remaining = text;
    let mut ms = 0.0;
    while !remaining.is_empty() {
        let number_end = remaining.find(|c: char| !c.is_ascii_digit() && c != '.');
        let (number, suffix) = remaining.split_at(number_end.ok_or_else(invalid)?);
        let number: f64 = number.parse().map_err(|_| invalid())?;

        let unit = UNITS.iter().find(|(unit, _)| suffix.starts_with(unit));
        let (unit, unit_ms) = unit.ok_or_else(invalid)?;

        ms += number * unit_ms;
        remaining = &suffix[unit.len()..];
    }

    if ms > DAYS_MAX * DAY_MS {
        return Err(format!("{text:?} is longer than a hundred years"));
    }
    if ms < 1.0 {
        return Err(format!("{text:?} is zero: use at least 1ms"));
    }

    Ok(Duration::from_millis(ms.round() as u64))
}

/// Formats a duration in the syntax that [`parse`] accepts.
pub fn format(duration: Duration) -> String {
    let mut ms = duration.as_millis() as u64;
    let mut text = String::new();

    // Hours are the largest unit of the output.
    for (unit, unit_ms) in UNITS[..4].iter().rev() {
        let count = ms / *unit_ms as u64;
        if count > 0 {
            text.push_str(&format!("{count}{unit}"));
            ms %= *unit_ms as u64;
        }
    }

    if text.is_empty() { "0s".into() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_durations_parse_and_round_trip() {
        for (text, ms) in [
            ("1h", 3_600_000),
            ("24h", 86_400_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("500ms", 500),
            ("1m", 60_000),
            ("1w1d", 691_200_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["24h", "1h30m", "2s500ms"] {
            assert_eq!(format(parse(text).unwrap()), text);
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for text in [
            "",
            "1",
            "h",
            "1 h",
            "-1h",
            "1y",
            "1.2.3s",
            "0s",
            "1e9h",
            "99999999w",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
