//! Prints tasks in the format selected by `--output`.

use std::time::{Duration, SystemTime};

use raft_once::internal::duration;
use raft_once::task::Status;

use super::task_names::PREFIX;
use crate::error::{CliError, ExitResult, describe_outcome};
use crate::output::console;
use crate::output::format::{OutputFormat, render_template};
use crate::resource::{Resource, yaml};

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

    match output {
        OutputFormat::Table => console::print(&console::table(
            &HEADER,
            &tasks.iter().map(row).collect::<Vec<_>>(),
        )),
        OutputFormat::Wide => {
            let header = [&HEADER[..], &["PID", "COMMAND"]].concat();
            let rows = tasks.iter().map(|status| {
                let process = status.process.clone();
                let pid = process
                    .as_ref()
                    .map_or("-".into(), |process| process.pid.to_string());
                let command =
                    process.map_or("-".into(), |process| console::escape(&process.command));
                [row(status), vec![pid, command]].concat()
            });
            console::print(&console::table(&header, &rows.collect::<Vec<_>>()))
        }
        OutputFormat::Name => {
            let names = tasks
                .iter()
                .map(|status| format!("{PREFIX}{}\n", console::escape_on_terminal(&status.name)));
            console::print(&names.collect::<String>())
        }
        OutputFormat::Json | OutputFormat::JsonPath(_) => {
            let resources: Vec<Resource> = tasks.iter().map(resource).collect();
            let value = match (is_list, resources.as_slice()) {
                (false, [single]) => serde_json::to_value(single),
                _ => serde_json::to_value(&resources),
            };
            let value = value.map_err(|error| CliError::usage(error.to_string()))?;

            match output {
                OutputFormat::JsonPath(parts) => {
                    console::print(&format!("{}\n", render_template(parts, &value)))
                }
                _ => console::print_json(&value),
            }
        }
        OutputFormat::Yaml => {
            let documents = tasks.iter().map(|status| yaml(&resource(status)));
            let documents = documents.collect::<Result<Vec<_>, _>>()?;
            console::print(&documents.join("---\n"))
        }
    }
}

const HEADER: [&str; 7] = [
    "NAME", "STATE", "HOST", "STARTED", "DURATION", "ATTEMPT", "OUTCOME",
];

fn row(status: &Status) -> Vec<String> {
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    vec![
        console::escape(&status.name),
        console::colored_state(status.state),
        or_none(status.executor.as_deref().map(console::escape)),
        or_none(status.executed_at.map(console::format_time)),
        or_none(attempt_duration(status).map(duration::format)),
        status.attempt.to_string(),
        or_none(
            status
                .outcome
                .as_ref()
                .map(|outcome| console::escape(&describe_outcome(outcome))),
        ),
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
