//! Outcomes that no majority could be told of: each is a file in the state directory until a later
//! `once` has delivered it. A claim stays its executor's, so that it is never too late to say how
//! it ended, unless an operator or another attempt was faster.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::unistd::geteuid;
use raft_once::Network;
use raft_once::internal::storage::permissions;
use raft_once::task::{ClaimId, Failure, Outcome, Status, TaskError, Tasks};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::cluster::{AGAIN, Cluster};
use crate::error::{FAILED, IN_DOUBT, Problem, code_of, words};
use crate::local::{make_anywhere, state_dir};
use crate::output::console;

/// An outcome that is not recorded by then is kept on this machine meanwhile.
pub(super) const KEEP_AFTER: Duration = Duration::from_secs(1);

/// More are not kept: something is wrong for long, and nobody looks.
const RECORDS_MAX: usize = 10_000;

/// The most that one call delivers, so that none takes long.
const DELIVERED_AT_ONCE_MAX: usize = 100;

/// What a record takes at most.
const RECORD_BYTES_MAX: u64 = 16 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SavedOutcome {
    /// By its secret.
    cluster: String,
    /// The same cluster, also after its secret has changed.
    network: Option<String>,
    namespace: String,
    task: String,
    claim: String,
    outcome: SavedEnd,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum SavedEnd {
    ExitCode(i32),
    Signal(i32),
    Error(String),
}

impl SavedOutcome {
    pub(super) fn new(cluster: &Cluster, task: &str, claim: ClaimId, outcome: &Outcome) -> Self {
        Self {
            cluster: cluster.id.clone(),
            network: cluster.network.network_id().map(|id| id.to_string()),
            namespace: cluster.namespace.clone(),
            task: task.into(),
            claim: claim.to_string(),
            outcome: match outcome {
                Outcome::Succeeded { code } => SavedEnd::ExitCode(*code),
                Outcome::Failed(Failure::Exit(code)) => SavedEnd::ExitCode(*code),
                Outcome::Failed(Failure::Signal(signal)) => SavedEnd::Signal(*signal),
                Outcome::Failed(Failure::Error(reason)) => SavedEnd::Error(reason.clone()),
            },
        }
    }

    fn outcome(&self) -> Outcome {
        match &self.outcome {
            SavedEnd::ExitCode(0) => Outcome::SUCCESS,
            SavedEnd::ExitCode(code) => Outcome::Failed(Failure::Exit(*code)),
            SavedEnd::Signal(signal) => Outcome::Failed(Failure::Signal(*signal)),
            SavedEnd::Error(reason) => Outcome::Failed(Failure::Error(reason.clone())),
        }
    }

    /// Saves the outcome in the state directory, and returns the path of its file.
    fn keep(&self) -> Result<PathBuf, Problem> {
        // No lock is needed there, and users whose home is remote have no other folder.
        let state = state_dir()?;
        make_anywhere(&state)?;
        // This one is root's own, also where the state is that of another user.
        let folder = folder()?;
        if !folder.is_dir() {
            permissions::create_dir(&folder)
                .and_then(|()| File::open(&state)?.sync_all())
                .map_err(|error| Problem::io("cannot make the folder", &folder, &error))?;
        }
        let path = folder.join(&self.claim);
        self.write(&folder, &path)
            .map_err(|error| Problem::io("cannot write", &path, &error))?;
        Ok(path)
    }

    fn write(&self, folder: &Path, path: &Path) -> io::Result<()> {
        if fs::read_dir(folder)?.count() >= RECORDS_MAX {
            return Err(io::Error::other(
                "10,000 saved outcomes already wait for the cluster",
            ));
        }
        let new = path.with_extension("new");
        let mut options = File::options();
        let mut file = permissions::open(options.write(true).create(true).truncate(true), &new)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        File::open(folder)?.sync_all()
    }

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

/// Users who share the state directory each have one, since nobody else may read it.
fn folder() -> Result<PathBuf, Problem> {
    Ok(state_dir()?.join(format!("undelivered-{}", geteuid())))
}

/// Delivers what is kept for this cluster. What cannot be delivered stays for another time.
pub(super) async fn deliver(network: &Network, cluster: &str) {
    let (Ok(own), Ok(state)) = (folder(), state_dir()) else {
        return;
    };
    // The first builds had one folder for all users.
    let entries = [own, state.join("undelivered")].map(fs::read_dir);
    let id = network.network_id().map(|id| id.to_string());
    let is_ours =
        |record: &SavedOutcome| record.cluster == cluster || (id.is_some() && record.network == id);
    let all = entries.into_iter().flatten().flatten().flatten();
    let ours = all.filter_map(|entry| {
        let path = entry.path();
        let record = read(&path).filter(is_ours)?;
        Some((path, record))
    });
    let mut delivered = 0;
    for (path, record) in ours {
        match record.deliver(network).await {
            Ok(()) => {}
            // Another ticket may deliver it.
            Err(TaskError::Denied(_)) => continue,
            Err(_) => return,
        }
        // If it stays it is delivered again, which changes nothing.
        let _ = fs::remove_file(path);
        delivered += 1;
        if delivered == DELIVERED_AT_ONCE_MAX {
            return;
        }
    }
}

/// Records an outcome, and tries to until this moment, or until it is told to stop. A record of it is
/// kept on this machine meanwhile, and left if that was in vain.
pub(super) async fn deliver_or_save(
    cluster: &Cluster,
    name: &str,
    claim: ClaimId,
    outcome: Outcome,
    until: Instant,
    stop: &CancellationToken,
) -> Result<Status, Problem> {
    let record = SavedOutcome::new(cluster, name, claim, &outcome);
    let task = cluster.tasks.task(name);
    let finish = || task.finish(claim, outcome.clone());
    let save = || record.keep();
    let (error, saved) = match retry_delivery(finish, save, until, stop).await {
        Delivery::Settled(result) => return Ok(result?),
        Delivery::Undelivered(error, saved) => (error, saved),
    };
    let advice = match saved {
        Ok(path) => format!(
            "the outcome is saved in {}, and the next `once` here records it",
            path.display()
        ),
        Err(problem) => format!(
            "the outcome could not be saved here either ({}): record it with `{} finish \
             {name} --claim {claim} --exit-code {}`",
            problem.message,
            console::once_in(&cluster.namespace),
            code_of(&outcome)
        ),
    };
    let cause = match &error {
        TaskError::Denied(_) => {
            let message = format!("{error}; {advice}, given a ticket that allows it");
            return Err(Problem::new(FAILED, message));
        }
        TaskError::Offline => "no majority of the voters answers".into(),
        _ => error.to_string(),
    };
    let message = format!(
        "{name} has ended ({}), but {cause}; {advice}",
        words(&outcome)
    );
    Err(Problem::new(IN_DOUBT, message))
}

enum Delivery<T> {
    /// The cluster has recorded the outcome or refused it permanently. No file is left.
    Settled(Result<T, TaskError>),
    /// The last error, and the file in which the outcome is saved.
    Undelivered(TaskError, Result<PathBuf, Problem>),
}

/// Calls `finish` until it is no longer offline, `until` has passed, or `stop` is canceled. Calls
/// `save` once, as soon as the delivery is slow or has failed.
async fn retry_delivery<T, F: Future<Output = Result<T, TaskError>>>(
    finish: impl Fn() -> F,
    save: impl Fn() -> Result<PathBuf, Problem>,
    until: Instant,
    stop: &CancellationToken,
) -> Delivery<T> {
    let mut saved = None;
    loop {
        let mut attempt = std::pin::pin!(finish());
        let result = match timeout(KEEP_AFTER, &mut attempt).await {
            Ok(result) => result,
            Err(_) => {
                saved.get_or_insert_with(&save);
                let result = stop.run_until_cancelled(attempt).await;
                result.unwrap_or(Err(TaskError::Offline))
            }
        };
        match result {
            Err(TaskError::Offline) if Instant::now() < until && !stop.is_cancelled() => {
                saved.get_or_insert_with(&save);
                sleep(AGAIN).await;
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

fn read(path: &Path) -> Option<SavedOutcome> {
    if path.extension().is_some() || fs::metadata(path).ok()?.len() > RECORD_BYTES_MAX {
        return None;
    }
    let text = fs::read(path).ok()?;
    if text.is_empty() {
        let warning = format!(
            "{} is empty, so the outcome of this claim is lost. If a task shows as abandoned, use \
             `once resolve`. Then delete the file",
            path.display()
        );
        console::note(false, &warning);
    }
    serde_json::from_slice(&text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn saved_outcome_is_left_unless_it_is_delivered_or_permanently_refused() {
        for (result, is_left) in [
            (Ok(()), false),
            (Err(TaskError::Superseded), false),
            (Err(TaskError::Missing), false),
            (Err(TaskError::Offline), true),
            (Err(TaskError::NetworkDown), true),
            (Err(TaskError::Busy), true),
        ] {
            // The result comes before the outcome is first saved, or after.
            for delay in [Duration::ZERO, 2 * KEEP_AFTER] {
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
                let until = Instant::now() + Duration::from_secs(10);
                let delivery = retry_delivery(finish, save, until, &CancellationToken::new()).await;
                assert_eq!(path.exists(), is_left, "{result:?} after {delay:?}");
                assert_eq!(matches!(delivery, Delivery::Undelivered(..)), is_left);
            }
        }
    }
}
