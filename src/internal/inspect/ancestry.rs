//! Decides whether a source has lost an entry of another source, or has superseded it.
//!
//! A cell or an entry of a permanent map never changes, so a source without its value has lost it.
//! Tasks, jobs and expiring entries change and disappear. A source has superseded such an entry if
//! its own history includes the entry's last change. Logs are purged and rows have no term, so a
//! first pass over the rows infers how much history each pair of sources shares:
//!
//! - **A lower bound.** Commands have random IDs. If both sources record the same command at the
//!   same version, their histories agree up to that version.
//! - **Continuation.** If `later` is a later copy of `earlier`, it was equal to it at the version
//!   where `earlier` ends, so every difference comes from a change after that version. If no row
//!   contradicts this, `later` is taken to share the whole history of `earlier`. Sources of
//!   different clusters never continue each other, because a restore makes the version jump.
//!
//! A fork is missed only if each of its changes could also have been overwritten, so superseded
//! entries are still counted and listed.

use std::time::{SystemTime, UNIX_EPOCH};

use super::error::InspectError;
use super::merge::{Progress, merge_entries};
use super::source::{Source, SourceSummary};
use crate::engine::state_machine::entries::{EntryKey, EntryKind, EntryRow, Removals};
use crate::engine::state_machine::job::JobRow;
use crate::engine::state_machine::task::TaskRow;
use crate::id::{GroupId, Version};

/// What choosing a source means for one entry, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// No other source has a different state of the entry.
    Kept,
    /// Another source has a state that has expired, or that this source has deleted or changed.
    Superseded,
    /// Another source has a state that this source has not superseded.
    Lost,
}

/// What is known about an ordered pair of sources, `earlier` and `later`.
#[derive(Debug, Clone, Copy)]
struct Relation {
    /// Both histories agree up to this version.
    shared: Version,
    /// Whether `later` can be a later copy of `earlier`.
    is_continued: bool,
}

pub(super) struct Ancestry<'a> {
    sources: &'a [Source],
    /// Indexed by `earlier`, then by `later`.
    relations: Vec<Vec<Relation>>,
    /// For each source, a cache of the removals of the namespace that was last needed.
    removals: Vec<Option<(GroupId, Removals)>>,
    now_ms: u64,
}

impl<'a> Ancestry<'a> {
    /// Relates all pairs of sources. That takes one pass, unless there is only one source.
    pub(super) fn infer(
        sources: &'a [Source],
        progress: &mut Progress,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Self, InspectError> {
        let summaries = || sources.iter().map(Source::summary);
        let relations_of = |earlier| {
            let relation = |later| Relation {
                shared: Version::ZERO,
                is_continued: can_follow(earlier, later),
            };
            summaries().map(relation).collect()
        };

        // This machine's clock may be behind the clock that removed an expired entry.
        let times = summaries().map(|summary| summary.written_at);
        let now = times.fold(SystemTime::now(), SystemTime::max);
        let since_epoch = now.duration_since(UNIX_EPOCH).unwrap_or_default();

        let mut this = Self {
            sources,
            relations: summaries().map(relations_of).collect(),
            removals: sources.iter().map(|_| None).collect(),
            now_ms: u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX),
        };

        if sources.len() > 1 {
            merge_entries(sources, progress, on_progress, |key, rows| {
                this.learn_from(key, rows)
            })?;
        }
        Ok(this)
    }

    /// Updates the relation of every pair of sources with their rows of one entry.
    fn learn_from(
        &mut self,
        key: EntryKey<'_>,
        rows: &[Option<EntryRow>],
    ) -> Result<(), InspectError> {
        for (earlier, old) in rows.iter().enumerate() {
            for (later, new) in rows.iter().enumerate() {
                if earlier == later {
                    continue;
                }

                let mut relation = self.relations[earlier][later];
                if let (Some(old), Some(new)) = (old, new) {
                    relation.shared = relation.shared.max(last_common_change(old, new));
                }
                if relation.is_continued && old != new {
                    let end = self.sources[earlier].summary().version;
                    let change = (old.as_ref(), new.as_ref());
                    relation.is_continued = self.can_change_after(end, later, key, change)?;
                }
                self.relations[earlier][later] = relation;
            }
        }
        Ok(())
    }

    /// Returns whether commands after version `end` in the source `later` can have changed an entry
    /// from `old` to `new`.
    fn can_change_after(
        &mut self,
        end: Version,
        later: usize,
        key: EntryKey<'_>,
        (old, new): (Option<&EntryRow>, Option<&EntryRow>),
    ) -> Result<bool, InspectError> {
        // A row that was last changed no later than `end` cannot owe its difference to a later
        // command.
        if new.is_some_and(|new| new.version() <= end) {
            return Ok(false);
        }

        let now_ms = self.now_ms;
        Ok(match (old, new) {
            (None, _) => true,
            (Some(EntryRow::Permanent(_)), _) => false,
            (Some(old @ EntryRow::Expiring { .. }), _) => old.is_expired(now_ms),

            (Some(EntryRow::Task(old)), Some(EntryRow::Task(new))) if old.origin == new.origin => {
                !old.has_ended() || old.attempt == new.attempt
            }
            (Some(EntryRow::Task(old)), _) => {
                // The old task is gone. An operator may have removed it if the audit history says
                // so, or if that history does not reach back to `end`.
                let removals = self.removals(later, key.group)?;
                let by_operator = removals.audited_origins.contains(&old.origin.id)
                    || removals.audited_since > end;
                by_operator || (removals.last_at > end && can_vanish(old, now_ms))
            }

            // A job's key is the version of its creation, so no other job can take its place.
            (Some(old @ EntryRow::Job(_)), Some(new)) => old.origin() == new.origin(),
            (Some(EntryRow::Job(_)), None) => self.removals(later, key.group)?.last_at > end,
        })
    }

