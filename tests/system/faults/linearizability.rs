//! A second linearizability checker: the algorithm of Jepsen's Knossos and of porcupine, from the
//! crate `todc-utils`. It knows only the specification of a write-once cell.

use std::collections::{BTreeMap, HashSet};

use raft_once::testing::History;
use todc_utils::{Action, Specification, WGLChecker};

/// The sequential specification of a cell.
struct Cell;

/// An operation and its result.
#[derive(Debug, Clone, Copy)]
enum Done {
    /// The value wins if it is the first one. The result is unknown.
    Proposed(u64),
    /// The value was the first one.
    Won(u64),
    /// The cell had this value, or nothing.
    Saw(Option<u64>),
    /// The value counts if it is the first one. Then the cell had the second one.
    ProposedAndSaw(u64, u64),
}

impl Specification for Cell {
    type State = Option<u64>;
    type Operation = Done;

    fn init() -> Option<u64> {
        None
    }

    fn apply(done: &Done, cell: &Option<u64>) -> (bool, Option<u64>) {
        match *done {
            Done::Proposed(value) => (true, cell.or(Some(value))),
            Done::Won(value) => (cell.is_none(), Some(value)),
            Done::Saw(value) => (*cell == value, *cell),
            Done::ProposedAndSaw(value, seen) => {
                let now = cell.or(Some(value));
                (now == Some(seen), now)
            }
        }
    }
}

/// An operation with its start and end. One without a response never ends.
type Timed = (u64, u64, Done);

/// Returns how many cells were checked, or the operations of a cell that is not linearizable.
pub fn check_linearizable(history: &History) -> Result<usize, String> {
    let mut cells: BTreeMap<&str, Vec<(&str, Timed)>> = BTreeMap::new();
    let lines = history.to_lines();
    for line in lines.lines() {
        let (cell, done) = parse(line).ok_or_else(|| format!("cannot parse {line}"))?;
        if let Some(done) = done {
            cells.entry(cell).or_default().push((line, done));
        }
    }
    for operations in cells.values() {
        if !is_linearizable(operations.iter().map(|(_, timed)| *timed).collect()) {
            let lines: Vec<_> = operations.iter().map(|(line, _)| *line).collect();
            return Err(format!("not linearizable:\n{}", lines.join("\n")));
        }
    }
    Ok(cells.len())
}

fn is_linearizable(mut operations: Vec<Timed>) -> bool {
    let seen: HashSet<u64> = operations
        .iter()
        .filter_map(|(_, _, done)| match *done {
            Done::Won(value) | Done::Saw(Some(value)) => Some(value),
            Done::ProposedAndSaw(_, value) => Some(value),
            _ => None,
        })
        .collect();
    // What never ended, and was never seen, may come after all others. The search is short without
    // it.
    operations.retain(|(_, ended, done)| {
        !matches!(done, Done::Proposed(value) if *ended == u64::MAX && !seen.contains(value))
    });
    let mut actions: Vec<(u64, bool, usize, Done)> = Vec::new();
    for (number, (began, ended, done)) in operations.into_iter().enumerate() {
        actions.push((began, false, number, done));
        actions.push((ended, true, number, done));
    }
    // What ends when another one begins overlaps it.
    actions.sort_by_key(|(at, is_end, number, _)| (*at, *is_end, *number));
    let actions = actions.into_iter().map(|(_, is_end, number, done)| {
        let action = if is_end {
            Action::Response(done)
        } else {
            Action::Call(done)
        };
        (number, action)
    });
    let actions: Vec<_> = actions.collect();
    actions.is_empty()
        || WGLChecker::<Cell>::is_linearizable(todc_utils::History::from_actions(actions))
}

/// Parses the cell and the operation of a line. The operation is `None` if it constrains nothing: a
/// local read may miss a value that other nodes know.
fn parse(line: &str) -> Option<(&str, Option<Timed>)> {
    let words: Vec<&str> = line
        .split([' ', ':'])
        .filter(|word| !word.is_empty())
        .collect();
    let [times, "client", _, "cell", cell, rest @ ..] = words.as_slice() else {
        return None;
    };
    let (began, ended) = times.split_once("..")?;
    let number = |text: &str| text.parse::<u64>().ok();
    let done = match rest {
        ["write" | "claim" | "get_or_init", value, "unclear"] => Done::Proposed(number(value)?),
        [_, "unclear"] | ["read", "saw", "nothing", ..] => return Some((cell, None)),
        ["write", value, "acknowledged", ..] => Done::Proposed(number(value)?),
        ["claim", value, "won", ..] => Done::Won(number(value)?),
        ["claim", _, "lost", "to", winner] => Done::Saw(Some(number(winner)?)),
        ["get_or_init", value, "saw", seen, ..] => {
            Done::ProposedAndSaw(number(value)?, number(seen)?)
        }
        [_, "saw", "nothing", ..] => Done::Saw(None),
        [_, "saw", value, ..] => Done::Saw(Some(number(value)?)),
        _ => return None,
    };
    let is_unclear = rest.last() == Some(&"unclear");
    let ended = if is_unclear { u64::MAX } else { number(ended)? };
    Some((cell, Some((number(began)?, ended, done))))
}

fn verdict(lines: &str) -> Result<usize, String> {
    check_linearizable(&History::from_lines(lines).expect("these are operations"))
}

#[apply(test_case!)]
fn checker_accepts_one_value_and_refuses_two() {
    let begins =
        "1.. client 1 cell 0 write 10: unclear\n2..5 client 2 cell 0 claim 20: lost to 10\n";
    let sees = |what: &str| format!("{begins}6..7 client 3 cell 0 read_linearizable: saw {what}\n");
    assert_eq!(verdict(&sees("10 at 3")), Ok(1));
    assert!(verdict(&sees("20 at 3")).is_err());
    assert!(verdict(&sees("nothing at 3")).is_err());
    let two_winners =
        "1..2 client 1 cell 0 claim 10: won at 1\n1..2 client 2 cell 0 claim 20: won at 2\n";
    assert!(verdict(two_winners).is_err());
    let late = "1..2 client 1 cell 0 write 10: acknowledged at 1\n3..4 client 2 cell 0 get_or_init 20: saw 20 at 2\n";
    assert!(verdict(late).is_err());
}
