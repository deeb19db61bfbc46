//! When a job runs, and why not, in sentences for people.

use jiff::Timestamp;

use super::view::time;
use super::{NextRun, Status};

/// How many of the next runs are told.
const RUNS_TOLD: usize = 5;

pub fn called(job: &Status) -> String {
    match job.name() {
        Some(name) => format!("job {name}"),
        None => format!("job {}", job.id()),
    }
}

/// When a job runs, and what people may not expect of it: sentences for a page or a log. Their words
/// may change with each release.
pub fn explain(job: &Status) -> Vec<String> {
    let (zone, name) = (job.zone(), called(job));
    // The weekday shows at a glance whether days were meant as another tool reads them.
    let shown = |run: &NextRun| {
        let at = Timestamp::try_from(run.at).unwrap_or_default();
        let local = at.to_zoned_datetime(zone.clone());
        local.strftime("%a %Y-%m-%dT%H:%M:%S").to_string()
    };
    let mut all = Vec::new();
    if let Some((first, others)) = job.next_runs(RUNS_TOLD).split_first() {
        let often = if job.is_recurring() { "next" } else { "once" };
        let (at, in_utc) = (shown(first), time(first.at).unwrap_or_default());
        let mut text = format!("{name} runs {often} on {at} {} ({in_utc})", job.timezone());
        let later: Vec<String> = others.iter().map(shown).collect();
        if !later.is_empty() {
            text.push_str(&format!(", then on {}", later.join(", ")));
        }
        all.push(text);
    }
    if job.is_paused() {
        all.push(format!(
            "{name} is paused: `once jobs resume` starts its schedule again"
        ));
    }
    all.extend(job.hint());
    all.extend(job.note());
    all
}
