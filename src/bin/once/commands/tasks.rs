//! Verbs that create tasks, claim them and look at them.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};

use raft_once::internal::state_machine::task::{TaskSpec, TaskStep};
use raft_once::internal::task::steps::{Steps, TaskClaim};
use raft_once::task::{HistoryAction, HistoryEntry, State, Status, TaskChange, TaskError};
use serde_json::json;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{run, task_names, task_output};
use crate::args::Common;
use crate::args::task::{
    Apply, Check, ClaimArgs, Create, Finish, Get, List, Shown, SpecArgs, Wait, WatchArgs,
};
use crate::error::{
    ExitResult, FAILED, HAS_FAILED, IN_DOUBT, NAME_HINT, Problem, RUNNING, code_elsewhere, words,
};
use crate::local::Keeper;
use crate::output::console;
use crate::output::format::Output;
use crate::resource::Resource;
use crate::resource::desired::{AppliedTask, WantedTask};
use crate::resource::manifest::Manifest;
use crate::store::{LOOK_AGAIN, TaskStore};
use crate::task_steps::new_id;

fn spec_of(args: &SpecArgs) -> TaskSpec {
    TaskSpec {
        policy: args.policy(),
        ttl_ms: args.ttl.map(|ttl| ttl.as_millis() as u64),
    }
}

fn missing(name: &str) -> Problem {
    let text = format!(
        "there is no task {name}: it was never created, or was deleted or forgotten since. Or \
         {NAME_HINT}"
    );
    Problem::new(FAILED, text)
}

pub(crate) async fn claim(store: &TaskStore, common: &Common, args: &ClaimArgs) -> ExitResult {
    let spec = TaskSpec {
        ttl_ms: args.ttl.map(|ttl| ttl.as_millis() as u64),
        ..TaskSpec::default()
    };
    store.warn_if_short_lived(common.json);
    task_names::warn_if_listed(store, &args.name, common.json).await;
    warn_if_ttl_is_fixed(store, common, args).await?;
    match store
        .claim(
            &args.name,
            spec,
            Keeper::Script,
            new_id(),
            &CancellationToken::new(),
        )
        .await?
    {
        TaskClaim::Here(held) => {
            let printed = if common.json {
                console::print_json(&json!({
                    "name": args.name,
                    "claim": held.attempt.claim.to_string(),
                    "attempt": held.attempt.number,
                    "version": held.attempt.version.as_u64(),
                }))
            } else {
                console::print(&format!("{}\n", held.attempt.claim))
            };
            printed.map_err(|_| {
                let (name, once) = (&args.name, console::once_in(common.namespace()));
                let message = format!(
                    "{name} is claimed, but its id could not be printed: `{once} finish {name} \
                     --claim {}` ends it",
                    held.attempt.claim
                );
                Problem::new(FAILED, message)
            })
        }
        TaskClaim::Elsewhere(status) if status.state == State::Abandoned => {
            Err(run::abandoned(common, &status))
        }
        TaskClaim::Elsewhere(status) => {
            let message = format!(
                "{}: {}; nothing was claimed",
                args.name,
                run::elsewhere(&status)
            );
            Err(Problem::new(FAILED, message))
        }
        TaskClaim::RetryAfter(pause) => {
            let message = format!(
                "{} has failed, and may be claimed again in {} s",
                args.name,
                pause.as_secs_f32()
            );
            Err(Problem::new(RUNNING, message))
        }
    }
}

/// A task keeps the TTL that it was created with.
async fn warn_if_ttl_is_fixed(
    store: &TaskStore,
    common: &Common,
    args: &ClaimArgs,
) -> Result<(), Problem> {
    if args.ttl.is_some()
        && let Some(task) = store.status(&args.name).await?
        && task.ttl != args.ttl
    {
        console::note(
            common.json,
            "--ttl has no effect: the task exists, and keeps its TTL",
        );
    }
    Ok(())
}

