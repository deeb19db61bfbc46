//! Explains in prose when a job runs next, or why it does not.

use jiff::Timestamp;

use super::view::format_time;
use super::{NextRun, Status};

pub const UPCOMING_RUNS_SHOWN: usize = 5;

pub fn display_name(job: &Status) -> String {
    match job.name() {
        Some(name) => format!("job {name}"),
        None => format!("job {}", job.id()),
    }
}

/// Returns sentences for a dashboard or log that describe when a job runs and point out likely
/// surprises. The wording may change in any release.
pub fn explain(job: &Status) -> Vec<String> {
    let zone = job.zone();
    let name = display_name(job);

    // The weekday reveals a schedule written for a tool that numbers days differently.
    let format_run = |run: &NextRun| {
        let at = Timestamp::try_from(run.at).unwrap_or_default();
        let local = at.to_zoned_datetime(zone.clone());
        local.strftime("%a %Y-%m-%dT%H:%M:%S").to_string()
    };

    let mut sentences = Vec::new();
    if let Some((first, others)) = job.next_runs(UPCOMING_RUNS_SHOWN).split_first() {
        let frequency = if job.is_recurring() { "next" } else { "once" };
        let at = format_run(first);
        let in_utc = format_time(first.at).unwrap_or_default();
        let mut text = format!(
            "{name} runs {frequency} on {at} {} ({in_utc})",
            job.timezone()
        );

        let later: Vec<String> = others.iter().map(format_run).collect();
        if !later.is_empty() {
            text.push_str(&format!(", then on {}", later.join(", ")));
        }

        sentences.push(text);
    }

    if job.is_paused() {
        sentences.push(format!(
            "{name} is paused: `once jobs resume` starts its schedule again"
        ));
    }

    sentences.extend(job.hint());
    sentences.extend(job.note());
    sentences
}
