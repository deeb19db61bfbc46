//! Jobs: what `once jobs` does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use raft_once::internal::job::explain::called;
use raft_once::internal::job::view::JobView;
use raft_once::job::{self, Applied, Execution, JobId, JobsError, Status};
use serde_json::Value;

use super::serve;
use crate::args::Common;
use crate::args::job::JobsVerb;
use crate::error::{ExitResult, FAILED, Problem, USAGE};
use crate::files::text::{DOCUMENT_BYTES_MAX, files_of, is_input, read_input};
use crate::output::{confirm, console};
use crate::store::cluster::{ask_again, join, leave};
use crate::store::{ticket, who};

/// A document, and the name of its job, or that which its file gives.
struct Document {
    path: PathBuf,
    name: Option<String>,
    text: String,
}

pub(crate) async fn jobs(common: &Common, verb: &JobsVerb) -> ExitResult {
    // Before anybody is asked.
    let (documents, refused) = match verb {
        JobsVerb::Create { file } => (vec![read(file)?], 0),
        JobsVerb::OnFailure {
            file: Some(file), ..
        } => (vec![read(file)?], 0),
        JobsVerb::Apply { files, .. } => read_all(common, files)?,
        _ => (Vec::new(), 0),
    };
    let ticket = match ticket(common)? {
        Some(ticket) => ticket,
        None => serve::own_ticket_soon(common.answer_within)?.ok_or_else(|| {
            Problem::usage(
                "there is no cluster to run jobs: start one on this machine with `once serve --jobs default`, \
                 or name the file of a ticket with --ticket-file",
            )
        })?,
    };
    let network = join(ticket, common).await?;
    let jobs = job::Jobs::new(&network, common.namespace()).identity(who(common));
    let done = act(&jobs, common, verb, &documents).await;
    let done = match (done, verb) {
        (
            Ok(0),
            JobsVerb::Apply {
                prune: true, yes, ..
            },
        ) if refused == 0 => prune(&jobs, common, &documents, *yes).await,
        (done, _) => done,
    };
    let done = done.map_err(|problem| problem.with_reason(&network));
    leave(&network).await;
    Ok(done?.max(refused))
}

/// Only for what is safe to repeat.
async fn ask<T, F>(common: &Common, ask: impl FnMut() -> F) -> Result<T, JobsError>
where
    F: Future<Output = Result<T, JobsError>>,
{
    ask_again(common.answer_within, JobsError::Offline, ask).await
}

/// Waits until somebody answers. If a later call gets no answer, its answer was lost.
async fn answers(common: &Common, jobs: &job::Jobs) -> Result<(), JobsError> {
    ask(common, || jobs.get(JobId::default())).await.map(drop)
}

/// Asks for a change. If an answer was lost, "unchanged" says nothing: this call may have made the
/// change.
async fn change<F>(
    common: &Common,
    mut change: impl FnMut() -> F,
) -> Result<(Status, Applied), JobsError>
where
    F: Future<Output = Result<(Status, Applied), JobsError>>,
{
    let mut asked = 0;
    let (job, applied) = ask(common, || {
        asked += 1;
        change()
    })
    .await?;
    match applied {
        Applied::Unchanged if asked > 1 => Ok((job, Applied::Changed)),
        applied => Ok((job, applied)),
    }
}

async fn create(jobs: &job::Jobs, common: &Common, document: &Document) -> ExitResult {
    answers(common, jobs).await?;
    let body = &document.text;
    let (made, is_new) = match &document.name {
        None => {
            let key = format!("{:032x}", rand::random::<u128>());
            (ask(common, || jobs.create_once(&key, body)).await?, true)
        }
        Some(name) => {
            let (made, applied) = change(common, || jobs.create_named(name, body)).await?;
            (made, applied != Applied::Unchanged)
        }
    };
    if !is_new {
        let text = format!("{} exists already, and is unchanged", called(&made));
        console::note(common.json, &text);
    }
    tell_runs(common, &made);
    console::result(common.json, &made.view(), || format!("{}\n", made.id()))
}

async fn apply(jobs: &job::Jobs, common: &Common, documents: &[Document]) -> ExitResult {
    answers(common, jobs).await?;
    let (mut all, mut code) = (Vec::new(), 0);
    for Document { path, name, text } in documents {
        let name = name.as_deref().unwrap_or_default();
        let (job, applied) = match change(common, || jobs.apply(name, text)).await {
            Ok(done) => done,
            Err(error) => {
                let is_offline = matches!(error, JobsError::Offline | JobsError::NetworkDown);
                let mut problem = Problem::from(error);
                problem.message = format!("{}: {}", path.display(), problem.message);
                // The next file would fail, too.
                if is_offline {
                    return Err(problem);
                }
                console::problem(common.json, &problem);
                code = problem.code;
                continue;
            }
        };
        let word = match applied {
            Applied::Created => "created",
            Applied::Changed => "changed",
            Applied::Unchanged => "unchanged",
        };
        if !common.json {
            let line = format!("{} {word}\n", console::plain(&called(&job)));
            if let Err(unread) = console::print(&line) {
                // The other jobs are applied, also if nobody reads this.
                console::problem(false, &unread);
                code = code.max(unread.code);
            }
        }
        if applied != Applied::Unchanged {
            tell_runs(common, &job);
        }
        all.push(job);
    }
    if common.json {
        console::print_json(&views(&all))?;
    }
    Ok(code)
}