pub(crate) async fn finish(store: &TaskStore, common: &Common, args: &Finish) -> ExitResult {
    let outcome = args.ending.outcome();
    let name = task_names::resolve(store, &args.name).await?;
    let status = store.finish(&name, args.claim, outcome.clone()).await?;
    // The first outcome stays.
    if let Some(known) = status.outcome.as_ref().filter(|known| **known != outcome) {
        let message = format!(
            "{name} had ended before: it {}. This outcome was not recorded",
            words(known)
        );
        return Err(Problem::new(FAILED, message));
    }
    show(common, &status, "recorded")
}

/// What was done to a task: in words, or as JSON.
pub(crate) fn show(common: &Common, status: &Status, done: &str) -> ExitResult {
    if common.json {
        console::print_json(&Resource::of(common.namespace(), status))
    } else {
        let line = format!("once {} {done}", status.name);
        console::print(&format!("{}\n", console::plain(&line)))
    }
}

/// The answer is in words that scripts of konductor look for: a task that runs counts as executed.
pub(crate) async fn koncli_check(store: &TaskStore, common: &Common, name: &str) -> ExitResult {
    let name = task_names::resolve(store, name).await?;
    let status = store.status(&name).await?;
    let executed = status.as_ref().is_some_and(Status::executed);
    if common.json {
        return console::print_json(&json!({ "name": name, "executed": executed }));
    }
    let word = if executed {
        "has been executed"
    } else {
        "has not been executed"
    };
    console::print(&format!("once {name} {word}\n"))
}

/// Tells success from all else, by the exit code, too.
pub(crate) async fn check(store: &TaskStore, common: &Common, args: &Check) -> ExitResult {
    let name = task_names::resolve(store, &args.period.full(&args.name)?).await?;
    let status = store.status(&name).await?;
    let state = status
        .as_ref()
        .map_or(State::Pending, |status| status.state);
    let (code, word) = match state {
        State::Succeeded => (0, "has succeeded"),
        State::Pending => (FAILED, "has not run yet"),
        State::Failed => (HAS_FAILED, "has failed"),
        State::Running => (RUNNING, "is running"),
        State::Abandoned => (IN_DOUBT, "was started, and nobody knows how it ended"),
    };
    if common.json {
        console::print_json(&json!({ "name": name, "succeeded": code == 0, "state": word }))?
    } else {
        console::print(&format!("{name} {word}\n"))?
    };
    Ok(code)
}

pub(crate) async fn create(store: &TaskStore, common: &Common, args: &Create) -> ExitResult {
    let spec = spec_of(&args.spec);
    spec.check().map_err(Problem::usage)?;
    task_names::warn_if_listed(store, &args.name, common.json).await;
    let task = Steps::new(store, args.name.clone(), spec);
    let created = task.create(TaskStep::Create(spec));
    let status = store.change(&args.name, created).await?;
    show(common, &status, "created")
}

pub(crate) async fn list(store: &TaskStore, common: &Common, args: &List) -> ExitResult {
    if args.abandoned {
        let all = abandoned(store).await?;
        let format = format(common, &args.shown);
        return task_output::print(common.namespace(), &all, &format, true);
    }
    print_all(store, common, &args.shown).await
}

pub(crate) async fn abandoned(store: &TaskStore) -> Result<Vec<Status>, Problem> {
    let mut all = store.list().await?;
    all.retain(|status| status.state == State::Abandoned);
    Ok(all)
}

async fn print_all(store: &TaskStore, common: &Common, shown: &Shown) -> ExitResult {
    let all = store.list().await?;
    if let (TaskStore::Local(_), true) = (store, all.is_empty() && io::stderr().is_terminal()) {
        let text = "this machine has no tasks; for those of a cluster, add --ticket-file FILE";
        console::note(common.json, text);
    }
    task_output::print(common.namespace(), &all, &format(common, shown), true)?;
    if shown.watch {
        watch_names(store, common, &[]).await
    } else {
        Ok(0)
    }
}

fn format(common: &Common, shown: &Shown) -> Output {
    match (&shown.output, common.json) {
        (Output::Table, true) => Output::Json,
        (output, _) => output.clone(),
    }
}

