//! `once apply`: creates or updates the tasks in manifests.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::output::console;
use crate::output::progress::Progress;
use crate::resource::desired::{AppliedTask, DesiredTask};
use crate::resource::manifest::Manifest;
use crate::store::TaskStore;

/// Create or update the tasks in a manifest.
///
/// This also accepts several documents in one file, and the output of `once get` or
/// `kubectl get once` with `-o yaml` or `-o json`. It lists and skips other kinds, and creates
/// nothing if a document is invalid or conflicts with an existing spec.
///
/// It adds labels and annotations, and sets or removes the TTL of a task that has run. For a task
/// that has never run, another TTL is a conflict: delete the task and apply again.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once apply -f once.yaml")]
pub(super) struct ApplyArgs {
    /// A file of YAML documents of kind Once, a directory of .yaml, .yml and .json files, or - for
    /// standard input.
    #[arg(short, long = "file", value_name = "FILE|FOLDER", required = true, num_args = 1..)]
    files: Vec<PathBuf>,
}

/// Applies manifests. Each document may specify its own namespace.
pub(super) async fn apply(args: &ApplyArgs, common: &CommonArgs) -> ExitResult {
    let manifest = Manifest::read(&args.files)?;
    let desired = manifest.tasks.iter().map(|task| {
        let namespace = task.metadata.namespace.as_deref();
        Ok(DesiredTask {
            namespace: namespace.unwrap_or(common.namespace()).to_owned(),
            name: task.metadata.name.clone(),
            spec: task.spec()?,
            metadata: task.metadata.to_task_metadata(),
            started_state: task.started_state().map(String::from),
        })
    });
    let desired = desired.collect::<Result<Vec<_>, CliError>>()?;

    // Reject duplicates before anything is changed.
    let mut names = BTreeMap::new();
    for (task, file) in desired.iter().zip(&manifest.files) {
        if let Some(first) = names.insert((&task.namespace, &task.name), file) {
            let name = &task.name;
            let text = format!("{name} appears twice, in {first} and {file}; nothing was created");
            return Err(CliError::usage(text));
        }
    }

    if let Some(requested) = &common.namespace
        && let Some(task) = desired.iter().find(|task| task.namespace != *requested)
    {
        let name = &task.name;
        let declared = &task.namespace;
        let text = format!(
            "the namespace {requested} has no effect on {name}: its manifest names {declared}"
        );
        console::note(text);
    }

    let applied = if desired.is_empty() {
        Vec::new()
    } else {
        let store = TaskStore::open(common).await?;
        let applied = store.apply(&desired, Progress::new()).await;
        store.close().await;
        applied?
    };

    for result in &applied {
        if let AppliedTask::Configured {
            warning: Some(warning),
        } = result
        {
            console::note(warning);
        }
    }
    for other in &manifest.others {
        let text = format!("{other} is not a Once, and is left for `kubectl apply`");
        console::note(text);
    }

    let mut objects = Vec::new();
    let mut text = String::new();
    for (task, result) in desired.iter().zip(&applied) {
        objects.push(json!({
            "name": task.name,
            "namespace": task.namespace,
            "result": result.to_string(),
        }));
        text += &format!("once {} {result}\n", task.name);
    }
    console::print_result(&objects, text)
}
