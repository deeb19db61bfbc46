//! A durable outbox for outcomes that could not reach a quorum.
//!
//! Each outcome is a file in the state directory until a later `once` delivers it. A claim stays
//! with its executor, so a late outcome still counts unless an operator or another attempt has
//! recorded one first. Delivery is idempotent.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::unistd::geteuid;
use raft_once::Network;
use raft_once::internal::permissions;
use raft_once::task::{ClaimId, Failure, Outcome, Status, TaskError, Tasks};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::cluster::{Cluster, RETRY_BACKOFF};
use crate::error::{CliError, IN_DOUBT, describe_outcome, outcome_exit_code};
use crate::files::atomic;
use crate::local::{create_private_dir, state_dir};
use crate::output::console;

/// An outcome that is not recorded within this time is saved locally while retries continue.
pub(super) const SAVE_DELAY: Duration = Duration::from_secs(1);

/// The maximum number of saved outcomes. Reaching it indicates a long, unnoticed outage.
const SAVED_OUTCOMES_MAX: usize = 10_000;

/// The maximum number of outcomes that one invocation delivers, to bound its startup time.
const DELIVERY_BATCH_MAX: usize = 100;

/// The size limit for a saved outcome.
const SAVED_OUTCOME_BYTES_MAX: u64 = 16 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SavedOutcome {
    /// The cluster's ID, derived from its secret.
    cluster: String,
    /// The network ID, which identifies the cluster even after secret rotation.
    network: Option<String>,
    namespace: String,
    task: String,
    claim: String,
    outcome: SavedExit,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum SavedExit {
    ExitCode(i32),
    Signal(i32),
    Error(String),
}

impl SavedOutcome {
    fn new(cluster: &Cluster, task: &str, claim: ClaimId, outcome: &Outcome) -> Self {
        Self {
            cluster: cluster.id.clone(),
            network: cluster.network.network_id().map(|id| id.to_string()),
            namespace: cluster.namespace.clone(),
            task: task.into(),
            claim: claim.to_string(),
            outcome: match outcome {
                Outcome::Succeeded { code } | Outcome::Failed(Failure::Exit(code)) => {
                    SavedExit::ExitCode(*code)
                }
                Outcome::Failed(Failure::Signal(signal)) => SavedExit::Signal(*signal),
                Outcome::Failed(Failure::Error(reason)) => SavedExit::Error(reason.clone()),
            },
        }
    }

    fn outcome(&self) -> Outcome {
        match &self.outcome {
            SavedExit::ExitCode(0) => Outcome::SUCCESS,
            SavedExit::ExitCode(code) => Outcome::Failed(Failure::Exit(*code)),
            SavedExit::Signal(signal) => Outcome::Failed(Failure::Signal(*signal)),
            SavedExit::Error(reason) => Outcome::Failed(Failure::Error(reason.clone())),
        }
    }

    /// Saves the outcome in the state directory, and returns the path of its file.
    fn save(&self) -> Result<PathBuf, CliError> {
        // A network file system is acceptable here: no lock is needed, and users with a remote home
        // have no other directory.
        let state_path = state_dir()?;
        create_private_dir(&state_path)?;

        // This directory belongs to root even if the state directory belongs to another user.
        let dir = outbox_dir()?;
        if !dir.is_dir() {
            permissions::create_dir(&dir)
                .and_then(|()| File::open(&state_path)?.sync_all())
                .map_err(|error| CliError::io("cannot create the directory", &dir, &error))?;
        }

        let path = dir.join(&self.claim);
        self.write(&dir, &path)
            .map_err(|error| CliError::io("cannot write", &path, &error))?;
        Ok(path)
    }

    fn write(&self, dir: &Path, path: &Path) -> io::Result<()> {
        if fs::read_dir(dir)?.count() >= SAVED_OUTCOMES_MAX {
            return Err(io::Error::other(
                "10,000 saved outcomes are already waiting for the cluster",
            ));
        }

        atomic::replace(path, &serde_json::to_vec(self)?)
    }

    /// Sends the outcome to the cluster. `Ok` means that its file is no longer needed, which is
    /// also the case if the claim ID is malformed or the cluster refuses the outcome permanently.
    async fn deliver(&self, network: &Network) -> Result<(), TaskError> {
        let Ok(claim) = self.claim.parse() else {
            return Ok(());
        };

        let task = Tasks::new(network, &self.namespace).task(&self.task);
        match task.finish(claim, self.outcome()).await {
            Err(error) if !is_final(&error) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Returns whether the cluster has refused an outcome permanently. After any other error, a later
/// process or another ticket may still deliver it.
fn is_final(error: &TaskError) -> bool {
    matches!(
        error,
        TaskError::Invalid(_) | TaskError::Missing | TaskError::Superseded | TaskError::Ended(_)
    )
}

/// Returns this user's outbox. Users who share a state directory each have their own, because it is
/// private.
fn outbox_dir() -> Result<PathBuf, CliError> {
    Ok(state_dir()?.join(format!("undelivered-{}", geteuid())))
}

/// Delivers the outcomes that are saved for this cluster. Those that fail stay for a later
/// invocation.
pub(super) async fn deliver_saved(network: &Network, cluster_id: &str) {
    let Ok(outbox) = outbox_dir() else { return };
    let files = fs::read_dir(outbox).into_iter().flatten().flatten();

    let network_id = network.network_id().map(|id| id.to_string());
    let is_ours = |record: &SavedOutcome| {
        record.cluster == cluster_id || (network_id.is_some() && record.network == network_id)
    };
    let records = files.filter_map(|entry| {
        let path = entry.path();
        let record = read_saved(&path).filter(is_ours)?;
        Some((path, record))
    });

    let mut delivered = 0;
    for (path, record) in records {
        match record.deliver(network).await {
            Ok(()) => {}
            // Another ticket may deliver it.
            Err(TaskError::Denied(_)) => continue,
            Err(_) => return,
        }

        // If the file stays, it is delivered again, which changes nothing.
        let _ = fs::remove_file(path);
        delivered += 1;
        if delivered == DELIVERY_BATCH_MAX {
            return;
        }
    }
}

/// Records an outcome, retrying until `deadline` or until `stop` is canceled. The outcome is saved
/// locally meanwhile, and stays there if it could not be delivered.
pub(super) async fn deliver_or_save(
    cluster: &Cluster,
    name: &str,
    claim: ClaimId,
    outcome: Outcome,
    deadline: Instant,
    stop: &CancellationToken,
) -> Result<Status, CliError> {
    let record = SavedOutcome::new(cluster, name, claim, &outcome);
    let task = cluster.tasks.task(name);
    let finish = || task.finish(claim, outcome.clone());
    let save = || record.save();

    let (error, saved) = match retry_delivery(finish, save, deadline, stop).await {
        Delivery::Settled(result) => return Ok(result?),
        Delivery::Undelivered(error, saved) => (error, saved),
    };

    let advice = match saved {
        Ok(path) => format!(
            "the outcome is saved in {}, and the next `once` here records it",
            path.display()
        ),
        Err(save_error) => unsaved_advice(&record, &outcome, &save_error),
    };

    let cause = match &error {
        TaskError::Denied(_) => {
            let message = format!("{error}; {advice}, given a ticket that allows it");
            return Err(CliError::failed(message));
        }
        TaskError::Offline(_) | TaskError::Refused(_) => cluster.outage_cause(),
        TaskError::NetworkDown if cluster.network.permanent_fault().is_some() => {
            cluster.outage_cause()
        }
        _ => error.to_string(),
    };
    let message = format!(
        "{name} has ended ({}), but {cause}; {advice}",
        describe_outcome(&outcome)
    );
    Err(CliError::new(IN_DOUBT, message))
}

/// Explains how to record an outcome that could be neither delivered nor saved.
fn unsaved_advice(record: &SavedOutcome, outcome: &Outcome, error: &CliError) -> String {
    format!(
        "the outcome could not be saved here either ({}): record it with `{} --claim {} \
         --exit-code {}`",
        error.message,
        console::task_hint(&record.namespace, "finish", &record.task),
        record.claim,
        outcome_exit_code(outcome)
    )
}

enum Delivery<T> {
    /// The cluster has recorded the outcome or refused it permanently. No file is left.
    Settled(Result<T, TaskError>),
    /// The last error, and the file in which the outcome is saved.
    Undelivered(TaskError, Result<PathBuf, CliError>),
}

/// Calls `finish` until it is no longer offline, `deadline` has passed, or `stop` is canceled.
/// Calls `save` once, as soon as the delivery is slow or has failed.
async fn retry_delivery<T, F: Future<Output = Result<T, TaskError>>>(
    finish: impl Fn() -> F,
    save: impl Fn() -> Result<PathBuf, CliError>,
    deadline: Instant,
    stop: &CancellationToken,
) -> Delivery<T> {
    let mut saved = None;
    loop {
        let mut attempt = std::pin::pin!(finish());
        let result = match timeout(SAVE_DELAY, &mut attempt).await {
            Ok(result) => result,
            // The attempt is slow. Save the outcome in case this process is killed, and keep
            // waiting for the same attempt.
            Err(_) => {
                saved.get_or_insert_with(&save);
                let result = stop.run_until_cancelled(attempt).await;
                result.unwrap_or(Err(TaskError::NO_RESPONSE))
            }
        };

        match result {
            Err(TaskError::Offline(_)) if Instant::now() < deadline && !stop.is_cancelled() => {
                saved.get_or_insert_with(&save);
                sleep(RETRY_BACKOFF).await;
            }
            Err(error) if !is_final(&error) => {
                return Delivery::Undelivered(error, saved.unwrap_or_else(save));
            }
            result => {
                if let Some(Ok(path)) = saved {
                    // If the file stays, it is delivered again, which changes nothing.
                    let _ = fs::remove_file(path);
                }
                return Delivery::Settled(result);
            }
        }
    }
}

/// Reads a saved outcome. Returns `None` for a temporary, oversized or malformed file.
fn read_saved(path: &Path) -> Option<SavedOutcome> {
    let is_temporary = path.extension().is_some();
    if is_temporary || fs::metadata(path).ok()?.len() > SAVED_OUTCOME_BYTES_MAX {
        return None;
    }

    let text = fs::read(path).ok()?;
    if text.is_empty() {
        let warning = format!(
            "{} is empty, so the outcome of this claim is lost. If a task shows as abandoned, use \
             `once resolve`. Then delete the file",
            path.display()
        );
        console::note(warning);
    }

    serde_json::from_slice(&text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_an_unsaved_outcome_quotes_the_task() {
        let record = SavedOutcome {
            cluster: "cluster".into(),
            network: None,
            namespace: "shop".into(),
            task: "a b".into(),
            claim: "7".into(),
            outcome: SavedExit::ExitCode(0),
        };
        let advice = unsaved_advice(&record, &Outcome::SUCCESS, &CliError::failed("full"));
        let hint = "`once -n shop finish 'a b' --claim 7 --exit-code 0`";
        assert!(advice.contains(hint), "{advice}");
    }

    #[tokio::test(start_paused = true)]
    async fn saved_outcome_is_left_unless_it_is_delivered_or_permanently_refused() {
        for (result, is_left) in [
            (Ok(()), false),
            (Err(TaskError::Superseded), false),
            (Err(TaskError::Missing), false),
            (Err(TaskError::NO_RESPONSE), true),
            (Err(TaskError::NetworkDown), true),
            (Err(TaskError::Busy), true),
        ] {
            // The result comes before the outcome is first saved, or after.
            for delay in [Duration::ZERO, 2 * SAVE_DELAY] {
                let dir = tempfile::tempdir().unwrap();
                let path = dir.path().join("outcome");
                let save = || {
                    fs::write(&path, "saved").unwrap();
                    Ok(path.clone())
                };
                let finish = || async {
                    sleep(delay).await;
                    result.clone()
                };
                let deadline = Instant::now() + Duration::from_secs(10);
                let delivery =
                    retry_delivery(finish, save, deadline, &CancellationToken::new()).await;
                assert_eq!(path.exists(), is_left, "{result:?} after {delay:?}");
                assert_eq!(matches!(delivery, Delivery::Undelivered(..)), is_left);
            }
        }
    }
}
