//! Task names as arguments, which may have the form `once/NAME` that `once list -o name` prints.
//!
//! A task may also really be named `once/NAME`, so the prefix is removed only if that selects an
//! existing task and the full argument does not. Subcommands that create a task or wait for its
//! creation take the argument literally: otherwise `once run once/x` would be skipped after `x`
//! ran.

use std::cmp::Reverse;
use std::time::Duration;

use raft_once::internal::check_name;
use tokio::time::{sleep, timeout};

use crate::error::{CliError, UNAVAILABLE};
use crate::output::console;
use crate::store::TaskStore;
use crate::store::cluster::RETRY_BACKOFF;

pub(super) const PREFIX: &str = "once/";

/// How long the lookup for a warning may delay a subcommand.
const WARNING_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the name of the task that an argument refers to.
pub(super) async fn resolve(store: &TaskStore, argument: &str) -> Result<String, CliError> {
    resolve_among(store, argument, &[]).await
}

/// Warns if `once/NAME`, taken literally, is about to create a second task beside the existing task
/// `NAME`.
pub(super) async fn warn_if_prefixed(store: &TaskStore, argument: &str) {
    // Without a quorum, the subcommand reports the outage itself.
    if let Ok(Ok(listed)) = timeout(WARNING_TIMEOUT, resolve(store, argument)).await
        && listed != argument
    {
        let text = format!(
            "{argument} is a new task here, not the listed task {listed}: omit {PREFIX} to use \
             that one"
        );
        console::note(text);
    }
}

/// Resolves an argument for a subcommand that keeps waiting while there is no quorum.
pub(super) async fn resolve_through_outage(
    store: &TaskStore,
    argument: &str,
) -> Result<String, CliError> {
    loop {
        match resolve(store, argument).await {
            Err(error) if error.code == UNAVAILABLE && !store.is_permanently_unavailable() => {
                sleep(RETRY_BACKOFF).await;
            }
            resolved => return resolved,
        }
    }
}

/// Returns the names of the tasks that the arguments refer to, in the same order.
///
/// If the tasks `x` and `once/x` both exist, they are listed as `once/x` and `once/once/x`. Longer
/// arguments are resolved first, so that together these two refer to both tasks.
pub(super) async fn resolve_all(
    store: &TaskStore,
    arguments: &[String],
) -> Result<Vec<String>, CliError> {
    let mut names = arguments.to_vec();
    let mut longest_first: Vec<_> = names.iter_mut().collect();
    longest_first.sort_by_key(|argument| Reverse(argument.len()));

    let mut taken = Vec::new();
    for argument in longest_first {
        let name = resolve_among(store, argument, &taken).await?;
        if name != *argument && name.starts_with(PREFIX) {
            taken.push(name.clone());
        }
        *argument = name;
    }
    Ok(names)
}

/// Resolves one argument. `taken` lists the tasks that other arguments refer to with a prefix.
async fn resolve_among(
    store: &TaskStore,
    argument: &str,
    taken: &[String],
) -> Result<String, CliError> {
    let Some(stripped) = argument.strip_prefix(PREFIX) else {
        return Ok(argument.into());
    };

    let is_literal = !taken.iter().any(|name| name == argument) && exists(store, argument).await?;
    let is_stripped = !is_literal && exists(store, stripped).await?;
    Ok(if is_stripped { stripped } else { argument }.into())
}

async fn exists(store: &TaskStore, name: &str) -> Result<bool, CliError> {
    // An argument with the prefix can exceed the limit on names, and then names no task.
    Ok(check_name(name).is_ok() && store.status(name).await?.is_some())
}
