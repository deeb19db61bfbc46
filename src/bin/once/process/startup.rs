//! The start of `once run` and `once lock`, which catch signals to pass them on to their command.

use super::child::Signals;
use crate::args::Common;
use crate::error::{Problem, of_signal};
use crate::store::{TaskStore, ticket};

/// Starts catching signals and opens the store. A signal that arrives meanwhile ends the attempt.
pub(crate) async fn open_store(
    name: &str,
    common: &Common,
) -> Result<(TaskStore, Signals), Problem> {
    // Reading blocks this thread if the ticket file is a pipe, so it comes before signals are caught.
    let ticket = ticket(common)?;
    let mut signals = Signals::catch()?;
    let store = tokio::select! {
        biased;
        store = TaskStore::open_with(ticket, common) => store?,
        signal = signals.next() => {
            let message = format!("{name}: ended by {signal} while connecting to the cluster");
            return Err(Problem::new(of_signal(signal as i32), message));
        }
    };
    Ok((store, signals))
}
