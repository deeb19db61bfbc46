//! Checks the versions in a history. Versions are log indexes, which implies these rules:
//!
//! * Each write and claim is its own command, so no two have the same version.
//! * A returned version belongs to a committed command. A command that is invoked later is appended
//!   after it and has a greater version, on any node.
//! * A handle's version never decreases.
//! * A cell is decided by its first command. The winning version is therefore the smallest of all
//!   acknowledged commands, and no handle that has the value reports a smaller one. It is greater
//!   than any version that was committed before the winner, or an empty linearizable read, was
//!   invoked.
//!
//! A write is acknowledged at the version of one of its commands, not necessarily the first: if the
//! node retries a winning write whose response was lost, it returns a greater version than the
//! winning one. `Won` always carries the winning version.
//!
//! Two plausible rules do not hold. A local read may lag behind another handle. And right after an
//! empty read, a handle may report a version at which the cell is decided, because the value can
//! arrive in between.

use std::collections::{BTreeMap, HashMap};

use super::cell::CellHistory;
use super::linearizability::last_empty;
use super::operation::{Operation, Outcome};
use super::violation::Violation;

/// A version, and the operation that returned it.
type VersionedOp<'a> = (u64, &'a Operation);

pub(super) fn check_versions(cell: &CellHistory) -> Result<(), Violation> {
    check_unique(cell)?;
    check_monotonic(cell)?;
    check_decision_version(cell)
}

fn violation(
    cell: &CellHistory,
    rule: &'static str,
    earlier: &Operation,
    later: &Operation,
) -> Violation {
    Violation::Versions {
        cell: cell.number,
        rule,
        earlier: earlier.to_string(),
        later: later.to_string(),
    }
}

/// Checks that no two commands have the same version.
fn check_unique(cell: &CellHistory) -> Result<(), Violation> {
    let mut by_version = HashMap::<u64, &Operation>::new();
    for op in cell.iter().filter(|op| op.is_command()) {
        let Some(version) = op.version() else {
            continue;
        };
        if let Some(other) = by_version.insert(version, op) {
            let rule = "no two commands have one version";
            return Err(violation(cell, rule, other, op));
        }
    }
    Ok(())
}

/// Checks that a command's version exceeds every version returned before its invocation, and that
/// no handle's version decreases.
fn check_monotonic(cell: &CellHistory) -> Result<(), Violation> {
    // At equal times, sort invocations before returns so that the operations count as concurrent.
    let mut events = Vec::with_capacity(2 * cell.operations.len());
    for op in cell.iter() {
        if let (Some(version), Some(ended)) = (op.version(), op.ended()) {
            events.push((op.invoked, false, version, op));
            events.push((ended, true, version, op));
        }
    }
    events.sort_by_key(|&(time, is_return, ..)| (time, is_return));

    // Replay the events in order. Each return raises the highest version seen so far, and each
    // invocation is checked against it.
    let mut highest: Option<VersionedOp> = None;
    let mut highest_by_client = BTreeMap::<u32, VersionedOp>::new();
    for (_, is_return, version, op) in events {
        if is_return {
            if highest.is_none_or(|(previous, _)| previous < version) {
                highest = Some((version, op));
            }

            let previous = highest_by_client.entry(op.client).or_insert((version, op));
            if previous.0 < version {
                *previous = (version, op);
            }
        } else if op.is_command() {
            if let Some((_, before)) = highest.filter(|(previous, _)| *previous >= version) {
                let rule =
                    "a command has a greater version than any returned before it was invoked";
                return Err(violation(cell, rule, before, op));
            }
        } else if let Some((_, before)) = highest_by_client
            .get(&op.client)
            .filter(|(previous, _)| *previous > version)
        {
            let rule = "the version of a handle never decreases";
            return Err(violation(cell, rule, before, op));
        }
    }

    Ok(())
}

/// Checks that the lower and upper bounds on the winning version leave a possible value.
fn check_decision_version(cell: &CellHistory) -> Result<(), Violation> {
    let winner = cell.value().and_then(|(_, value)| cell.proposer(value));
    let Some((upper_bound, upper)) = decided_at_or_before(cell, winner) else {
        return Ok(());
    };

    // Version 0 is an empty log.
    if upper_bound == 0 {
        return Err(violation(cell, "no command is at 0", upper, upper));
    }

    let lower = decided_after(cell, winner);
    if let Some((_, lower)) = lower.filter(|(version, _)| *version >= upper_bound) {
        let rule = "the cell was not decided when this was committed";
        return Err(violation(cell, rule, lower, upper));
    }

    // `Won` carries the exact winning version.
    let won = winner.filter(|op| matches!(op.outcome(), Outcome::Won { .. }));
    if let Some(won) = won.filter(|op| op.version().is_some_and(|version| version > upper_bound)) {
        let rule = "the cell is decided by its first command";
        return Err(violation(cell, rule, won, upper));
    }

    Ok(())
}

/// Returns the exclusive lower bound on the winning version: the greatest version returned while
/// the cell was still undecided.
fn decided_after<'a>(
    cell: &CellHistory<'a>,
    winner: Option<&'a Operation>,
) -> Option<VersionedOp<'a>> {
    // The cell was undecided when the winner, or an empty linearizable read, was invoked.
    let undecided_at = winner
        .into_iter()
        .chain(last_empty(cell))
        .map(|op| op.invoked)
        .max()?;

    cell.iter()
        .filter(|op| op.ended().is_some_and(|ended| ended < undecided_at))
        .filter_map(|op| Some((op.version()?, op)))
        .max_by_key(|&(version, _)| version)
}

/// Returns the inclusive upper bound on the winning version.
fn decided_at_or_before<'a>(
    cell: &CellHistory<'a>,
    winner: Option<&'a Operation>,
) -> Option<VersionedOp<'a>> {
    cell.iter()
        .filter(|op| op.decided_by().is_some())
        .filter_map(|op| {
            // Any other command comes strictly after the winner's, which lowers the bound by one.
            let is_after_winner = op.is_command()
                && winner.is_some_and(|winner| winner.call.proposes() != op.call.proposes());
            let version = op.version()?;
            let bound = if is_after_winner {
                version.saturating_sub(1)
            } else {
                version
            };
            Some((bound, op))
        })
        .min_by_key(|&(version, _)| version)
}
