//! The reference checker: todc-utils' search of all interleavings, the algorithm of Knossos, with a
//! sequential specification of our calls.
//!
//! Each operation is its own process, so only real time orders them. At equal times invocations sort
//! first, which makes the operations concurrent.

use todc_utils::{Action, History, Specification, WGLChecker};

use super::super::operation::{Call, Operation, Outcome};

/// The sequential specification of a cell, ignoring versions.
struct Cell;

impl Specification for Cell {
    type State = Option<u64>;
    type Operation = (Call, Outcome);

    fn init() -> Option<u64> {
        None
    }

    fn apply(&(call, outcome): &(Call, Outcome), &before: &Option<u64>) -> (bool, Option<u64>) {
        let after = before.or(call.proposes());
        let is_valid = match (call, outcome) {
            (_, Outcome::Unclear) | (Call::Write(_), Outcome::Acknowledged { .. }) => true,
            (Call::Claim(_) | Call::GetOrInit(_), Outcome::Won { .. }) => before.is_none(),
            (Call::Claim(_), Outcome::Lost { winner }) => before == Some(winner),
            (Call::GetOrInit(own), Outcome::Saw { value, .. }) if value != Some(own) => {
                return (before == value, before);
            }
            (
                Call::GetOrInit(_) | Call::Read | Call::ReadLinearizable | Call::Wait,
                Outcome::Saw { value, .. },
            ) => after == value,
            _ => false,
        };
        (is_valid, after)
    }
}

/// Returns whether a well-formed history is linearizable.
pub(super) fn is_linearizable(operations: &[Operation]) -> bool {
    let mut events = vec![];
    for (process, op) in operations.iter().enumerate() {
        let done = (op.call, op.outcome());
        // An empty local read may be stale.
        if matches!(done, (Call::Read, Outcome::Saw { value: None, .. })) {
            continue;
        }

        // An indeterminate operation can take effect at any later time, also after all others.
        let returned = match op.returned {
            Some((at, outcome)) if outcome != Outcome::Unclear => at,
            _ => u64::MAX,
        };
        events.push(((op.invoked, false), process, Action::Call(done)));
        events.push(((returned, true), process, Action::Response(done)));
    }

    events.sort_by_key(|(time, ..)| *time);
    let actions = events
        .into_iter()
        .map(|(_, process, action)| (process, action));
    let actions: Vec<_> = actions.collect();
    actions.is_empty() || WGLChecker::<Cell>::is_linearizable(History::from_actions(actions))
}
