//! Prints jobs and their executions as tables or JSON, with notes on what keeps a job from running.

use raft_once::internal::{JobView, display_name, duration, explain_waiting_run};
use raft_once::job::{self, Execution, Status};
use serde_json::Value;

use crate::error::ExitResult;
use crate::output::console;
use crate::output::table::{Table, age_on_terminal, time_cell};
use crate::output::value_json::to_text;

/// Prints when a job will run next, or why it will not.
pub(super) fn print_schedule(job: &Status) {
    for text in job::explain(job) {
        console::note(text);
    }
}

/// Returns the reasons that a job, or its requested run, does not start.
pub(super) fn notes(job: &Status) -> impl Iterator<Item = String> {
    job.note().into_iter().chain(explain_waiting_run(job))
}

pub(super) fn views(jobs: &[Status]) -> Vec<JobView> {
    jobs.iter().map(Status::view).collect()
}

pub(super) fn print_list(mut statuses: Vec<Status>) -> ExitResult {
    if console::is_json() {
        return console::print_json(&views(&statuses));
    }

    // Sort by the next run, and put the jobs without one last.
    statuses.sort_by_cached_key(|job| {
        let next = job.next_runs(1).first().map(|next| next.at);
        (next.is_none(), next, job.id())
    });

    let rows = statuses.iter().map(|job| {
        let view = job.to_json();
        let text = |value: &Value| match value {
            Value::Null => "-".into(),
            value => to_text(value),
        };

        let action = match &view["command"] {
            Value::Array(argv) => argv.iter().map(text).collect::<Vec<_>>().join(" "),
            _ => text(&view["api"]),
        };
        let frequency = if job.is_recurring() { "" } else { " (once)" };
        let schedule = format!(
            "{} {}{frequency}",
            text(&view["schedule"]),
            text(&view["timezone"])
        );
        let next = if job.is_blocked() {
            "blocked".into()
        } else {
            let wait = job
                .next_runs(1)
                .first()
                .and_then(|next| age_on_terminal(next.at));
            wait.unwrap_or_else(|| text(&view["next"]["local"]))
        };

        [
            text(&view["id"]),
            text(&view["name"]),
            text(&view["state"]),
            next,
            text(&view["last"]["status"]),
            schedule,
            action,
        ]
    });

    let header = ["ID", "NAME", "STATE", "NEXT", "LAST", "SCHEDULE", "ACTION"];
    console::print(&Table::new(&header, rows).fit(&["ACTION"]))?;

    for job in &statuses {
        for note in notes(job).chain(job.notification_error().map(String::from)) {
            console::note(format!("{}: {note}", display_name(job)));
        }
    }
    Ok(0)
}

pub(super) fn print_history(executions: &[Execution]) -> ExitResult {
    let views: Vec<_> = executions.iter().map(Execution::view).collect();

    let rows = executions.iter().map(|execution| {
        [
            execution.slot.to_string(),
            execution.state.as_str().into(),
            execution.retries.to_string(),
            time_cell(execution.at),
            execution.duration.map_or("-".into(), duration::format),
            execution.worker.clone(),
            execution.error.clone().unwrap_or_default(),
            execution.output.clone().unwrap_or_default(),
        ]
    });

    let header = [
        "TICK", "STATUS", "RETRIES", "AT", "TOOK", "WORKER", "ERROR", "OUTPUT",
    ];
    let table = Table::new(&header, rows).fit(&["TICK", "RETRIES", "WORKER"]);
    console::print_result(&views, table)
}
