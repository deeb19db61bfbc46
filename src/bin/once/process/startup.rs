//! Startup shared by `once run` and `once lock`, which catch signals to forward them to their
//! command.

use super::child::Signals;
use crate::args::CommonArgs;
use crate::error::CliError;
use crate::store::{TaskStore, load_ticket};

/// Starts catching signals and opens the store. A signal that arrives meanwhile aborts the
/// connection attempt.
pub(crate) async fn open_store(
    name: &str,
    common: &CommonArgs,
) -> Result<(TaskStore, Signals), CliError> {
    // Read the ticket before catching signals: if its file is a pipe, the read blocks this thread
    // and must remain interruptible.
    let ticket = load_ticket(common)?;
    let mut signals = Signals::catch()?;

    let store = tokio::select! {
        biased;
        store = TaskStore::open_with(ticket, common) => store?,
        signal = signals.next() => {
            return Err(CliError::interrupted(signal, name, "while connecting to the cluster"));
        }
    };
    Ok((store, signals))
}