pub(crate) async fn get(store: &TaskStore, common: &Common, args: &Get) -> ExitResult {
    if args.names.is_empty() {
        return print_all(store, common, &args.shown).await;
    }
    let names = task_names::resolve_all(store, &args.names).await?;
    let (mut found, mut is_missing) = (Vec::new(), None);
    for name in &names {
        match store.status(name).await? {
            Some(status) => found.push(status),
            None => is_missing = is_missing.or(Some(missing(name))),
        }
    }
    if !found.is_empty() {
        let format = format(common, &args.shown);
        task_output::print(common.namespace(), &found, &format, args.names.len() > 1)?;
    }
    match is_missing {
        Some(problem) => Err(problem),
        None if args.shown.watch => watch_names(store, common, &names).await,
        None => Ok(0),
    }
}

pub(crate) async fn wait(store: &TaskStore, common: &Common, args: &Wait) -> ExitResult {
    let waiting = async {
        if args.for_creation {
            task_names::warn_if_listed(store, &args.name, common.json).await;
            return store.wait(&args.name, true).await;
        }
        let name = task_names::resolve_through_outage(store, &args.name).await?;
        store.wait(&name, false).await
    };
    let waited = match args.timeout {
        None => Ok(waiting.await),
        Some(within) => timeout(within, waiting).await,
    };
    let status = waited.map_err(|_| {
        let (name, once) = (&args.name, console::once_in(common.namespace()));
        let message = match store {
            TaskStore::Cluster(cluster) if !cluster.network.can_write() => format!(
                "the state of {name} is unknown: no majority of the voters answers; run `once status`"
            ),
            _ => format!(
                "{name} has not ended: use a longer --timeout, or look with `{once} get {name}`"
            ),
        };
        Problem::new(RUNNING, message)
    })??;
    if status.state == State::Abandoned {
        return Err(run::abandoned(common, &status));
    }
    let how = status.outcome.as_ref().map(words).unwrap_or_default();
    show(common, &status, &how)?;
    Ok(code_elsewhere(&status))
}

pub(crate) async fn history(store: &TaskStore, common: &Common) -> ExitResult {
    let history = store.history().await?;
    let word = |entry: &HistoryEntry, is_job| match entry.kind {
        HistoryAction::Reset => "reset",
        HistoryAction::Deleted if is_job => "job deleted",
        HistoryAction::Deleted => "deleted",
        HistoryAction::Resolved => "resolved",
        HistoryAction::Created => "job created",
        HistoryAction::Paused => "job paused",
        HistoryAction::Resumed => "job resumed",
        HistoryAction::RunNow => "job asked to run",
        HistoryAction::Changed => "job changed",
    };
    if common.json {
        let all = history.iter().map(|(entry, is_job)| {
            json!({
                "task": entry.task,
                "action": word(entry, *is_job),
                "by": entry.by,
                "at": console::time(entry.at),
                "version": entry.version.as_u64(),
            })
        });
        return console::print_json(&all.collect::<Vec<_>>());
    }
    let rows = history.into_iter().map(|(entry, is_job)| {
        let action = word(&entry, is_job).into();
        let (name, by) = (console::plain(&entry.task), console::plain(&entry.by));
        vec![console::time(entry.at), name, action, by]
    });
    console::print(&console::table(
        &["AT", "NAME", "ACTION", "BY"],
        &rows.collect::<Vec<_>>(),
    ))
}

pub(crate) async fn watch(store: &TaskStore, common: &Common, args: &WatchArgs) -> ExitResult {
    let name = match &args.name {
        Some(argument) => Some(task_names::resolve_through_outage(store, argument).await?),
        None => None,
    };
    watch_names(store, common, name.as_slice()).await
}

