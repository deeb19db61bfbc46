//! Parses a schedule: crontab fields, a shorthand such as `@daily`, or a single date and time.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;

use super::clocks::ZoneClock;
use crate::engine::state_machine::job::{Tick, TickError};
use crate::job::duration;

/// A parsed schedule, without its time zone.
#[derive(Debug, Clone)]
pub(super) enum Times {
    /// Fixed hours: each time runs once per day, even across a daylight saving transition.
    Fixed(Cron),
    /// `*` or a step in the hour field: follows the clock across a transition.
    Periodic(Cron),
    /// Every multiple of this many seconds since the Unix epoch.
    Every(i64),
    Single(Tick),
}

/// A field of a schedule.
struct Field {
    min: usize,
    max: usize,
    /// The number of distinct values. Sunday counts once, although it is both 0 and 7.
    count: usize,
    /// The names of the values, starting at `min`.
    names: &'static [&'static str],
}

const SECOND_OR_MINUTE: Field = Field::numeric(0, 59);
const FIELDS: [Field; 6] = [
    SECOND_OR_MINUTE,
    SECOND_OR_MINUTE,
    Field::numeric(0, 23),
    Field::numeric(1, 31),
    Field {
        min: 1,
        max: 12,
        count: 12,
        names: &[
            "JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC",
        ],
    },
    Field {
        min: 0,
        max: 7,
        count: 7,
        names: &["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"],
    },
];

/// Indexes into the six fields.
const HOUR: usize = 2;
pub(super) const DAY_OF_MONTH: usize = 3;
pub(super) const DAY_OF_WEEK: usize = 5;

const FIELD_NAMES: &str = "second, minute, hour, day of month, month, day of week";

const SHORTHANDS: [(&str, &str); 7] = [
    ("@yearly", "0 0 0 1 1 *"),
    ("@annually", "0 0 0 1 1 *"),
    ("@monthly", "0 0 0 1 * *"),
    ("@weekly", "0 0 0 * * SUN"),
    ("@daily", "0 0 0 * * *"),
    ("@midnight", "0 0 0 * * *"),
    ("@hourly", "0 0 * * * *"),
];

/// The maximum interval of `@every`, in seconds.
pub(super) const EVERY_S_MAX: u64 = 7 * 24 * 60 * 60;

/// Parses a schedule. The error is a message for the user.
pub(super) fn parse(text: &str, clock: &ZoneClock) -> Result<Times, String> {
    if !text.is_ascii() {
        return Err(format!(
            "invalid schedule {text:?}: write six fields, {FIELD_NAMES}"
        ));
    }

    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    if let Some((_, zone)) = words.first().and_then(|word| word.split_once("TZ=")) {
        return Err(format!(
            "a schedule cannot contain a time zone: move {zone:?} to the field timezone"
        ));
    }

    match words[..] {
        [form, ..] if form.starts_with('@') => parse_shorthand(&words),
        [date, ..] if is_date(date) => parse_single(&words.join("T"), clock).map(Times::Single),
        [_, _, _, _, _] => parse_fields(&[&["0"], &words[..]].concat()),
        [_, _, _, _, _, _] => parse_fields(&words),
        _ => Err(format!(
            "{text:?} has {} fields: write six, {FIELD_NAMES}; or five, without the second",
            words.len()
        )),
    }
}

fn parse_shorthand(words: &[&str]) -> Result<Times, String> {
    let form = words.join(" ").to_ascii_lowercase();
    if let Some((_, text)) = SHORTHANDS.iter().find(|(name, _)| *name == form) {
        return parse_fields(&text.split(' ').collect::<Vec<_>>());
    }

    match form.split_once(' ').unwrap_or((&form, "")) {
        ("@every", "") => Err("@every needs a duration, as in \"@every 5m\"".into()),
        ("@every", every) => {
            let every = duration::parse(every)?;
            match every.as_secs() {
                seconds @ 1..=EVERY_S_MAX if every.subsec_nanos() == 0 => {
                    Ok(Times::Every(seconds as i64))
                }
                _ => Err("@every takes whole seconds, from 1s to 7d".into()),
            }
        }
        ("@reboot", _) => Err(
            "@reboot is not supported, because a job belongs to the cluster and not to one \
             machine: use a service of the machine instead"
                .into(),
        ),
        _ => {
            let supported = SHORTHANDS.map(|(name, _)| name).join(", ");
            Err(format!("{form:?} is not one of {supported}, @every 5m"))
        }
    }
}

