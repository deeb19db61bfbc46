//! What operators do to tasks that others run, or have run: `delete`, `reset` and `resolve`.

use raft_once::task::{State, Status};
use serde_json::json;

use super::tasks::{abandoned, show};
use super::{run, task_names};
use crate::args::Common;
use crate::args::task::{Delete, PeriodArgs, Reset, Resolve};
use crate::error::{ExitResult, FAILED, Problem};
use crate::output::{confirm, console};
use crate::store::TaskStore;

/// The command of a task goes on, whatever becomes of the task. `status`: before.
fn warn_of_executor(common: &Common, status: Option<&Status>) {
    let Some(status) = status else { return };
    let name = &status.name;
    let who = status.executor.as_deref().unwrap_or("another host");
    let pid = run::pid_of(status);
    let runs = match status.state {
        State::Running => format!("is still running on {who}{pid}"),
        State::Abandoned => format!("may still run on {who}{pid}, which has stopped reporting"),
        State::Pending | State::Succeeded | State::Failed => return,
    };
    let text = format!(
        "{name} {runs}. This does not stop it: stop it there, or two commands may run at once"
    );
    console::note(common.json, &text);
}

/// Does it for each name. If it fails for one, the others have their turn all the same.
async fn for_each(
    common: &Common,
    names: &[String],
    mut act: impl AsyncFnMut(&str) -> ExitResult,
) -> ExitResult {
    let mut done = Ok(0);
    for name in names {
        let acted = act(name).await.map_err(|mut problem| {
            if names.len() > 1 && !problem.message.is_empty() {
                problem.message = format!("{name}: {}", problem.message);
            }
            problem
        });
        if let Err(problem) = acted
            && let Err(earlier) = std::mem::replace(&mut done, Err(problem))
        {
            console::problem(common.json, &earlier);
        }
    }
    done
}

/// Returns the names of the tasks that the arguments refer to in this period.
async fn names_in(
    store: &TaskStore,
    period: &PeriodArgs,
    arguments: &[String],
) -> Result<Vec<String>, Problem> {
    let full = arguments.iter().map(|argument| period.full(argument));
    task_names::resolve_all(store, &full.collect::<Result<Vec<_>, _>>()?).await
}

pub(crate) async fn delete_all(store: &TaskStore, common: &Common, args: &Delete) -> ExitResult {
    let names = names_in(store, &args.period, &args.names).await?;
    for_each(common, &names, async |name| {
        delete(store, common, name).await
    })
    .await
}

pub(crate) async fn koncli_delete(store: &TaskStore, common: &Common, name: &str) -> ExitResult {
    delete(store, common, &task_names::resolve(store, name).await?).await
}

async fn delete(store: &TaskStore, common: &Common, name: &str) -> ExitResult {
    let before = store.status(name).await?;
    let was_there = store.change(name, store.task(name).delete()).await?;
    warn_of_executor(common, before.as_ref());
    match (common.json, was_there) {
        (true, _) => console::print_json(&json!({ "name": name, "deleted": was_there })),
        (false, true) => console::print(&format!("once {name} deleted\n")),
        (false, false) => console::print(&format!("task {name:?} not found\n")),
    }
}

pub(crate) async fn reset(store: &TaskStore, common: &Common, args: &Reset) -> ExitResult {
    let reset = async |name: &str| {
        let before = store.status(name).await?;
        let status = store.change(name, store.task(name).reset()).await?;
        warn_of_executor(common, before.as_ref());
        show(common, &status, "reset: it can run again")
    };
    if !args.abandoned {
        let names = names_in(store, &args.period, &args.names).await?;
        return for_each(common, &names, reset).await;
    }
    let all = abandoned(store).await?;
    let names: Vec<String> = all.into_iter().map(|status| status.name).collect();
    if names.is_empty() {
        console::note(common.json, "no task is abandoned");
        return Ok(0);
    }
    let question = format!("Let these tasks run again: {}?", names.join(", "));
    if !args.yes && !confirm::ask(&question)? {
        return Err(Problem::new(FAILED, "nothing was reset"));
    }
    for_each(common, &names, reset).await
}

pub(crate) async fn resolve(store: &TaskStore, common: &Common, args: &Resolve) -> ExitResult {
    let ending = &args.ending;
    if !args.succeeded && ending.failed.is_none() && ending.exit_code.is_none() {
        return Err(Problem::usage(
            "say how it ended: add --succeeded, --failed REASON or --exit-code N",
        ));
    }
    let name = task_names::resolve(store, &args.name).await?;
    let before = store.status(&name).await?;
    let status = store.resolve(&name, ending.outcome()).await?;
    warn_of_executor(common, before.as_ref());
    show(common, &status, "resolved")
}