    /// Returns what choosing the source `chosen` means for the entry with these rows.
    pub(super) fn verdict(
        &mut self,
        chosen: usize,
        key: EntryKey<'_>,
        rows: &[Option<EntryRow>],
    ) -> Result<Verdict, InspectError> {
        let own = rows[chosen].as_ref();
        let mut verdict = Verdict::Kept;
        for (other, theirs) in rows.iter().enumerate() {
            let Some(theirs) = theirs else {
                continue;
            };
            if own.is_some_and(|own| has_same_content(own, theirs)) {
                continue;
            }

            if !self.has_superseded(chosen, own, other, theirs, key)? {
                return Ok(Verdict::Lost);
            }
            verdict = Verdict::Superseded;
        }
        Ok(verdict)
    }

    /// Returns whether the source `chosen`, which has `own`, has moved past the row `theirs` of the
    /// source `other`.
    fn has_superseded(
        &mut self,
        chosen: usize,
        own: Option<&EntryRow>,
        other: usize,
        theirs: &EntryRow,
        key: EntryKey<'_>,
    ) -> Result<bool, InspectError> {
        // A permanent value can never be superseded.
        if matches!(key.kind, EntryKind::Cell | EntryKind::MapEntry) {
            return Ok(false);
        }

        let relation = self.relations[other][chosen];
        let includes_their_change = relation.is_continued || theirs.version() <= relation.shared;
        if includes_their_change || theirs.is_expired(self.now_ms) {
            return Ok(true);
        }

        // The audit history may show that the chosen source had this very task or job.
        match theirs.origin() {
            Some(origin) if own.and_then(EntryRow::origin) != Some(origin) => {
                let removals = self.removals(chosen, key.group)?;
                Ok(removals.audited_origins.contains(&origin))
            }
            _ => Ok(false),
        }
    }

    fn removals(&mut self, source: usize, group: GroupId) -> Result<&Removals, InspectError> {
        let cached = &mut self.removals[source];
        let removals = match cached.take() {
            Some((cached_group, removals)) if cached_group == group => removals,
            _ => self.sources[source].read(|rows| Removals::read(rows, group))?,
        };
        Ok(&cached.insert((group, removals)).1)
    }
}

/// Returns whether two rows are the same to a reader. Two histories may decide one value at
/// different versions.
pub(super) fn has_same_content(one: &EntryRow, other: &EntryRow) -> bool {
    match (one, other) {
        (EntryRow::Permanent(one), EntryRow::Permanent(other)) => {
            one.proposal.value == other.proposal.value
        }
        _ => one == other,
    }
}

/// Returns whether the cluster and the log position allow `later` to be a later copy of `earlier`.
fn can_follow(earlier: &SourceSummary, later: &SourceSummary) -> bool {
    earlier.cluster_id == later.cluster_id
        && earlier.term <= later.term
        && earlier.version <= later.version
}

/// Returns whether a task can have been removed without an audit entry: because its TTL has passed,
/// or because the claim that created it was released.
fn can_vanish(task: &TaskRow, now_ms: u64) -> bool {
    if task.has_ended() {
        task.is_expired(now_ms)
    } else {
        task.spec.ttl_ms.is_some() || task.running_claim() == Some(task.origin.id)
    }
}

/// Returns the version of the last command that both rows record, or zero if there is none.
fn last_common_change(one: &EntryRow, other: &EntryRow) -> Version {
    match (one, other) {
        _ if one == other => one.version(),
        (EntryRow::Task(one), EntryRow::Task(other)) => last_common_task_change(one, other),
        (EntryRow::Job(one), EntryRow::Job(other)) => last_common_job_change(one, other),
        _ => Version::ZERO,
    }
}

fn last_common_task_change(one: &TaskRow, other: &TaskRow) -> Version {
    let mut last = Version::ZERO;
    if one.origin == other.origin && one.generation == other.generation {
        last = one.generation;
    }

    if let (Some(own), Some(theirs)) = (&one.attempt, &other.attempt)
        && own.claim == theirs.claim
        && own.version == theirs.version
    {
        last = last.max(own.version);
        if own.end == theirs.end && one.changed == other.changed {
            last = last.max(one.changed);
        }
    }

    if one.extension == other.extension {
        last = last.max(one.extension.changed);
    }
    last
}

fn last_common_job_change(one: &JobRow, other: &JobRow) -> Version {
    if one.origin != other.origin {
        return Version::ZERO;
    }
    let mut last = Version::new(one.id.as_u64());

    // A row has the IDs of several operator commands, but only the version of the last one.
    for (job, counterpart) in [(one, other), (other, one)] {
        let latest = job.operations.last();
        if latest.is_some_and(|id| counterpart.operations.contains(id)) {
            last = last.max(job.operator_version);
        }
    }

    for own in &one.executions {
        match other.execution(own.slot) {
            Some(theirs) if own == theirs => last = last.max(own.changed()),
            Some(theirs) if own.claim == theirs.claim && own.version == theirs.version => {
                last = last.max(own.version);
            }
            _ => {}
        }
    }
    last
}
