//! The text format of a history: one line per operation.
//!
//! ```text
//! 1..4 client 1 cell 0 claim 10: won at 3
//! 2..5 client 2 cell 0 write 20: acknowledged at 4
//! 3.. client 3 cell 0 get_or_init 30: unclear
//! 6..6 client 2 cell 0 read: saw 10 at 4
//! ```

use std::collections::BTreeMap;
use std::fmt;

use super::history::History;
use super::operation::{Call, Operation, Outcome};

/// Error returned by [`History::from_lines`] for a malformed line.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not a valid operation of a history: {text:?}")]
pub struct LineError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The text of the line.
    pub text: String,
}

debug_is_display!(LineError);

impl History {
    /// Formats the history with one line per operation, in the order of recording.
    pub fn to_lines(&self) -> String {
        self.to_string()
    }

    /// Parses the output of [`to_lines`](Self::to_lines), or a log of individual
    /// [`line`](Self::line)s.
    ///
    /// A finished operation replaces the line that was written at its invocation. Text after the
    /// last newline is a torn write of a recorder that died, and is ignored: either the call had
    /// not been made yet, or its invocation is on an earlier line.
    ///
    /// # Errors
    ///
    /// Returns a [`LineError`] for the first malformed line.
    pub fn from_lines(lines: &str) -> Result<Self, LineError> {
        let mut history = Self::new();
        // The calls whose invocation has been read, but whose response has not.
        let mut unfinished = BTreeMap::new();

        for (index, line) in lines.split_inclusive('\n').enumerate() {
            let Some(text) = line.strip_suffix('\n') else {
                break;
            };
            let operation = parse_canonical(text).ok_or_else(|| LineError {
                line: index + 1,
                text: text.to_owned(),
            })?;

            let Operation {
                client,
                cell,
                call,
                invoked,
                returned,
            } = operation;
            let key = (invoked, client, cell, call);

            match returned {
                None => {
                    unfinished.insert(key, history.add(operation));
                }
                Some((at, outcome)) => match unfinished.remove(&key) {
                    Some(op) => history.finish_at(at, op, outcome),
                    None => {
                        history.add(operation);
                    }
                },
            }
        }

        Ok(history)
    }
}

/// Prints one line per operation.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.operations
            .iter()
            .try_for_each(|operation| writeln!(f, "{operation}"))
    }
}

/// Prints one line per operation.
impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..", self.invoked)?;
        if let Some((at, _)) = self.returned {
            write!(f, "{at}")?;
        }

        write!(f, " client {} cell {} ", self.client, self.cell)?;
        match self.call {
            Call::Write(value) => write!(f, "write {value}")?,
            Call::Claim(value) => write!(f, "claim {value}")?,
            Call::GetOrInit(value) => write!(f, "get_or_init {value}")?,
            Call::Read => write!(f, "read")?,
            Call::ReadLinearizable => write!(f, "read_linearizable")?,
            Call::Wait => write!(f, "wait")?,
        }

        match self.outcome() {
            Outcome::Acknowledged { version } => write!(f, ": acknowledged at {version}"),
            Outcome::Won { version } => write!(f, ": won at {version}"),
            Outcome::Lost { winner } => write!(f, ": lost to {winner}"),
            Outcome::Saw {
                value: Some(value),
                version,
            } => write!(f, ": saw {value} at {version}"),
            Outcome::Saw {
                value: None,
                version,
            } => write!(f, ": saw nothing at {version}"),
            Outcome::Unclear => write!(f, ": unclear"),
        }
    }
}

/// Parses a line, accepting only the canonical form. This rejects `+7`, `007`, and an outcome
/// without a return time.
fn parse_canonical(line: &str) -> Option<Operation> {
    parse(line).filter(|operation| operation.to_string() == line)
}

fn parse(text: &str) -> Option<Operation> {
    let (invocation, response) = text.split_once(": ")?;
    let invocation: Vec<&str> = invocation.split(' ').collect();
    let [times, "client", client, "cell", cell, call @ ..] = invocation.as_slice() else {
        return None;
    };

    let (invoked, at) = times.split_once("..")?;
    let outcome = parse_outcome(response)?;
    Some(Operation {
        client: client.parse().ok()?,
        cell: cell.parse().ok()?,
        call: parse_call(call)?,
        invoked: invoked.parse().ok()?,
        returned: match at {
            "" => None,
            at => Some((at.parse().ok()?, outcome)),
        },
    })
}

fn parse_call(words: &[&str]) -> Option<Call> {
    match words {
        ["write", value] => Some(Call::Write(value.parse().ok()?)),
        ["claim", value] => Some(Call::Claim(value.parse().ok()?)),
        ["get_or_init", value] => Some(Call::GetOrInit(value.parse().ok()?)),
        ["read"] => Some(Call::Read),
        ["read_linearizable"] => Some(Call::ReadLinearizable),
        ["wait"] => Some(Call::Wait),
        _ => None,
    }
}

fn parse_outcome(text: &str) -> Option<Outcome> {
    let words: Vec<&str> = text.split(' ').collect();
    match words.as_slice() {
        ["acknowledged", "at", version] => Some(Outcome::Acknowledged {
            version: version.parse().ok()?,
        }),
        ["won", "at", version] => Some(Outcome::Won {
            version: version.parse().ok()?,
        }),
        ["lost", "to", winner] => Some(Outcome::Lost {
            winner: winner.parse().ok()?,
        }),
        ["saw", value, "at", version] => Some(Outcome::Saw {
            value: match *value {
                "nothing" => None,
                value => Some(value.parse().ok()?),
            },
            version: version.parse().ok()?,
        }),
        ["unclear"] => Some(Outcome::Unclear),
        _ => None,
    }
}
