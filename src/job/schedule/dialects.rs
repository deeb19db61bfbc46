//! Detects schedules that crontab, Quartz or Spring would interpret differently.
//!
//! Only new schedules are rejected, so stored jobs keep their meaning.

use super::syntax::{DAY_OF_MONTH, DAY_OF_WEEK, EVERY_S_MAX};

/// For each field: the number of values, and the matching `@every` unit with its length in seconds.
const FIELDS: [(usize, &str, u64); 6] = [
    (60, "s", 1),
    (60, "m", 60),
    (24, "h", 60 * 60),
    (31, "", 0),
    (12, "", 0),
    (7, "", 0),
];

/// Splits a schedule into six fields, seconds first. Returns `None` for a shorthand or a single
/// time.
fn fields(text: &str) -> Option<Vec<&str>> {
    let mut fields: Vec<&str> = text.split_ascii_whitespace().collect();
    if fields.len() == FIELDS.len() - 1 {
        fields.insert(0, "0");
    }
    (fields.len() == FIELDS.len()).then_some(fields)
}

/// Returns day of month and day of week if both are restricted and no `+` requires both to match.
fn both_days<'a>(fields: &[&'a str]) -> Option<[&'a str; 2]> {
    let days = [fields[DAY_OF_MONTH], fields[DAY_OF_WEEK]];
    let is_restricted = |day: &&str| !matches!(*day, "*" | "?");
    let requires_both = fields[DAY_OF_WEEK].contains('+');
    (days.iter().all(is_restricted) && !requires_both).then_some(days)
}

/// Returns the reason to reject this schedule for a new job, if any.
pub(crate) fn refusal(text: &str) -> Option<String> {
    let fields = fields(text)?;

    // If either field starts with a star, crontab requires both to match, but Kubernetes does not.
    if let Some([day_of_month, day_of_week]) = both_days(&fields)
        && (day_of_month.starts_with('*') || day_of_week.starts_with('*'))
    {
        return Some(format!(
            "crontab runs a job with the days {day_of_month:?} and {day_of_week:?} only if both \
             match, and other tools if one matches. For both, write a plus, as in +MON. For the \
             first Monday of a month, write MON#1"
        ));
    }

    // Reject a step that exceeds its field, such as `*/90` for minutes, which cannot mean "every 90
    // minutes".
    fields.iter().zip(FIELDS).find_map(|(field, limits)| {
        let (values, unit, seconds) = limits;
        let steps = field.split(',').filter_map(|part| part.split_once('/'));
        let mut steps = steps.filter_map(|(_, step)| step.parse::<u64>().ok());
        let step = steps.find(|step| *step > values as u64)?;

        let fits_every = seconds > 0 && step.saturating_mul(seconds) <= EVERY_S_MAX;
        let advice = if fits_every {
            format!("use \"@every {step}{unit}\"")
        } else {
            "list the times explicitly".into()
        };
        Some(format!(
            "{field:?} has a step of {step}, and this field has only {values} values: {advice}"
        ))
    })
}

/// Returns notes on behavior that may surprise users of other cron tools.
pub(crate) fn hints(text: &str) -> Vec<String> {
    let mut hints = Vec::new();
    if text.split_ascii_whitespace().count() == FIELDS.len() - 1 {
        hints.push(
            "five fields: minute, hour, day of month, month, day of week; it runs at second 0"
                .into(),
        );
    }

    let Some(fields) = fields(text) else {
        return hints;
    };
    if let Some([day_of_month, day_of_week]) = both_days(&fields) {
        hints.push(format!(
            "it runs on the days {day_of_month} and also on {day_of_week}; if both must match, \
             write +{day_of_week}"
        ));
    }

    let has_number = |day: &str| {
        let day = day.split(['#', '/']).next().unwrap_or_default();
        day.contains(|c: char| c.is_ascii_digit())
    };
    // Only Quartz requires a question mark, so the schedule was probably written for it.
    if fields[DAY_OF_MONTH] == "?" && fields[DAY_OF_WEEK].split(',').any(has_number) {
        hints.push("day 1 is Monday here, and Sunday in Quartz: write names, as in MON".into());
    }

    hints
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::super::Schedule;
    use super::*;

    #[test]
    fn ambiguous_schedule_is_rejected_with_advice() {
        for (text, advice) in [
            ("0 0 1-7 * */7", "MON#1"),
            ("0 9 */100,1-7 * MON", "MON#1"),
            ("0 0 0 */2 * MON", "+MON"),
            ("0 */90 * * * *", "\"@every 90m\""),
            ("*/120 * * * *", "\"@every 120m\""),
            ("0 0 */36 * * *", "\"@every 36h\""),
            ("*/90 * * * * *", "\"@every 90s\""),
            ("0 0 */200 * * *", "list the times"),
            ("0 0 0 1 */13 *", "list the times"),
        ] {
            let message = refusal(text).unwrap_or_else(|| panic!("{text} was accepted"));
            assert!(message.contains(advice), "{text}: {message}");
            // A stored job with this schedule keeps running.
            assert!(Schedule::parse(text, TimeZone::UTC).is_ok(), "{text}");
        }
        for text in [
            "0 */60 * * * *",
            "0 0 */24 * * *",
            "0 0 0 */2 * *",
            "0 0 0 */2 * ?",
            "0 0 0 * * */2",
            "0 0 9 13 * FRI",
            "0 0 9 */2 * +FRI",
            "@every 90m",
            "2027-01-01 09:00",
        ] {
            assert_eq!(refusal(text), None, "{text}");
            assert!(Schedule::parse(text, TimeZone::UTC).is_ok(), "{text}");
        }
    }

    #[test]
    fn spring_and_quartz_differences_produce_hints() {
        for (text, expected) in [
            ("30 9 * * *", "five fields: minute, hour"),
            ("0 0 9 13 * FRI", "write +FRI"),
            ("0 0 9 ? * 2", "Sunday in Quartz"),
            ("0 0 9 ? * 6#3", "Sunday in Quartz"),
        ] {
            let hints = hints(text);
            assert!(
                hints.len() == 1 && hints[0].contains(expected),
                "{text}: {hints:?}"
            );
        }
        for text in [
            "0 0 9 ? * MON",
            "0 0 9 ? * FRI#2",
            "0 0 9 * * 2",
            "0 0 9 13 * +FRI",
            "0 0 9 13 * ?",
            "@daily",
        ] {
            assert_eq!(hints(text), Vec::<String>::new(), "{text}");
        }
    }
}
