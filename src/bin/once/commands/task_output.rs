//! Tasks as a table, as JSON or YAML, or in parts.

use std::time::{Duration, SystemTime};

use raft_once::internal::job::duration;
use raft_once::task::Status;

use super::task_names::PREFIX;
use crate::error::{ExitResult, Problem, words};
use crate::output::console;
use crate::output::format::{Output, fill};
use crate::resource::{Resource, yaml};

/// Prints tasks. `is_list`: also one task is a list.
pub(super) fn print(namespace: &str, all: &[Status], output: &Output, is_list: bool) -> ExitResult {
    let resource = |status: &Status| {
        let resource = Resource::of(namespace, status);
        resource.with_process(status.process.clone())
    };
    match output {
        Output::Table => console::print(&console::table(
            &HEAD,
            &all.iter().map(row).collect::<Vec<_>>(),
        )),
        Output::Wide => {
            let head = [&HEAD[..], &["PID", "COMMAND"]].concat();
            let rows = all.iter().map(|status| {
                let process = status.process.clone();
                let pid = process
                    .as_ref()
                    .map_or("-".into(), |process| process.pid.to_string());
                let command =
                    process.map_or("-".into(), |process| console::plain(&process.command));
                [row(status), vec![pid, command]].concat()
            });
            console::print(&console::table(&head, &rows.collect::<Vec<_>>()))
        }
        Output::Name => {
            let names = all
                .iter()
                .map(|status| format!("{PREFIX}{}\n", console::name(&status.name)));
            console::print(&names.collect::<String>())
        }
        Output::Json | Output::JsonPath(_) => {
            let all: Vec<Resource> = all.iter().map(resource).collect();
            let value = match (is_list, all.as_slice()) {
                (false, [one]) => serde_json::to_value(one),
                _ => serde_json::to_value(&all),
            };
            let value = value.map_err(|error| Problem::usage(error.to_string()))?;
            match output {
                Output::JsonPath(parts) => console::print(&format!("{}\n", fill(parts, &value))),
                _ => console::print_json(&value),
            }
        }
        Output::Yaml => {
            let documents = all.iter().map(|status| yaml(&resource(status)));
            let documents = documents.collect::<Result<Vec<_>, _>>()?;
            console::print(&documents.join("---\n"))
        }
    }
}

const HEAD: [&str; 7] = [
    "NAME", "STATE", "HOST", "STARTED", "DURATION", "ATTEMPT", "OUTCOME",
];

fn row(status: &Status) -> Vec<String> {
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    vec![
        console::plain(&status.name),
        console::state(status.state),
        or_none(status.executor.as_deref().map(console::plain)),
        or_none(status.executed_at.map(console::time)),
        or_none(took(status).map(duration::format)),
        status.attempt.to_string(),
        or_none(
            status
                .outcome
                .as_ref()
                .map(|outcome| console::plain(&words(outcome))),
        ),
    ]
}

/// For how long the last attempt ran, or runs, in whole seconds.
fn took(status: &Status) -> Option<Duration> {
    let until = if status.has_ended() {
        status.ended_at?
    } else {
        SystemTime::now()
    };
    let took = until.duration_since(status.executed_at?).ok()?;
    Some(Duration::from_secs(took.as_secs()))
}