/// Without names: all tasks.
async fn watch_names(store: &TaskStore, common: &Common, names: &[String]) -> ExitResult {
    let outages = async {
        match store {
            TaskStore::Cluster(cluster) => cluster.say_outages().await,
            TaskStore::Local(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        watched = tell_changes(store, common, names) => watched,
        () = console::until_unread() => Ok(0),
        refused = outages => Err(refused),
    }
}

async fn tell_changes(store: &TaskStore, common: &Common, names: &[String]) -> ExitResult {
    let is_meant = |name: &str| names.is_empty() || names.iter().any(|wanted| wanted == name);
    match store {
        TaskStore::Cluster(cluster) => {
            let mut changes = cluster.tasks.watch();
            while let Some(change) = changes.next().await {
                match change? {
                    TaskChange::Changed(status) if is_meant(&status.name) => tell(common, &status)?,
                    TaskChange::Removed(name) if is_meant(&name) => tell_removed(common, &name)?,
                    _ => 0,
                };
            }
            Err(TaskError::NetworkDown.into())
        }
        TaskStore::Local(_) => {
            let mut told: BTreeMap<String, (_, State)> = BTreeMap::new();
            loop {
                let all: BTreeMap<_, _> = store
                    .list()
                    .await?
                    .into_iter()
                    .map(|status| (status.name.clone(), status))
                    .collect();
                let gone: Vec<String> = told
                    .keys()
                    .filter(|name| !all.contains_key(*name))
                    .cloned()
                    .collect();
                for name in gone.iter().filter(|name| is_meant(name)) {
                    tell_removed(common, name)?;
                }
                told.retain(|name, _| all.contains_key(name));
                for (name, status) in all.into_iter().filter(|(name, _)| is_meant(name)) {
                    let now = (status.version, status.state);
                    if told.insert(name, now) != Some(now) {
                        tell(common, &status)?;
                    }
                }
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
    }
}

fn tell(common: &Common, status: &Status) -> ExitResult {
    if common.json {
        return console::print_json(&Resource::of(common.namespace(), status));
    }
    let (name, state) = (console::plain(&status.name), console::state(status.state));
    let who = console::plain(status.executor.as_deref().unwrap_or("-"));
    let how = console::plain(&status.outcome.as_ref().map(words).unwrap_or_default());
    let line = format!("{name} {state} {who} {how}");
    console::print(&format!("{}\n", line.trim_end()))
}

fn tell_removed(common: &Common, name: &str) -> ExitResult {
    if common.json {
        console::print_json(&json!({ "name": name, "removed": true }))
    } else {
        console::print(&format!("{} removed\n", console::plain(name)))
    }
}

/// Each document may name a namespace of its own.
pub(crate) async fn apply(common: &Common, args: &Apply) -> ExitResult {
    let manifest = Manifest::read(&args.files)?;
    let wanted = manifest.tasks.iter().map(|task| {
        let namespace = task.metadata.namespace.as_deref();
        Ok(WantedTask {
            namespace: namespace.unwrap_or(common.namespace()).to_owned(),
            name: task.metadata.name.clone(),
            spec: task.spec()?,
            metadata: task.metadata.kept(),
        })
    });
    let wanted = wanted.collect::<Result<Vec<_>, Problem>>()?;
    let mut names = BTreeMap::new();
    for (task, file) in wanted.iter().zip(&manifest.files) {
        if let Some(first) = names.insert((&task.namespace, &task.name), file) {
            let name = &task.name;
            let text = format!("{name} appears twice, in {first} and {file}; nothing was created");
            return Err(Problem::usage(text));
        }
    }
    if let Some(given) = &common.namespace
        && let Some(task) = wanted.iter().find(|task| task.namespace != *given)
    {
        let (name, own) = (&task.name, &task.namespace);
        let text =
            format!("the namespace {given} has no effect on {name}: its manifest names {own}");
        console::note(common.json, &text);
    }
    let applied = if wanted.is_empty() {
        Vec::new()
    } else {
        let store = TaskStore::open(common).await?;
        let applied = store.apply(&wanted).await;
        store.close().await;
        applied?
    };
    for warning in applied.iter().filter_map(AppliedTask::warning) {
        console::note(common.json, warning);
    }
    for other in &manifest.others {
        let text = format!("{other} is not a Once, and is left for `kubectl apply`");
        console::note(common.json, &text);
    }
    if common.json {
        let said = wanted.iter().zip(&applied).map(|(task, applied)| {
            json!({
                "name": task.name,
                "namespace": task.namespace,
                "result": applied.to_string(),
            })
        });
        return console::print_json(&said.collect::<Vec<_>>());
    }
    let said = wanted.iter().zip(&applied);
    let said = said.map(|(task, result)| format!("once {} {result}\n", task.name));
    console::print(&said.collect::<String>())
}
