//! Streams the entries of one source, or those in which several sources differ.

use std::sync::Arc;

use super::ancestry::{Ancestry, Verdict, has_same_content};
use super::error::InspectError;
use super::labels::{KnownNames, Labels};
use super::merge::{Progress, merge_entries};
use super::source::{Source, is_user_data};
use crate::engine::protocol::ObservedTask;
use crate::engine::state_machine::Record;
use crate::engine::state_machine::entries::{EntryKey, EntryKind, EntryRow};
use crate::engine::state_machine::job::{Action, JobRow};
use crate::id::{GroupId, Version};
use crate::task::Status;

/// A cell, a map entry, a task or a job, in all sources.
#[derive(Debug)]
pub struct Entry<'a> {
    pub kind: EntryKind,
    pub group: GroupId,
    /// The name of the cell, the map or the namespace, if it is known.
    pub group_name: Option<String>,
    /// The Rust type of the cell or the map, if it is known.
    pub type_name: Option<String>,
    /// The encoded key of a map entry, the name of a task, or the big-endian ID of a job.
    pub key: &'a [u8],
    /// One for each source, in their order.
    pub holdings: Vec<Holding>,
}

/// An entry in one source.
#[derive(Debug)]
pub struct Holding {
    /// `None` if the source does not have the entry.
    pub content: Option<Content>,
    /// Whether choosing this source would lose what another source has.
    pub loses: bool,
}

#[derive(Debug)]
pub enum Content {
    Value {
        encoded: Arc<[u8]>,
        version: Version,
        proposed_at_ms: u64,
        expires_at_ms: Option<u64>,
    },
    Task(Box<Status>),
    Job(Box<JobSummary>),
}

/// What identifies a job and its progress. Headers and bodies are left out, because they may hold
/// credentials.
#[derive(Debug)]
pub struct JobSummary {
    pub version: Version,
    pub name: Option<String>,
    pub schedule: String,
    pub timezone: String,
    pub command: Option<Vec<String>>,
    pub url: Option<String>,
    pub is_paused: bool,
    /// The tick of the last execution that ran.
    pub last_run: Option<String>,
}

/// Visits all entries of a single source, or the entries that are not the same in all sources.
/// Cells and maps come first, ordered by group ID and key, then tasks, then jobs.
pub fn for_each_entry<E: From<InspectError>>(
    sources: &[Source],
    known: KnownNames<'_>,
    on_progress: &mut dyn FnMut(Progress),
    mut visit: impl FnMut(Entry<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let is_comparison = sources.len() > 1;
    let passes = if is_comparison { 2 } else { 1 };
    let mut progress = Progress::new(sources, passes);
    let mut ancestry = Ancestry::infer(sources, &mut progress, on_progress)?;
    let mut labels = Labels::new(sources, known)?;

    merge_entries(sources, &mut progress, on_progress, |key, rows| {
        if !is_user_data(key.group) || (is_comparison && is_same_everywhere(rows)) {
            return Ok(());
        }

        let mut holdings = Vec::with_capacity(rows.len());
        for (index, row) in rows.iter().enumerate() {
            holdings.push(Holding {
                content: row.as_ref().map(|row| Content::new(key, row)),
                loses: ancestry.verdict(index, key, rows)? == Verdict::Lost,
            });
        }

        let (group_name, type_name) = match labels.get(key.group)? {
            Some(label) => (Some(label.name), label.type_name),
            None => (None, None),
        };
        visit(Entry {
            kind: key.kind,
            group: key.group,
            group_name,
            type_name,
            key: key.suffix,
            holdings,
        })
    })
}

fn is_same_everywhere(rows: &[Option<EntryRow>]) -> bool {
    rows.windows(2).all(|pair| match pair {
        [Some(one), Some(other)] => has_same_content(one, other),
        _ => false,
    })
}

impl Content {
    fn new(key: EntryKey<'_>, row: &EntryRow) -> Self {
        match row {
            EntryRow::Permanent(record) => Self::value(record, None),
            EntryRow::Expiring {
                record,
                deadline_ms,
            } => Self::value(record, Some(*deadline_ms)),
            EntryRow::Task(task) => {
                let name = String::from_utf8_lossy(key.suffix).into_owned();
                let observed = ObservedTask::from_row(task.as_ref().clone());
                Self::Task(Box::new(Status::new(name, &observed)))
            }
            EntryRow::Job(job) => Self::Job(Box::new(JobSummary::new(job))),
        }
    }

    fn value(record: &Record, expires_at_ms: Option<u64>) -> Self {
        Self::Value {
            encoded: record.proposal.value.clone(),
            version: record.version,
            proposed_at_ms: record.proposal.proposed_at_ms,
            expires_at_ms,
        }
    }
}

impl JobSummary {
    fn new(job: &JobRow) -> Self {
        let (command, url) = match &job.spec.action {
            Action::Command(arguments) => (Some(arguments.clone()), None),
            Action::Call(call) => (None, Some(call.url.clone())),
        };
        Self {
            version: job.changed,
            name: job.spec.name().map(Into::into),
            schedule: job.spec.schedule.clone(),
            timezone: job.spec.zone.clone(),
            command,
            url,
            is_paused: job.is_paused,
            last_run: job.last_run().map(|run| run.slot.to_string()),
        }
    }
}
