//! Task names for `--every`, which end in the current calendar period (the tick).
//!
//! A tick is a civil time and not an instant, so hosts with different time zone data agree on the
//! name. If daylight saving time repeats an hour, the second occurrence also includes its UTC
//! offset.

use std::fs;
use std::time::Duration;

use clap::{Args, ValueEnum};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

use crate::error::CliError;

/// The period of `--every`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Every {
    /// Once an hour.
    Hour,
    /// Once a day.
    Day,
    /// Once a week, which begins on Monday (ISO 8601).
    Week,
    /// Once a month.
    Month,
}

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The file with the machine's time zone.
const LOCALTIME: &str = "/etc/localtime";

/// What a message shows in place of a zone whose name is unknown.
const UNNAMED_ZONE: &str = "ZONE";

impl Every {
    /// Formats the period that contains `now`, as the suffix of a task name.
    fn tick(self, now: &ZonedDateTime) -> String {
        let format = match self {
            Self::Hour if is_repeated(now) => "%Y-%m-%dT%H%:z",
            Self::Hour => "%Y-%m-%dT%H",
            Self::Day => "%Y-%m-%d",
            Self::Week => "%G-W%V",
            Self::Month => "%Y-%m",
        };
        now.strftime(format).to_string()
    }

    /// Returns the default TTL of a period's task. It is much longer than the period, so that a
    /// host whose clock is behind does not run the task again, but finite, so that tasks do not
    /// accumulate.
    pub(crate) fn ttl(self) -> Duration {
        match self {
            Self::Hour => 3 * DAY,
            Self::Day => 32 * DAY,
            Self::Week => 100 * DAY,
            Self::Month => 400 * DAY,
        }
    }
}

/// A period of `once run --every`.
#[derive(Debug, Args)]
pub(super) struct PeriodArgs {
    /// Select the task of the current hour, day, week or month: see `once run --every`.
    #[arg(long, value_name = "PERIOD")]
    every: Option<Every>,
    /// The time zone of the period, such as Europe/Berlin or UTC. A day, week or month needs it
    /// if the zone in CRON_TZ, TZ or /etc/localtime is not UTC.
    #[arg(long, value_name = "ZONE", requires = "every")]
    timezone: Option<String>,
}

impl PeriodArgs {
    /// Returns `name` with the current period appended, if `--every` is set.
    pub(super) fn task_name(&self, name: &str) -> Result<String, CliError> {
        match self.every {
            None => Ok(name.into()),
            Some(every) => self::name(name, every, self.timezone.as_deref()),
        }
    }
}

/// Returns whether this is the second occurrence of a civil time, after the clocks were set back.
fn is_repeated(now: &ZonedDateTime) -> bool {
    let civil_time = now.time_zone().to_ambiguous_timestamp(now.datetime());
    match civil_time.offset() {
        AmbiguousOffset::Fold { after, .. } => now.offset() == after,
        _ => false,
    }
}

/// Returns the task name for the current period of a schedule.
pub(super) fn name(schedule: &str, every: Every, zone: Option<&str>) -> Result<String, CliError> {
    let now = Timestamp::now();
    let zone = match zone {
        Some(zone) => parse_zone(zone),
        None => default_zone(every, now),
    };
    let zone = zone.map_err(CliError::usage)?;

    let tick = every.tick(&ZonedDateTime::new(now, zone));
    Ok(format!("{schedule}@{tick}"))
}

/// Returns UTC, unless cron may fire by another zone.
///
/// Cron could then fire twice in one period of UTC and never in the next. Its zone is no default
/// either, because hosts with different zones would each run the task. Hours are safe: cron fires
/// once in each, whatever the zone.
fn default_zone(every: Every, now: Timestamp) -> Result<TimeZone, String> {
    if every == Every::Hour {
        return Ok(TimeZone::UTC);
    }

    for (setting, zone) in zone_settings() {
        if zone.as_ref().is_some_and(|zone| is_utc(zone, now)) {
            continue;
        }

        let name = zone.as_ref().and_then(TimeZone::iana_name);
        let name = name.unwrap_or(UNNAMED_ZONE);
        return Err(format!(
            "the time zone in {setting} is not UTC, so --every needs --timezone, the same on all \
             hosts: pass `--timezone {name}` if cron fires by that zone, or `--timezone UTC`, \
             which continues the tasks that have run without the option"
        ));
    }
    Ok(TimeZone::UTC)
}

