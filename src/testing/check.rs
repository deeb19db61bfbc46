//! Checks a history against the guarantees of a write-once cell. Linearizability is compositional,
//! so each cell is checked separately.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::ops::AddAssign;

use super::cell::CellHistory;
use super::linearizability::{self, check_linearizability};
use super::operation::{Call, Operation, Outcome};
use super::versions::check_versions;
use super::violation::Violation;

/// Counts of what a check covered. Assert minimums on them, because a nearly empty history passes
/// trivially.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Checked {
    /// The number of calls, excluding local reads.
    pub operations: u64,
    /// The number of local reads.
    pub observations: u64,
    /// The number of acknowledged writes.
    pub acknowledged: u64,
    /// The number of calls with an indeterminate outcome.
    pub unclear: u64,
    /// The number of calls that won.
    pub won: u64,
    /// The number of claims that lost.
    pub lost: u64,
    /// The number of cells in the history.
    pub cells: u64,
    /// The number of cells that a client saw decided.
    pub cells_decided: u64,
}

impl AddAssign for Checked {
    fn add_assign(&mut self, other: Self) {
        self.operations += other.operations;
        self.observations += other.observations;
        self.acknowledged += other.acknowledged;
        self.unclear += other.unclear;
        self.won += other.won;
        self.lost += other.lost;
        self.cells += other.cells;
        self.cells_decided += other.cells_decided;
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} operations ({} writes acknowledged, {} won, {} lost, {} unclear) and {} local \
             reads on {} cells, {} of them decided",
            self.operations,
            self.acknowledged,
            self.won,
            self.lost,
            self.unclear,
            self.observations,
            self.cells,
            self.cells_decided
        )
    }
}

pub(super) fn check(operations: &[Operation]) -> Result<Checked, Violation> {
    let mut checked = Checked::default();
    for cell in CellHistory::split(operations) {
        check_well_formed(&cell)?;
        check_values(&cell)?;
        check_stability(&cell)?;
        check_versions(&cell)?;
        count(&cell, &mut checked);
    }
    Ok(checked)
}

/// Checks the observed values and their timing. Together these checks are exactly linearizability;
/// they are separate so that a violation names the guarantee that broke.
pub(super) fn check_values(cell: &CellHistory) -> Result<(), Violation> {
    check_winners(cell)?;
    check_validity(cell)?;
    check_agreement(cell)?;
    check_linearizability(cell)
}

/// Checks that the history could have been recorded from real calls on a handle.
fn check_well_formed(cell: &CellHistory) -> Result<(), Violation> {
    let mut proposed = HashSet::new();
    for op in cell.iter() {
        let malformed = |reason| Violation::Malformed {
            cell: cell.number,
            what: reason,
            operation: op.to_string(),
        };

        if op.returned.is_some_and(|(at, _)| at < op.invoked) {
            return Err(malformed("it ended before it began"));
        }
        if !is_possible_outcome(op.call, op.outcome()) {
            return Err(malformed("this call has no such outcome"));
        }

        if let Some(value) = op.call.proposes() {
            let is_new = proposed.insert(value);
            if !is_new {
                return Err(malformed("another call has proposed the same value"));
            }
        }
    }

    Ok(())
}

fn is_possible_outcome(call: Call, outcome: Outcome) -> bool {
    match (call, outcome) {
        (_, Outcome::Unclear) => true,
        (Call::Write(_), outcome) => matches!(outcome, Outcome::Acknowledged { .. }),
        (Call::Claim(_), outcome) => {
            matches!(outcome, Outcome::Won { .. } | Outcome::Lost { .. })
        }
        (Call::GetOrInit(_), Outcome::Won { .. }) => true,
        (Call::Read | Call::ReadLinearizable, outcome) => matches!(outcome, Outcome::Saw { .. }),
        // These return only once there is a value.
        (Call::GetOrInit(_) | Call::Wait, outcome) => {
            matches!(outcome, Outcome::Saw { value: Some(_), .. })
        }
    }
}

/// Checks that at most one call won, and that no claim lost to its own value.
fn check_winners(cell: &CellHistory) -> Result<(), Violation> {
    let mut winning_op: Option<&Operation> = None;
    for op in cell.iter() {
        // The operation that conflicts with this one: an earlier winner, or the claim itself.
        let conflict = match op.outcome() {
            Outcome::Won { .. } => winning_op.replace(op),
            Outcome::Lost { winner } if op.call.proposes() == Some(winner) => Some(op),
            _ => None,
        };
        if let Some(first) = conflict {
            return Err(Violation::Winners {
                cell: cell.number,
                one: first.to_string(),
                other: op.to_string(),
            });
        }
    }
    Ok(())
}

/// Checks that every observed value had already been proposed for this cell.
fn check_validity(cell: &CellHistory) -> Result<(), Violation> {
    let proposed_at: HashMap<u64, u64> = cell
        .iter()
        .filter_map(|op| Some((op.call.proposes()?, op.invoked)))
        .collect();

    for op in cell.iter() {
        let (Some(value), Some(ended)) = (op.observed_value(), op.ended()) else {
            continue;
        };
        if proposed_at
            .get(&value)
            .is_none_or(|&invoked| invoked > ended)
        {
            return Err(Violation::Validity {
                cell: cell.number,
                value,
                seen: op.to_string(),
            });
        }
    }

    Ok(())
}

/// Checks that all observed values are equal.
fn check_agreement(cell: &CellHistory) -> Result<(), Violation> {
    let Some((first, value)) = cell.value() else {
        return Ok(());
    };

    let disagreeing = cell.iter().find(|op| {
        op.observed_value()
            .is_some_and(|observed| observed != value)
    });
    match disagreeing {
        None => Ok(()),
        Some(other) => Err(Violation::Agreement {
            cell: cell.number,
            one: first.to_string(),
            other: other.to_string(),
        }),
    }
}

/// Checks that a handle that has seen its cell decided never finds it empty again, even in a local
/// read. Reads through other handles are covered by `check_linearizability`.
fn check_stability(cell: &CellHistory) -> Result<(), Violation> {
    // For each client, find the earliest-returning operation that shows the cell to be decided.
    let mut first_decided = BTreeMap::<u32, &Operation>::new();
    for op in cell.iter().filter(|op| op.decided_by().is_some()) {
        let first = first_decided.entry(op.client).or_insert(op);
        if op.decided_by() < first.decided_by() {
            *first = op;
        }
    }

    for op in cell.iter() {
        if !matches!(op.outcome(), Outcome::Saw { value: None, .. }) {
            continue;
        }
        let Some(earlier) = first_decided.get(&op.client) else {
            continue;
        };

        let had_seen_decision = earlier
            .decided_by()
            .is_some_and(|decided_at| decided_at < op.invoked);
        if had_seen_decision {
            return Err(Violation::Stability {
                cell: cell.number,
                knew: earlier.to_string(),
                empty: op.to_string(),
            });
        }
    }

    Ok(())
}

fn count(cell: &CellHistory, checked: &mut Checked) {
    checked.cells += 1;
    if linearizability::first_decided(cell).is_some() {
        checked.cells_decided += 1;
    }

    for op in cell.iter() {
        match op.call {
            Call::Read => checked.observations += 1,
            _ => checked.operations += 1,
        }
        match op.outcome() {
            Outcome::Acknowledged { .. } => checked.acknowledged += 1,
            Outcome::Won { .. } => checked.won += 1,
            Outcome::Lost { .. } => checked.lost += 1,
            Outcome::Unclear => checked.unclear += 1,
            Outcome::Saw { .. } => {}
        }
    }
}
