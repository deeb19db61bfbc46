//! Two reference checkers that search all interleavings with stateright's `LinearizabilityTester`:
//! one with a sequential specification of our calls, and one with stateright's own write-once
//! register.
//!
//! Each operation is its own thread, so only real time orders them. At equal times invocations sort
//! first, which makes the operations concurrent.

use stateright::semantics::write_once_register::{WORegister, WORegisterOp, WORegisterRet};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use super::super::operation::{Call, Operation, Outcome};

/// Returns the invocations and returns in time order, as `(time, is_return, index)`. Empty local
/// reads are omitted, because they may be stale.
fn events(operations: &[Operation]) -> Vec<(u64, bool, usize)> {
    let mut events = vec![];
    for (index, op) in operations.iter().enumerate() {
        let is_stale =
            op.call == Call::Read && matches!(op.outcome(), Outcome::Saw { value: None, .. });
        if is_stale {
            continue;
        }
        events.push((op.invoked, false, index));
        if let Some((at, _)) = op
            .returned
            .filter(|(_, outcome)| *outcome != Outcome::Unclear)
        {
            events.push((at, true, index));
        }
    }
    events.sort_unstable();
    events
}

/// The sequential specification of a cell, ignoring versions.
#[derive(Clone, Debug)]
struct OnceCell(Option<u64>);

#[derive(Clone, Debug, PartialEq)]
enum Return {
    Acknowledged,
    Won,
    Lost(u64),
    Saw(Option<u64>),
}

impl SequentialSpec for OnceCell {
    type Op = Call;
    type Ret = Return;

    /// Applies an operation that never returned, so only its effect matters.
    fn invoke(&mut self, call: &Call) -> Return {
        if let Some(value) = call.proposes() {
            self.0.get_or_insert(value);
        }
        Return::Saw(self.0)
    }

    fn is_valid_step(&mut self, call: &Call, returned: &Return) -> bool {
        let before = self.0;
        match (*call, returned) {
            (Call::Write(value), Return::Acknowledged) => {
                self.0.get_or_insert(value);
                true
            }
            (Call::Claim(value) | Call::GetOrInit(value), Return::Won) => {
                self.0 = Some(value);
                before.is_none()
            }
            (Call::Claim(_), Return::Lost(winner)) => before == Some(*winner),
            (Call::GetOrInit(value), Return::Saw(seen)) => {
                if *seen == Some(value) {
                    self.0.get_or_insert(value);
                }
                self.0 == *seen
            }
            (Call::Read | Call::ReadLinearizable | Call::Wait, Return::Saw(seen)) => {
                before == *seen
            }
            _ => false,
        }
    }
}

/// Returns whether a well-formed history is linearizable under our specification.
pub(super) fn check_with_cell_spec(operations: &[Operation]) -> bool {
    let mut tester = LinearizabilityTester::new(OnceCell(None));
    for (_, is_return, index) in events(operations) {
        let op = &operations[index];
        let result = if is_return {
            let returned = match op.outcome() {
                Outcome::Acknowledged { .. } => Return::Acknowledged,
                Outcome::Won { .. } => Return::Won,
                Outcome::Lost { winner } => Return::Lost(winner),
                Outcome::Saw { value, .. } => Return::Saw(value),
                Outcome::Unclear => unreachable!("an indeterminate operation has no return event"),
            };
            tester.on_return(index, returned)
        } else {
            tester.on_invoke(index, op.call)
        };
        result.unwrap();
    }
    tester.is_consistent()
}

/// Returns whether a history is linearizable as stateright's write-once register. That register
/// reports whether each write won, which `Acknowledged` does not, so each acknowledged write is
/// tried as the winner, and also none.
pub(super) fn check_with_wo_register(operations: &[Operation]) -> bool {
    let acknowledged = operations
        .iter()
        .enumerate()
        .filter(|(_, op)| matches!(op.outcome(), Outcome::Acknowledged { .. }))
        .map(|(index, _)| Some(index));
    std::iter::once(None)
        .chain(acknowledged)
        .any(|winner| check_with_winner(operations, winner))
}

fn check_with_winner(operations: &[Operation], winner: Option<usize>) -> bool {
    let mut tester = LinearizabilityTester::new(WORegister(None));
    for (_, is_return, index) in events(operations) {
        let op = &operations[index];
        let result = if is_return {
            match op.outcome() {
                Outcome::Acknowledged { .. } if winner == Some(index) => {
                    tester.on_return(index, WORegisterRet::WriteOk)
                }
                Outcome::Acknowledged { .. } => tester.on_return(index, WORegisterRet::WriteFail),
                Outcome::Won { .. } => tester.on_return(index, WORegisterRet::WriteOk),
                // Model a lost claim as a failed write followed by a read of the winner, both
                // before the claim returns.
                Outcome::Lost { winner } => tester
                    .on_return(index, WORegisterRet::WriteFail)
                    .and_then(|tester| tester.on_invoke(index, WORegisterOp::Read))
                    .and_then(|tester| {
                        tester.on_return(index, WORegisterRet::ReadOk(Some(winner)))
                    }),
                Outcome::Saw { value, .. } if is_write(op) => {
                    debug_assert_eq!(value, op.call.proposes());
                    tester.on_return(index, WORegisterRet::WriteOk)
                }
                Outcome::Saw { value, .. } => tester.on_return(index, WORegisterRet::ReadOk(value)),
                Outcome::Unclear => unreachable!("an indeterminate operation has no return event"),
            }
        } else {
            let call = match op.call.proposes() {
                Some(value) if is_write(op) => WORegisterOp::Write(value),
                _ => WORegisterOp::Read,
            };
            tester.on_invoke(index, call)
        };
        result.unwrap();
    }
    tester.is_consistent()
}

/// Returns whether `op` is modeled as a write: every proposal except a `get_or_init` that returned
/// another value.
fn is_write(op: &Operation) -> bool {
    match (op.call, op.outcome()) {
        (Call::GetOrInit(own), Outcome::Saw { value, .. }) => value == Some(own),
        (call, _) => call.proposes().is_some(),
    }
}