/// Deletes the other jobs that have a name.
async fn prune(
    jobs: &job::Jobs,
    common: &Common,
    documents: &[Document],
    is_sure: bool,
) -> ExitResult {
    let kept = documents.iter().filter_map(|kept| kept.name.as_deref());
    let kept: BTreeSet<&str> = kept.collect();
    let mut others = ask(common, || jobs.list()).await?;
    others.retain(|job| job.name().is_some_and(|name| !kept.contains(name)));
    let names: Vec<&str> = others.iter().filter_map(Status::name).collect();
    let question = format!("Delete these jobs and their history: {}?", names.join(", "));
    if !(names.is_empty() || is_sure || confirm::ask(&question)?) {
        return Err(Problem::new(FAILED, "no job was deleted"));
    }
    for job in others {
        ask(common, || jobs.delete(job.id())).await?;
        let text = format!("{} deleted", called(&job));
        if common.json {
            console::note(true, &text);
        } else {
            // The other jobs are deleted, also if nobody reads this.
            let _ = console::print(&format!("{text}\n"));
        }
    }
    Ok(0)
}

/// Says when a job runs, and why not.
fn tell_runs(common: &Common, job: &Status) {
    for text in job::explain(job) {
        console::note(common.json, &text);
    }
}

async fn act(
    jobs: &job::Jobs,
    common: &Common,
    verb: &JobsVerb,
    documents: &[Document],
) -> ExitResult {
    let id_of = async |name: &str| id(jobs, common, name).await;
    // Resume and run-now are not repeated, so first wait until somebody answers.
    let there = async |name: &str| find(jobs, common, name).await.map(|job| job.id());
    match verb {
        JobsVerb::Create { .. } => create(jobs, common, &documents[0]).await,
        JobsVerb::Apply { .. } => apply(jobs, common, documents).await,
        JobsVerb::List { failed } => {
            let mut all = ask(common, || jobs.list()).await?;
            all.retain(|job| !failed || needs_attention(job));
            list(common, all)
        }
        JobsVerb::Get(args) => show(&find(jobs, common, &args.name).await?.to_json()),
        JobsVerb::History { job, limit } => {
            let id = id_of(&job.name).await?;
            let executions = || jobs.executions(id, None, *limit);
            history(common, &ask(common, executions).await?)
        }
        JobsVerb::Pause(args) => {
            let id = id_of(&args.name).await?;
            changed(common, &ask(common, || jobs.pause(id)).await?)
        }
        JobsVerb::Resume(args) => {
            let id = there(&args.name).await?;
            let job = jobs.resume(id).await?;
            tell_runs(common, &job);
            changed(common, &job)
        }
        JobsVerb::RunNow(args) => {
            let id = there(&args.name).await?;
            let job = jobs.run_now(id).await?;
            if let Some(note) = job.note() {
                console::note(common.json, &note);
            }
            changed(common, &job)
        }
        JobsVerb::Delete(args) => {
            let id = id_of(&args.name).await?;
            ask(common, || jobs.delete(id)).await?;
            Ok(0)
        }
        JobsVerb::OnFailure { none, .. } => {
            let text = documents.first().map(|document| document.text.as_str());
            if *none || text.is_some() {
                ask(common, || jobs.set_on_failure(text)).await?;
                return Ok(0);
            }
            match ask(common, || jobs.on_failure()).await? {
                Some(action) => show(&action),
                None if common.json => show(&Value::Null),
                None => {
                    let note = "the namespace has no failure notification; a job's onFailure and \
                                `once serve --on-failure` still apply";
                    console::note(false, note);
                    Ok(0)
                }
            }
        }
    }
}

fn needs_attention(job: &Status) -> bool {
    job.trouble().is_some() || job.note().is_some() || job.notification_error().is_some()
}

async fn id(jobs: &job::Jobs, common: &Common, name: &str) -> Result<JobId, Problem> {
    match name.parse() {
        Ok(id) => Ok(id),
        Err(_) => Ok(find(jobs, common, name).await?.id()),
    }
}

