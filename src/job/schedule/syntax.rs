//! How a schedule is written: fields as in a crontab, a short form, or a single date and time.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;

use super::clocks::Clocks;
use crate::engine::state_machine::job::{Tick, TickError};
use crate::job::duration;

/// What a text says.
#[derive(Debug, Clone)]
pub(super) enum Times {
    /// Fixed hours: each time once a day, whatever the clocks do.
    Fixed(Cron),
    /// `*` or a step in the hours: goes on with the clocks.
    Running(Cron),
    /// Whole multiples of so many seconds since the Unix epoch.
    Every(i64),
    Single(Tick),
}

/// A field of a schedule.
struct Field {
    min: usize,
    max: usize,
    /// How many different numbers there are: Sunday has two.
    count: usize,
    /// What its numbers are called, from `min` on.
    names: &'static [&'static str],
}

const SECONDS: Field = Field::of_numbers(0, 59);
const FIELDS: [Field; 6] = [
    SECONDS,
    SECONDS,
    Field::of_numbers(0, 23),
    Field::of_numbers(1, 31),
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
const HOUR: usize = 2;
const DAY_OF_MONTH: usize = 3;
const DAY_OF_WEEK: usize = 5;

const FIELD_NAMES: &str = "second, minute, hour, day of month, month, day of week";

const SHORT_FORMS: [(&str, &str); 7] = [
    ("@yearly", "0 0 0 1 1 *"),
    ("@annually", "0 0 0 1 1 *"),
    ("@monthly", "0 0 0 1 * *"),
    ("@weekly", "0 0 0 * * SUN"),
    ("@daily", "0 0 0 * * *"),
    ("@midnight", "0 0 0 * * *"),
    ("@hourly", "0 0 * * * *"),
];

/// The longest time between two ticks of `@every`, in seconds.
pub(super) const EVERY_S_MAX: u64 = 7 * 24 * 60 * 60;

/// Reads a schedule; the error says what is wrong with it.
pub(super) fn read(text: &str, clocks: &Clocks) -> Result<Times, String> {
    if !text.is_ascii() {
        return Err(format!(
            "invalid schedule {text:?}: write six fields, {FIELD_NAMES}"
        ));
    }
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    if let Some((_, zone)) = words.first().and_then(|word| word.split_once("TZ=")) {
        return Err(format!(
            "a schedule has no time zone: put {zone:?} into the field timezone"
        ));
    }
    match words[..] {
        [form, ..] if form.starts_with('@') => short_form(&words),
        [date, ..] if is_date(date) => single(&words.join("T"), clocks).map(Times::Single),
        [_, _, _, _, _] => fields(&[&["0"], &words[..]].concat()),
        [_, _, _, _, _, _] => fields(&words),
        _ => Err(format!(
            "{text:?} has {} fields: write six, {FIELD_NAMES}; or five, without the second",
            words.len()
        )),
    }
}

fn short_form(words: &[&str]) -> Result<Times, String> {
    let form = words.join(" ").to_ascii_lowercase();
    if let Some((_, text)) = SHORT_FORMS.iter().find(|(name, _)| *name == form) {
        return fields(&text.split(' ').collect::<Vec<_>>());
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
            "@reboot is not supported: a job belongs to the cluster, and not to one machine. \
             Use a service of the machine instead"
                .into(),
        ),
        _ => {
            let known = SHORT_FORMS.map(|(name, _)| name).join(", ");
            Err(format!("{form:?} is not one of {known}, @every 5m"))
        }
    }
}

/// It begins with a year.
fn is_date(word: &str) -> bool {
    let year = word.split_once('-').map_or("", |(year, _)| year);
    year.len() == 4 && year.bytes().all(|byte| byte.is_ascii_digit())
}

/// A date and time: civil, or with an offset from UTC.
fn single(text: &str, clocks: &Clocks) -> Result<Tick, String> {
    let time = text.find('T').map_or(text.len(), |at| at + 1);
    let offset = text[time..].find(['Z', 'z', '+', '-']);
    let (civil, offset) = text.split_at(offset.map_or(text.len(), |at| time + at));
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
    let at: Timestamp = format!("{tick}{offset}").parse().map_err(|_| malformed())?;
    let in_zone = clocks
        .tick_at(at)
        .filter(|told| clocks.due(*told) == Some(at));
    in_zone.ok_or_else(|| {
        format!("the clocks of the job's time zone do not tell {text:?} from another time: use UTC")
    })
}

