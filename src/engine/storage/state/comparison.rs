//! Compares a staged snapshot with this state before it is installed.
//!
//! Both derive from one log, unless a rolled-back disk has forked it. A record tells the two
//! histories apart, because it names its proposal and its log index, and a permanent one never
//! changes. An incremental snapshot would hold only what came after this state, so a follower
//! requests it from an earlier *base*. If the two agree on the latest permanent record, the log has
//! not forked before that, and the snapshot holds every change of the leader since.

use redb::{Error, ReadableTable};

use super::pages::read_transfer;
use super::stored::StoredRows;
use super::tables::{BATCHES, INCOMING, META, batch_keys, split_row};
use crate::engine::state_machine::slots::{RecordKind, decided_at};

/// How many changed keys are searched for a permanent record. It bounds what a follower receives
/// although it has it.
const SEARCHED_KEYS_MAX: usize = 16_384;

/// The result of comparing a staged snapshot with the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comparison {
    Agrees,
    Differs,
    /// An incremental snapshot lacks a record. It may have been requested from a later base before
    /// a crash, so only a full one can tell.
    NeedsAllRows,
}

fn is_permanent(key: &[u8]) -> bool {
    RecordKind::of_row(key) == Some(RecordKind::Permanent)
}

/// Returns the version after which a snapshot should begin: before the batch with the latest
/// permanent record, or else before the latest batch. `None` stands for all rows.
pub(super) fn base(rows: &StoredRows) -> Result<Option<u64>, Error> {
    let batches = rows.transaction.open_table(BATCHES)?;
    let (mut versions, mut searched, mut has_found) = (Vec::new(), 0, false);
    for batch in batches.range(0..)?.rev() {
        let (version, batch) = batch?;
        if has_found {
            return Ok(Some(version.value()));
        }
        versions.push(version.value());
        if searched >= SEARCHED_KEYS_MAX {
            break;
        }
        let keys = batch_keys(batch.value())?;
        has_found = keys.iter().any(|key| is_permanent(key));
        searched += keys.len().max(1);
    }
    let fallback = versions.get(1).or(versions.first());
    Ok(fallback.copied().filter(|_| !has_found))
}

/// Compares the completely staged snapshot with `rows`.
pub(super) fn compare(rows: &StoredRows) -> Result<Comparison, Error> {
    let transfer = read_transfer(&rows.transaction.open_table(META)?)?;
    let (Some(transfer), Some(applied)) = (transfer, rows.applied.at) else {
        return Ok(Comparison::Agrees);
    };
    // An older snapshot is not installed.
    if transfer.snapshot.at.index <= applied.index {
        return Ok(Comparison::Agrees);
    }
    let base = base(rows)?.unwrap_or(0);
    let differs = has_foreign_record(rows, base, applied.index)?
        || (transfer.snapshot.is_full && !has_staged_all(rows)?);
    Ok(if differs {
        Comparison::Differs
    } else if has_staged_since(rows, base)? {
        Comparison::Agrees
    } else {
        Comparison::NeedsAllRows
    })
}

/// Returns whether the snapshot has a record after `base` that this state should have but has not,
/// or has decided differently.
fn has_foreign_record(rows: &StoredRows, base: u64, applied: u64) -> Result<bool, Error> {
    let staged = rows.transaction.open_table(INCOMING)?;
    let keys = RecordKind::row_keys();
    for row in staged.range(keys.start.as_slice()..keys.end.as_slice())? {
        let (key, stored) = row?;
        let (key, stored) = (key.value(), stored.value());
        // An empty value is a tombstone.
        if stored.is_empty() {
            continue;
        }
        let (changed_at, theirs) = split_row(stored)?;
        if changed_at <= base {
            continue;
        }
        let is_known = decided_at(theirs).is_ok_and(|version| version.as_u64() <= applied);
        if !is_known && (!is_permanent(key) || rows.is_absent(key)) {
            continue;
        }
        if rows.get(key)?.map_or(is_known, |(_, own)| own != theirs) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether the snapshot has every permanent record of this state.
fn has_staged_all(rows: &StoredRows) -> Result<bool, Error> {
    let staged = rows.transaction.open_table(INCOMING)?;
    let is_staged = |key: &[u8], own: &[u8]| match staged.get(key)? {
        Some(stored) => Ok(split_row(stored.value())?.1 == own),
        None => Ok(false),
    };
    let (keys, mut result) = (RecordKind::row_keys(), Ok(true));
    let mut next = Some(keys.start);
    while let Some(start) = next.take() {
        rows.scan(&start, Some(&keys.end), &mut |key, _, own| {
            if !is_permanent(key) {
                // An expiring map may have millions of entries, which prove nothing.
                next = Some(RecordKind::after_group_of(key));
                return false;
            }
            result = is_staged(key, own);
            matches!(result, Ok(true))
        })?;
    }
    result
}

/// Returns whether the snapshot has a row for each permanent record that was decided after `base`.
fn has_staged_since(rows: &StoredRows, base: u64) -> Result<bool, Error> {
    let staged = rows.transaction.open_table(INCOMING)?;
    for batch in rows.transaction.open_table(BATCHES)?.range(base + 1..)? {
        for key in batch_keys(batch?.1.value())? {
            if is_permanent(&key) && staged.get(key.as_slice())?.is_none() {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