async fn find(jobs: &job::Jobs, common: &Common, name: &str) -> Result<Status, Problem> {
    let found = ask(common, || jobs.find(name)).await?;
    found.ok_or_else(|| {
        let text = format!("{name:?}: {}", JobsError::Missing);
        Problem::new(FAILED, text)
    })
}

fn changed(common: &Common, status: &Status) -> ExitResult {
    console::result(common.json, &status.view(), String::new)
}

fn show(job: &Value) -> ExitResult {
    let text = serde_json::to_string_pretty(job);
    let text = text.map_err(|error| Problem::usage(error.to_string()))?;
    console::print(&format!("{}\n", console::plain_json(&text)))
}

fn views(jobs: &[Status]) -> Vec<JobView> {
    jobs.iter().map(Status::view).collect()
}

fn list(common: &Common, mut all: Vec<Status>) -> ExitResult {
    if common.json {
        return console::print_json(&views(&all));
    }
    all.sort_by_cached_key(|job| {
        let next = job.next_runs(1).first().map(|next| next.at);
        (next.is_none(), next, job.id())
    });
    let rows = all.iter().map(|job| {
        let view = job.to_json();
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            Value::Null => "-".into(),
            other => other.to_string(),
        };
        let action = match &view["command"] {
            Value::Array(argv) => argv.iter().map(text).collect::<Vec<_>>().join(" "),
            _ => text(&view["api"]),
        };
        let schedule = format!("{} {}", text(&view["schedule"]), text(&view["timezone"]));
        [
            text(&view["id"]),
            text(&view["name"]),
            text(&view["state"]),
            text(&view["next"]["local"]),
            text(&view["last"]["status"]),
            schedule,
            action,
        ]
    });
    let head = ["ID", "NAME", "STATE", "NEXT", "LAST", "SCHEDULE", "ACTION"];
    console::print(&console::plain_table(head, rows))?;
    for job in &all {
        for note in job
            .note()
            .as_deref()
            .into_iter()
            .chain(job.notification_error())
        {
            console::note(false, &format!("{}: {note}", called(job)));
        }
    }
    Ok(0)
}

fn history(common: &Common, executions: &[Execution]) -> ExitResult {
    let all: Vec<_> = executions.iter().map(Execution::view).collect();
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let rows = executions.iter().map(|execution| {
        let took = execution
            .duration
            .map(raft_once::internal::job::duration::format);
        [
            execution.slot.to_string(),
            execution.state.as_str().into(),
            execution.retries.to_string(),
            console::time(execution.at),
            took.unwrap_or_else(|| "-".into()),
            execution.worker.clone(),
            text(&execution.error),
            text(&execution.output),
        ]
    });
    let head = [
        "TICK", "STATUS", "RETRIES", "AT", "TOOK", "WORKER", "ERROR", "OUTPUT",
    ];
    console::result(common.json, &all, || console::plain_table(head, rows))
}

/// The documents that make sense. Says what is wrong with the others, and returns the exit code for
/// them.
fn read_all(common: &Common, paths: &[PathBuf]) -> Result<(Vec<Document>, u8), Problem> {
    let (mut documents, mut code) = (Vec::new(), 0);
    let mut refuse = |problem: &Problem| {
        console::problem(common.json, problem);
        code = problem.code;
    };
    let mut files_of_job = BTreeMap::<Option<String>, usize>::new();
    for path in files_of(paths, &[".json"])? {
        let checked = read(&path).and_then(|document| {
            let name = job::check(&document.text, document.name.as_deref());
            let name = name
                .map_err(|error| Problem::usage(format!("{}: {error}", document.path.display())))?;
            Ok(Document {
                name: Some(name),
                ..document
            })
        });
        match checked {
            Ok(document) => {
                *files_of_job.entry(document.name.clone()).or_default() += 1;
                documents.push(document);
            }
            Err(problem) => refuse(&problem),
        }
    }
    // Each would change the job that the other one describes.
    documents.retain(|Document { path, name, .. }| {
        let is_alone = files_of_job[name] == 1;
        if !is_alone {
            let (path, name) = (path.display(), name.as_deref().unwrap_or_default());
            let text = format!("{path}: another file describes the job {name:?}, too: rename one");
            refuse(&Problem::usage(text));
        }
        is_alone
    });
    if documents.is_empty() {
        return Err(Problem::new(USAGE, ""));
    }
    Ok((documents, code))
}

fn read(path: &Path) -> Result<Document, Problem> {
    let text = read_input(path, DOCUMENT_BYTES_MAX as u64)?;
    let too_long = || {
        let path = path.display();
        Problem::usage(format!("{path}: the job exceeds 64 KiB"))
    };
    let text = text.ok_or_else(too_long)?;
    let name = path.file_stem().filter(|_| !is_input(path));
    let name = name.map(|name| name.to_string_lossy().into_owned());
    let path = path.into();
    Ok(Document { path, name, text })
}