/// Returns whether `word` starts with a four-digit year and a hyphen.
fn is_date(word: &str) -> bool {
    let year = word.split_once('-').map_or("", |(year, _)| year);
    year.len() == 4 && year.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses a date and time, either civil or with a UTC offset.
fn parse_single(text: &str, clock: &ZoneClock) -> Result<Tick, String> {
    // Look for a UTC offset only after the `T`, because the date contains hyphens too.
    let time_start = text.find('T').map_or(text.len(), |at| at + 1);
    let offset_start = match text[time_start..].find(['Z', 'z', '+', '-']) {
        Some(at) => time_start + at,
        None => text.len(),
    };
    let (civil, offset) = text.split_at(offset_start);

    let malformed = || format!("invalid date and time {text:?}: write it as 2027-01-01T09:00:00");
    let seconds = if civil.len() == "2027-01-01T09:00".len() {
        ":00"
    } else {
        ""
    };
    let tick: Tick = format!("{civil}{seconds}")
        .parse()
        .map_err(|error| match error {
            TickError::Malformed => malformed(),
            error => error.to_string(),
        })?;
    if offset.is_empty() {
        return Ok(tick);
    }

    // Convert the instant to the job's zone, where some repeated times have no tick of their own.
    let at: Timestamp = format!("{tick}{offset}").parse().map_err(|_| malformed())?;
    let in_zone = clock
        .tick_at(at)
        .filter(|local| clock.due(*local) == Some(at));
    in_zone.ok_or_else(|| format!("{text:?} is ambiguous in the job's time zone: use UTC"))
}

/// Removes fractional seconds from a single time. JavaScript always writes them: `09:00:00.000Z`.
pub(crate) fn without_fraction(text: &str) -> String {
    let is_digit = |c: char| c.is_ascii_digit();
    match text.split_once('.') {
        Some((prefix, fraction))
            if is_date(prefix)
                && prefix.matches(':').count() == 2
                && fraction.starts_with(is_digit) =>
        {
            format!("{prefix}{}", fraction.trim_start_matches(is_digit))
        }
        _ => text.into(),
    }
}

fn parse_fields(words: &[&str]) -> Result<Times, String> {
    for (index, word) in words.iter().enumerate() {
        check_names(index, word)?;
    }

    if words[0].split([',', '-', '/']).any(|part| part == "60") {
        return Err(
            "the second 60 is a leap second, which schedules do not have: use 0 to 59".into(),
        );
    }

    let parser = CronParser::builder()
        .seconds(Seconds::Required)
        .year(Year::Disallowed);
    let mut normalized = Vec::new();
    for (index, (field, word)) in FIELDS.iter().zip(words).enumerate() {
        normalized.push(match index {
            DAY_OF_MONTH => field.expand_wraparound(&truncate_after_w(word)),
            DAY_OF_WEEK => field.expand_wraparound(&with_hash_before_last(word)),
            _ => field.expand_wraparound(word),
        });
    }
    let cron = parser.build().parse(&normalized.join(" "));
    let cron = cron.map_err(|error| format!("invalid schedule {:?}: {error}", words.join(" ")))?;

    if words[HOUR].contains(['*', '/']) {
        Ok(Times::Periodic(cron))
    } else {
        Ok(Times::Fixed(cron))
    }
}

/// Removes anything after a `W` in the day-of-month field. It never had an effect and croner 5.1
/// rejects it, but stored jobs may contain it.
fn truncate_after_w(days: &str) -> String {
    let days = days.split(',').map(|day| match day.find(['W', 'w']) {
        Some(at) => &day[..=at],
        None => day,
    });
    days.collect::<Vec<_>>().join(",")
}

/// Rewrites every last weekday to the form `FRI#L`. Stored jobs may contain `FRI#2L` or `5LL`,
/// which have always meant that, and which croner 5.1.2 rejects.
fn with_hash_before_last(days: &str) -> String {
    let days = days.split(',').map(|day| {
        let weekdays = day.find(['#', 'L', 'l']).map_or("", |at| &day[..at]);
        if day.ends_with(['L', 'l']) && !weekdays.is_empty() {
            format!("{weekdays}#L")
        } else {
            day.into()
        }
    });
    days.collect::<Vec<_>>().join(",")
}

/// Checks that every name is a whole word that is valid in field `index`.
fn check_names(index: usize, word: &str) -> Result<(), String> {
    let names = FIELDS[index].names;
    for part in word.split([',', '-', '/']) {
        let part = part.to_ascii_uppercase();
        let value = match index {
            // Strip the modifiers: `L` (last), `W` (nearest weekday), `#` (nth) and `+`.
            DAY_OF_MONTH => part.trim_matches(['L', 'W']),
            DAY_OF_WEEK => part
                .split('#')
                .next()
                .unwrap_or("")
                .trim_end_matches('L')
                .trim_start_matches('+'),
            _ => &part,
        };

        if value.bytes().any(|byte| byte.is_ascii_alphabetic()) && !names.contains(&value) {
            return Err(match names {
                [] => format!("{word:?} has letters in a field of numbers"),
                _ => format!(
                    "{word:?} has a name that is not one of {}",
                    names.join(", ")
                ),
            });
        }
    }
    Ok(())
}

impl Field {
    const fn numeric(min: usize, max: usize) -> Self {
        Self {
            min,
            max,
            count: max + 1 - min,
            names: &[],
        }
    }

    /// Expands wraparound ranges such as `FRI-MON` or `22-2` into lists, because croner does not
    /// support them.
    fn expand_wraparound(&self, word: &str) -> String {
        // A leading `+` requires both day of month and day of week to match.
        let (prefix, list) = match word.strip_prefix('+') {
            Some(list) => ("+", list),
            None => ("", word),
        };

        let parts = list.split(',').map(|part| {
            let Some(numbers) = self.wraparound_values(part) else {
                return part.to_string();
            };
            let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
            numbers.join(",")
        });
        prefix.to_string() + &parts.collect::<Vec<_>>().join(",")
    }

    /// Returns the values of `part` if it is a wraparound range.
    fn wraparound_values(&self, part: &str) -> Option<impl Iterator<Item = usize>> {
        let (range, step) = part.split_once('/').unwrap_or((part, "1"));
        let (from, to) = range.split_once('-')?;
        let from = self.number(from)?;
        let to = self.number(to)?;
        let step = step.parse().ok().filter(|step| *step > 0)?;
        if from <= to {
            return None;
        }

        // Count past the field's maximum, and wrap each value: the hours `22-2` become 22 to 26,
        // and then 22, 23, 0, 1 and 2.
        let numbers = (from..=to + self.count).step_by(step);
        Some(numbers.map(|number| (number - self.min) % self.count + self.min))
    }

    /// Parses one value of this field, which is a name or a number.
    fn number(&self, text: &str) -> Option<usize> {
        let is_name = |name: &&str| name.eq_ignore_ascii_case(text);
        if let Some(index) = self.names.iter().position(is_name) {
            return Some(self.min + index);
        }

        // `parse` alone would accept a leading `+`.
        if !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let number: usize = text.parse().ok()?;
        (self.min..=self.max).contains(&number).then_some(number)
    }
}

#[cfg(test)]
mod tests;
