//! Explains in prose when a job runs next, or why it does not.

use jiff::Timestamp;

use super::view::format_time;
use super::{NextRun, Status};
use crate::engine::state_machine::job::ExecutionPhase;

/// How many upcoming runs of a job are listed.
pub const UPCOMING_RUNS_SHOWN: usize = 5;

/// Returns how messages refer to a job.
pub fn display_name(job: &Status) -> String {
    format!("job {}", job.row().name_or_id())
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
            text += &format!(", then on {}", later.join(", "));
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
    sentences.extend(explain_waiting_run(job));
    sentences
}

/// Explains why a requested run has not started, if a retry comes first. This is no
/// [`Status::note`], because the job is not stuck. The dashboard finds it by its first words.
pub fn explain_waiting_run(job: &Status) -> Option<String> {
    let row = job.row();
    let earlier = row.exclusive_run()?;
    if row.pending_manual_run().is_none() || row.phase(earlier) != ExecutionPhase::Waiting {
        return None;
    }

    // While the job is paused, the retry of a tick can neither start nor be dropped.
    let name = row.name_or_id();
    let advice = if row.is_paused_for(earlier.slot) {
        format!("which waits for `once jobs resume {name}`")
    } else {
        format!("which `once jobs stop {name}` drops")
    };
    Some(format!(
        "the requested run waits for the retry of an earlier one, {advice}"
    ))
}
