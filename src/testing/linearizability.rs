//! A linear-time linearizability check for one write-once cell.
//!
//! An operation takes effect at a linearization point between its invocation and its return. An
//! indeterminate one takes effect at any time after its invocation, or never. A write-once cell
//! changes only once, at the time *d* of its decision. All other points can be chosen freely on the
//! correct side of *d*, because no other operation changes the state. A history is therefore
//! linearizable exactly if some *d* leaves each operation a point on its side. Proposed values are
//! unique, so each operation's side is known:
//!
//! * Before *d*: a completed linearizable read that found the cell empty. This is possible exactly
//!   if it was invoked before *d*.
//! * After *d*: every operation that reveals the value (a local or linearizable read, a wait, a
//!   lost claim), and an acknowledged write that did not win, because it would otherwise have
//!   decided the cell. This is possible exactly if it returned after *d*.
//! * At *d*: the winner, which was invoked before *d* and, if it returned, did so after *d*.
//! * On either side: an empty local read, which may be stale, and indeterminate operations. An
//!   indeterminate write changes nothing, whether it takes effect after *d* or never.
//!
//! Hence *d* exists exactly if the latest invocation among the winner and the operations before *d*
//! is not after the earliest return among the winner and the operations after *d*. It remains to
//! identify the winner.
//!
//! *If a value was observed,* agreement and validity, which are checked first, imply that it is the
//! only one and that one call proposed it. That call is the winner. Had it lost or seen another
//! value, or had another call won, agreement would be violated.
//!
//! *If no value was observed,* no call won or lost, all completed proposals are acknowledged
//! writes, and any proposal may be the winner. If none is acknowledged, let *d* be after all
//! operations. Otherwise choose the acknowledged write that returned first, which was invoked
//! before the earliest return because that return is its own. An early enough winner therefore
//! always exists, and only empty reads bound *d* from below.
//!
//! Equal times imply no order, because the operations may have overlapped.

use super::cell::CellHistory;
use super::operation::Operation;
use super::violation::Violation;

/// Returns the earliest-returning operation that shows the cell to be decided, and its return time.
pub(super) fn first_decided<'a>(cell: &CellHistory<'a>) -> Option<(&'a Operation, u64)> {
    cell.iter()
        .filter_map(|op| Some((op, op.decided_by()?)))
        .min_by_key(|&(_, at)| at)
}

/// Returns the last-invoked linearizable read that found the cell empty.
pub(super) fn last_empty<'a>(cell: &CellHistory<'a>) -> Option<&'a Operation> {
    cell.iter()
        .filter(|op| op.found_empty())
        .max_by_key(|op| op.invoked)
}

/// Checks that a decision time *d* exists. Assumes that validity and agreement hold.
pub(super) fn check_linearizability(cell: &CellHistory) -> Result<(), Violation> {
    let Some((decided, decided_by)) = first_decided(cell) else {
        return Ok(());
    };
    let violation = |reason, late: &Operation| Violation::Linearizability {
        cell: cell.number,
        decided: decided.to_string(),
        why: reason,
        late: late.to_string(),
    };

    if let Some(empty) = last_empty(cell).filter(|op| op.invoked > decided_by) {
        return Err(violation("it was found empty later by", empty));
    }

    let winner = cell.value().and_then(|(_, value)| cell.proposer(value));
    if let Some(winner) = winner.filter(|op| op.invoked > decided_by) {
        return Err(violation("its value was proposed later by", winner));
    }

    Ok(())
}
