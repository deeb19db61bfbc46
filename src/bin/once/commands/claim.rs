//! `once claim` and `once finish`, between which a script does the work of a task itself.

use std::time::Duration;

use clap::Args;
use raft_once::internal::{REASON_BYTES_MAX, TaskClaim, TaskSpec, duration};
use raft_once::task::{ClaimId, Failure, Outcome, State};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::tasks::print_action;
use super::{run, task_names};
use crate::error::{CliError, ExitResult, RUNNING, describe_outcome};
use crate::local::ClaimHolder;
use crate::output::console;
use crate::store::TaskStore;
use crate::task_steps::new_claim_id;

/// Claim a task for a script, which does the work and then calls `once finish`.
///
/// Prefer `once run`, which does the same with fewer ways to fail.
///
/// If the claim succeeds, this prints the claim ID and exits with 0. Otherwise it exits with
/// another code, such as 1, 69, 75 or 79. `once` cannot detect that a script has died, so in a
/// cluster the task shows as abandoned 15 seconds after the claim, even if the script is still
/// working. This is harmless.
///
/// With local state, the task stays running until `once finish`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  if id=$(once claim db-init); then
    if run-migrations; then once finish db-init --claim \"$id\"
    else once finish db-init --claim \"$id\" --failed \"migrations failed\"; fi
  fi")]
pub(super) struct ClaimArgs {
    /// The name of the task.
    name: String,
    /// Expire the task this long after it ends.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    ttl: Option<Duration>,
}

/// Claims a task for a script, and prints the claim ID that `once finish` needs.
pub(super) async fn claim(store: &TaskStore, args: &ClaimArgs) -> ExitResult {
    let spec = TaskSpec {
        ttl_ms: args.ttl.map(|ttl| ttl.as_millis() as u64),
        ..TaskSpec::default()
    };
    store.check_durability()?;
    task_names::warn_if_prefixed(store, &args.name).await;
    warn_if_ttl_ignored(store, args).await?;

    let id = new_claim_id();
    let stop = CancellationToken::new();
    let claim = store
        .claim(&args.name, spec, ClaimHolder::Script, id, &stop)
        .await?;
    match claim {
        TaskClaim::Here(held) => {
            let claimed = json!({
                "name": args.name,
                "claim": held.attempt.claim.to_string(),
                "attempt": held.attempt.number,
                "version": held.attempt.version.as_u64(),
            });
            let printed = console::print_result(&claimed, format!("{}\n", held.attempt.claim));

            // The task is claimed even if printing fails, so the error must contain the claim ID.
            printed.map_err(|_| {
                let name = &args.name;
                let finish = console::task_hint(store.namespace(), "finish", name);
                let message = format!(
                    "{name} is claimed, but the claim ID could not be printed: finish it with \
                     `{finish} --claim {}`",
                    held.attempt.claim
                );
                CliError::failed(message)
            })
        }
        TaskClaim::Elsewhere(status) if status.state == State::Abandoned => {
            Err(run::abandoned_error(store.namespace(), &status))
        }
        TaskClaim::Elsewhere(status) => {
            let message = format!(
                "{}: {}; nothing was claimed",
                args.name,
                run::describe_status(&status)
            );
            Err(CliError::failed(message))
        }
        TaskClaim::RetryAfter(delay) => {
            let message = format!(
                "{} has failed, and may be claimed again in {} s",
                args.name,
                delay.as_secs_f32()
            );
            Err(CliError::new(RUNNING, message))
        }
    }
}

/// Warns if `--ttl` differs from the TTL that the task was created with, which it keeps.
async fn warn_if_ttl_ignored(store: &TaskStore, args: &ClaimArgs) -> Result<(), CliError> {
    if args.ttl.is_some()
        && let Some(task) = store.status(&args.name).await?
        && task.ttl != args.ttl
    {
        console::note("--ttl has no effect: the task exists, and keeps its TTL");
    }
    Ok(())
}

/// Record the outcome of a claimed task.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once finish db-init --claim \"$id\"
  once finish db-init --claim \"$id\" --failed \"no disk space\"")]
pub(super) struct FinishArgs {
    /// The name of the task.
    name: String,
    /// The claim ID that `once claim` printed.
    #[arg(long, value_name = "ID", env = "ONCE_CLAIM_ID")]
    claim: ClaimId,
    #[command(flatten)]
    outcome: OutcomeArgs,
}

#[derive(Debug, Args)]
pub(super) struct OutcomeArgs {
    /// Record a failure with this reason.
    #[arg(long, value_name = "REASON", conflicts_with = "exit_code")]
    pub(super) failed: Option<String>,
    /// Record this exit code. 0 is success.
    #[arg(long, value_name = "CODE")]
    pub(super) exit_code: Option<u8>,
}

impl OutcomeArgs {
    pub(super) fn to_outcome(&self) -> Outcome {
        match (&self.failed, self.exit_code) {
            (Some(reason), _) => {
                // Truncate as a cluster does.
                let end = reason.floor_char_boundary(REASON_BYTES_MAX);
                Outcome::Failed(Failure::Error(reason[..end].into()))
            }
            (None, Some(code)) if code > 0 => Outcome::Failed(Failure::Exit(code.into())),
            _ => Outcome::SUCCESS,
        }
    }
}

pub(super) async fn finish(store: &TaskStore, args: &FinishArgs) -> ExitResult {
    let outcome = args.outcome.to_outcome();
    let name = task_names::resolve(store, &args.name).await?;
    let status = store.finish(&name, args.claim, outcome.clone()).await?;

    // The first recorded outcome wins.
    if let Some(recorded) = &status.outcome
        && *recorded != outcome
    {
        let message = format!(
            "{name} has already ended: it {}. This outcome was not recorded",
            describe_outcome(recorded)
        );
        return Err(CliError::failed(message));
    }
    print_action(store.namespace(), &status, "recorded")
}