/// Returns each setting by which cron may fire, with its zone, or with `None` if that is unknown.
///
/// No setting overrides another, because implementations differ: some ignore `CRON_TZ`, and most
/// only pass a crontab's `TZ` on to the command.
fn zone_settings() -> Vec<(&'static str, Option<TimeZone>)> {
    let mut settings = Vec::new();

    if let Some(value) = std::env::var_os("CRON_TZ").filter(|value| !value.is_empty()) {
        let value = value.to_string_lossy();
        let zone = TimeZone::get(&value).or_else(|_| TimeZone::posix(&value));
        settings.push(("CRON_TZ", zone.ok()));
    }

    // The C library adds the dates to a rule that lacks them, such as `CET-1CEST`, and takes any
    // other value that it cannot read for UTC.
    if let Ok(value) = std::env::var("TZ")
        && let Ok(zone) =
            TimeZone::try_system().or_else(|_| TimeZone::posix(&format!("{value},M3.2.0,M11.1.0")))
    {
        settings.push(("TZ", Some(zone)));
    }

    // The link names the zone. Its contents count too, because in a container the link still names
    // UTC after the host's file has been mounted over it.
    let link = fs::read_link(LOCALTIME).unwrap_or_default();
    let linked_name = link.to_str().and_then(|link| link.rsplit_once("zoneinfo/"));
    let linked = linked_name.and_then(|(_, name)| TimeZone::get(name).ok());
    let rules = fs::read(LOCALTIME).unwrap_or_default();
    let stored = TimeZone::tzif(UNNAMED_ZONE, &rules).ok();
    for zone in [linked, stored].into_iter().flatten() {
        settings.push((LOCALTIME, Some(zone)));
    }

    settings
}

/// London has the offset of UTC in winter, so the zone's next change counts too.
fn is_utc(zone: &TimeZone, now: Timestamp) -> bool {
    let next = zone.following(now).next();
    zone.to_offset(now) == Offset::UTC && next.is_none_or(|next| next.offset() == Offset::UTC)
}

/// Returns whether a name appears to end in a period already, as `backup@2024-01-15` does.
pub(super) fn has_period(name: &str) -> bool {
    let tick = name.rsplit_once('@').map_or("", |(_, tick)| tick);
    let year = tick.split_once('-').map_or("", |(year, _)| year);
    year.len() == 4 && year.bytes().all(|byte| byte.is_ascii_digit())
}

fn parse_zone(name: &str) -> Result<TimeZone, String> {
    TimeZone::get(name).map_err(|_| {
        format!("unknown time zone {name:?}: use an IANA name such as UTC or Europe/Berlin")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tick(every: Every, at: &str, zone: &str) -> String {
        let at: Timestamp = at.parse().unwrap();
        every.tick(&ZonedDateTime::new(at, parse_zone(zone).unwrap()))
    }

    #[test]
    fn ticks_follow_the_local_calendar() {
        let late = "2024-12-30T23:30:00Z";
        assert_eq!(tick(Every::Hour, late, "UTC"), "2024-12-30T23");
        assert_eq!(tick(Every::Day, late, "UTC"), "2024-12-30");
        assert_eq!(tick(Every::Day, late, "Europe/Berlin"), "2024-12-31");
        assert_eq!(tick(Every::Week, late, "UTC"), "2025-W01");
        assert_eq!(tick(Every::Month, late, "UTC"), "2024-12");
    }

    #[test]
    fn repeated_hour_is_two_ticks_of_one_day() {
        let at = |every, time| tick(every, &format!("2024-10-27T{time}:30:00Z"), "Europe/Berlin");
        let hours = ["00", "01", "02"].map(|hour| at(Every::Hour, hour));
        let expected = ["2024-10-27T02", "2024-10-27T02+01:00", "2024-10-27T03"];
        assert_eq!(hours, expected);
        assert_eq!(at(Every::Day, "00"), at(Every::Day, "01"));
    }

    #[test]
    fn zone_that_has_the_offset_of_utc_only_in_winter_needs_the_option() {
        let winter: Timestamp = "2025-01-15T12:00:00Z".parse().unwrap();
        let has_default = |zone| is_utc(&parse_zone(zone).unwrap(), winter);

        assert!(!has_default("Europe/London"));
        assert!(has_default("Etc/UTC") && has_default("Atlantic/Reykjavik"));
    }

    #[test]
    fn unknown_time_zone_is_rejected() {
        assert!(name("a", Every::Day, Some("Mars/Olympus")).is_err());
        assert!(name("a", Every::Day, Some("Europe/Zurich")).is_ok());
    }
}
