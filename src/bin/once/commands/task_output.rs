//! Prints tasks in the format selected by `--output`.

use std::time::{Duration, SystemTime};

use raft_once::internal::duration;
use raft_once::task::Status;
use serde_json::json;

use super::task_names::PREFIX;
use crate::error::{CliError, ExitResult, describe_outcome};
use crate::output::console;
use crate::output::format::{OutputFormat, render_template};
use crate::output::table::{Table, time_cell};
use crate::resource::Resource;

/// Prints tasks. With `is_list`, JSON output is an array even for a single task.
pub(super) fn print(
    namespace: &str,
    tasks: &[Status],
    output: &OutputFormat,
    is_list: bool,
) -> ExitResult {
    let resource = |status: &Status| {
        let resource = Resource::of(namespace, status);
        resource.with_process(status.process.clone())
    };
    let to_json = || match tasks {
        [single] if !is_list => json!(resource(single)),
        _ => tasks.iter().map(|status| json!(resource(status))).collect(),
    };

    match output {
        OutputFormat::Table if !console::is_json() => console::print(&fitted_table(tasks)),
        OutputFormat::Table | OutputFormat::Json => console::print_json(&to_json()),
        OutputFormat::JsonPath(parts) => console::print_line(render_template(parts, &to_json())),
        OutputFormat::Wide => console::print(&wide_table(tasks)),
        OutputFormat::Name => {
            let names = tasks
                .iter()
                .map(|status| format!("{PREFIX}{}\n", console::escape_on_terminal(&status.name)));
            console::print(&names.collect::<String>())
        }
        OutputFormat::Yaml => {
            let documents = tasks
                .iter()
                .map(|status| serde_saphyr::to_string(&resource(status)));
            let documents: Result<Vec<_>, _> = documents.collect();
            let documents = documents.map_err(|error| CliError::usage(error.to_string()))?;
            console::print(&documents.join("---\n"))
        }
    }
}

const HEADER: [&str; 7] = [
    "NAME", "STATE", "HOST", "STARTED", "DURATION", "ATTEMPT", "OUTCOME",
];

fn fitted_table(tasks: &[Status]) -> String {
    let rows = tasks.iter().map(|status| row(status, time_cell));
    Table::new(&HEADER, rows).fit(&["ATTEMPT", "DURATION", "HOST", "STARTED"])
}

fn wide_table(tasks: &[Status]) -> String {
    let header = [&HEADER[..], &["PID", "COMMAND"]].concat();
    let rows = tasks.iter().map(|status| {
        let process = match &status.process {
            Some(process) => [process.pid.to_string(), process.command.clone()],
            None => ["-".into(), "-".into()],
        };
        row(status, console::format_time).into_iter().chain(process)
    });
    Table::new(&header, rows).whole()
}

fn row(status: &Status, format_time: fn(SystemTime) -> String) -> [String; 7] {
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    [
        status.name.clone(),
        console::state_label(status.state).into(),
        or_none(status.executor.clone()),
        or_none(status.executed_at.map(format_time)),
        or_none(attempt_duration(status).map(duration::format)),
        status.attempt.to_string(),
        or_none(status.outcome.as_ref().map(describe_outcome)),
    ]
}

/// Returns how long the last attempt ran or has been running, in whole seconds.
fn attempt_duration(status: &Status) -> Option<Duration> {
    let end = if status.has_ended() {
        status.ended_at?
    } else {
        SystemTime::now()
    };
    let elapsed = end.duration_since(status.executed_at?).ok()?;
    Some(Duration::from_secs(elapsed.as_secs()))
}