/// A single time without parts of a second, which JavaScript always writes: `09:00:00.000Z`.
pub(super) fn without_fraction(text: &str) -> String {
    let is_digit = |c: char| c.is_ascii_digit();
    match text.split_once('.') {
        Some((whole, rest))
            if is_date(whole) && whole.matches(':').count() == 2 && rest.starts_with(is_digit) =>
        {
            format!("{whole}{}", rest.trim_start_matches(is_digit))
        }
        _ => text.into(),
    }
}

fn fields(words: &[&str]) -> Result<Times, String> {
    for (at, word) in words.iter().enumerate() {
        check_names(at, word)?;
    }
    if words[0].split([',', '-', '/']).any(|part| part == "60") {
        return Err(
            "the second 60 is a leap second, which schedules do not have: use 0 to 59".into(),
        );
    }
    let parser = CronParser::builder()
        .seconds(Seconds::Required)
        .year(Year::Disallowed);
    let plain = FIELDS
        .iter()
        .zip(words)
        .enumerate()
        .map(|(at, (field, word))| match at {
            DAY_OF_MONTH => field.unwrapped(&without_rest(word)),
            _ => field.unwrapped(word),
        });
    let cron = parser.build().parse(&plain.collect::<Vec<_>>().join(" "));
    let cron = cron.map_err(|error| format!("invalid schedule {:?}: {error}", words.join(" ")))?;
    if words[HOUR].contains(['*', '/']) {
        Ok(Times::Running(cron))
    } else {
        Ok(Times::Fixed(cron))
    }
}

/// The days without what stands after a `W`. It never meant anything, and croner refuses it since
/// 5.1. But stored jobs may have it.
fn without_rest(days: &str) -> String {
    let days = days.split(',').map(|day| match day.find(['W', 'w']) {
        Some(at) => &day[..=at],
        None => day,
    });
    days.collect::<Vec<_>>().join(",")
}

/// Names stand alone, and where they belong.
fn check_names(at: usize, word: &str) -> Result<(), String> {
    let names = FIELDS[at].names;
    for part in word.split([',', '-', '/']) {
        let part = part.to_ascii_uppercase();
        let plain = match at {
            // The last day, the nearest weekday; the last one of the month, the nth.
            DAY_OF_MONTH => part.trim_matches(['L', 'W']),
            DAY_OF_WEEK => part
                .split('#')
                .next()
                .unwrap_or("")
                .trim_end_matches('L')
                .trim_start_matches('+'),
            _ => &part,
        };
        if plain.bytes().any(|byte| byte.is_ascii_alphabetic()) && !names.contains(&plain) {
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
    const fn of_numbers(min: usize, max: usize) -> Self {
        Self {
            min,
            max,
            count: max + 1 - min,
            names: &[],
        }
    }

    /// Writes ranges that go on at the start, as `FRI-MON` or `22-2`, as lists: croner has none.
    fn unwrapped(&self, word: &str) -> String {
        // Day of month and day of week together.
        let (both, list) = word.split_at(usize::from(word.starts_with('+')));
        let parts = list.split(',').map(|part| {
            let numbers = self.wrapped(part).into_iter().flatten();
            let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
            match numbers[..] {
                [] => part.to_string(),
                _ => numbers.join(","),
            }
        });
        both.to_string() + &parts.collect::<Vec<_>>().join(",")
    }

    /// The numbers of such a range.
    fn wrapped(&self, part: &str) -> Option<impl Iterator<Item = usize>> {
        let (range, step) = part.split_once('/').unwrap_or((part, "1"));
        let (from, to) = range.split_once('-')?;
        let (from, to) = (self.number(from)?, self.number(to)?);
        let step = step.parse().ok().filter(|step| *step > 0)?;
        (from > to).then(|| {
            let numbers = (from..=to + self.count).step_by(step);
            numbers.map(|number| (number - self.min) % self.count + self.min)
        })
    }

    fn number(&self, text: &str) -> Option<usize> {
        let is_name = |name: &&str| name.eq_ignore_ascii_case(text);
        if let Some(at) = self.names.iter().position(is_name) {
            return Some(self.min + at);
        }
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
        let number = text.parse().ok().filter(|_| is_number)?;
        (self.min..=self.max).contains(&number).then_some(number)
    }
}

#[cfg(test)]
mod tests;
