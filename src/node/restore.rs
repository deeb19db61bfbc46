//! Restores a backup into the data directory of a new voter, which is the only member of its
//! cluster.
//!
//! Invariants: the identity file is written last, so an interrupted restore cannot be started; and
//! the log index jumps forward, so fencing tokens never repeat.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::executor::block_on;

use super::NetworkError;
use super::voter_store::{IDENTITY, Store, check_empty, is_data};
use crate::clock::Clock;
use crate::engine::peer::{Identity, Member, VoterStore};
use crate::engine::raft::Members;
use crate::engine::server::BackupHead;
use crate::engine::state_machine::job::{self, JobId, JobStep, Retry, Slot};
use crate::engine::state_machine::task::{ClaimId, Failure};
use crate::engine::state_machine::{self, Command, Op};
use crate::engine::storage::{
    AtomicFile, DataDir, Disk, Log, LogConfig, LogPosition, LogWriterMode, OpenError, StateConfig,
    StatePage, StorageError, Vote, VoterState, write_waiter,
};
use crate::engine::transport::PeerKey;
use crate::id::{GroupId, NetworkId, NodeId, Version};

/// A voter that is being restored from a backup. Its data directory cannot be started before
/// `finish`.
pub(crate) struct RestoringVoter {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    state: VoterState,
}

/// An upper bound on a cluster's sustained commit rate. A restored log continues at this rate times
/// the Unix time, so that fencing tokens never decrease, even across repeated restores.
const COMMANDS_PER_MS_MAX: u64 = 100;

/// How far the log index jumps if the clock is too far behind to advance it: more commands than a
/// cluster commits between two backups.
const COMMANDS_SINCE_BACKUP_MAX: u64 = 1 << 36;

/// Returns the identity in a directory whose voter has only waited: it has never joined a cluster,
/// and has no data. Any doubt, such as a file that cannot be read, counts as data.
fn identity_of_unused(dir: &Path) -> Option<Identity> {
    let (store, identity) = Store::open_stopped(dir).ok()?;
    let has_data = store.has_log() || !store.members_at_start.voters.is_empty();
    block_on(store.close());

    (identity.network.is_none() && !has_data).then_some(identity)
}

/// Durably removes the files of a voter without data.
fn clear(disk: &dyn Disk) -> io::Result<()> {
    for name in disk.list()?.iter().filter(|name| is_data(name)) {
        disk.remove(name)?;
    }
    disk.sync_dir()?;

    disk.remove(IDENTITY)?;
    disk.sync_dir()
}

impl RestoringVoter {
    pub(crate) fn begin(dir: &Path) -> Result<Self, NetworkError> {
        let open_error = |error: OpenError| NetworkError::from_open_error(dir, error);
        let unused_identity = identity_of_unused(dir);
        let disk: Arc<dyn Disk> = Arc::new(DataDir::open(dir).map_err(open_error)?);

        // A voter may have run between the check and the lock, but it changes its identity before
        // it stores any data.
        if let Some(identity) = unused_identity {
            let stored = AtomicFile::new(disk.clone(), IDENTITY).read();
            if stored.map_err(open_error)? == Some(identity.encode()) {
                clear(&*disk).map_err(|error| NetworkError::invalid_data(dir, &error))?;
            }
        }

        let names = disk
            .list()
            .map_err(|error| NetworkError::invalid_data(dir, &error))?;
        if names.iter().any(|name| name == IDENTITY) {
            let reason = "it already contains a voter's data; move it aside, or restore into an \
                          empty directory";
            return Err(NetworkError::invalid_data(dir, &reason));
        }
        check_empty(&names).map_err(|error| NetworkError::invalid_data(dir, &error))?;

        let state = VoterState::open(&disk, StateConfig::default()).map_err(open_error)?;
        let dir = dir.into();
        Ok(Self { dir, disk, state })
    }

    fn storage_error(&self, error: StorageError) -> NetworkError {
        NetworkError::invalid_data(&self.dir, &error)
    }

    /// Stages one page of the backup. `finish` installs all of them.
    pub(crate) fn put_page(&self, page: &StatePage) -> Result<(), NetworkError> {
        self.state
            .stage_page(page)
            .map_err(|error| self.storage_error(error))?;
        Ok(())
    }

    /// Completes the restore as the sole voter of a new cluster. Pauses `jobs`, because it is
    /// unknown which of their ticks have run since the backup.
    pub(crate) async fn finish(
        self,
        head: &BackupHead,
        name: &str,
        jobs: &[(GroupId, JobId)],
    ) -> Result<(), NetworkError> {
        let id = NodeId::from_random(rand::random());
        let member = Member {
            id,
            name: name.into(),
            // The voter advertises its address and key when it starts.
            addr: String::new(),
            key: PeerKey([0; 32]),
        };
        let members = Members {
            at: Some(head.at),
            voters: vec![BTreeSet::from([id])],
            nodes: BTreeMap::from([(id, member)]),
        };
        self.state
            .install(head.at, &members.encode())
            .map_err(|error| self.storage_error(error))?;

        // Skip every index that the old cluster may have used since the backup, because log
        // positions are fencing tokens.
        let mut position = head.at;
        let min_index = COMMANDS_PER_MS_MAX * Clock::default().now_ms();
        position.index = if min_index > position.index {
            min_index
        } else {
            position.index + COMMANDS_SINCE_BACKUP_MAX
        };

        let paused_at = self
            .pause_jobs(position, jobs)
            .map_err(|error| self.storage_error(error))?;
        self.state
            .persist()
            .map_err(|error| self.storage_error(error))?;
        self.create_log(paused_at, id).await?;

        // Write the identity last, because it makes the directory startable.
        let identity = Identity {
            network: Some(NetworkId(rand::random())),
            ..Identity::with_id(&head.network_name, name, id)
        };
        let file = AtomicFile::new(self.disk.clone(), IDENTITY);
        file.replace(&identity.encode())
            .map_err(|error| NetworkError::from_open_error(&self.dir, error))?;

        self.state.close();
        self.disk.close();
        Ok(())
    }

    /// Ends the active executions of `jobs` and pauses them. Returns the last applied position.
    fn pause_jobs(
        &self,
        mut position: LogPosition,
        jobs: &[(GroupId, JobId)],
    ) -> Result<LogPosition, StorageError> {
        let mut rows = self.state.write()?;
        for (group, job) in jobs {
            let Some(row) = job::get(&rows, *group, *job)? else {
                continue;
            };

            let fail = |slot, failure: &str| JobStep::Fail {
                slot,
                failure: Failure::Error(format!(
                    "{failure}: the cluster was restored from a backup"
                )),
                retry: Retry::Never,
            };
            let claim_and_fail = |slot, attempt, failure| {
                let id = ClaimId(rand::random());
                [
                    (id, JobStep::Claim { slot, attempt }),
                    (id, fail(slot, failure)),
                ]
            };

            let mut steps = Vec::new();
            for execution in row.active_executions() {
                let claim = execution.claim;
                let slot = execution.slot;
                match (row.is_at_least_once(), &execution.end) {
                    (false, _) => steps.push((claim, JobStep::Abandon { slot })),
                    // Fail it permanently, or a retry could start unattended weeks later.
                    (true, None) => steps.push((claim, fail(slot, "given up"))),
                    // The execution is waiting for a retry, so claim that attempt and fail it.
                    (true, Some(_)) => {
                        steps.extend(claim_and_fail(slot, execution.attempt + 1, "given up"));
                    }
                }
            }

            // Also fail a pending manual run, which a pause would not stop.
            if let Some(manual_run) = row.manual_run.filter(|manual_run| !manual_run.is_claimed) {
                steps.extend(claim_and_fail(Slot::Now(manual_run.version), 1, "not run"));
            }
            steps.push((ClaimId(rand::random()), JobStep::Pause));

            // Apply each step as if it were the next entry of the log.
            for (id, step) in steps {
                position.index += 1;
                let version = Version::new(position.index);
                let step = job::JobCommand {
                    job: *job,
                    id,
                    by: "restore".into(),
                    // Bypass the version check, because a backup can claim an operator's change at
                    // any version.
                    read_version: Version::new(u64::MAX),
                    at_ms: Clock::default().now_ms(),
                    step,
                };
                let group = *group;
                let op = Op::JobStep(step);
                state_machine::apply(&mut rows, version, &Command { group, op })?;
            }

            if !job::get(&rows, *group, *job)?.is_some_and(|job| job.is_paused) {
                let reason = format!("job {job} cannot be paused: use another backup");
                return Err(StorageError::Read(reason.into()));
            }
        }

        rows.commit(position, None)?;
        Ok(position)
    }

    /// Creates an empty log that continues after `position`. Its vote is uncommitted, so the next
    /// leader has a later term.
    async fn create_log(&self, position: LogPosition, id: NodeId) -> Result<(), NetworkError> {
        let log = Log::open(
            self.disk.clone(),
            LogConfig::default(),
            LogWriterMode::Thread,
        );
        let log = log.map_err(|error| NetworkError::from_open_error(&self.dir, error))?;

        log.purge(position);
        let vote = Vote {
            term: position.term,
            node: id,
            committed: false,
        };
        let (on_durable, durable) = write_waiter();
        log.save_vote(vote, on_durable);
        let result = durable.await;
        log.close().await;
        result.map_err(|error| self.storage_error(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::state_machine::job::{Action, BaseSpec, Tick};
    use crate::engine::state_machine::task::Policy;

    const CREATED: Version = Version::new(1 << 60);
    const CLAIM: ClaimId = ClaimId([1; 16]);

    /// Applies `steps` to a new job, runs the restore's pause, and returns the job.
    fn restored(policy: Policy, steps: impl IntoIterator<Item = JobStep>) -> Arc<job::JobRow> {
        let dir = tempfile::tempdir().unwrap();
        let voter = RestoringVoter::begin(dir.path()).unwrap();
        let (group, job) = (GroupId::of_jobs("default"), JobId::from_version(CREATED));
        let at_ms = Clock::default().now_ms();
        let spec = BaseSpec {
            schedule: "* * * * * *".into(),
            zone: "UTC".into(),
            after: Tick::from_unix_ms(at_ms).unwrap(),
            policy,
            is_recurring: true,
            timeout_ms: 30_000,
            description: String::new(),
            action: Action::Command(vec!["true".into()]),
        };
        let mut rows = voter.state.write().unwrap();
        let create = [JobStep::Create(Arc::new(spec.into()))].into_iter();
        for (step, version) in create.chain(steps).zip(CREATED.as_u64()..) {
            let version = Version::new(version);
            let step = job::JobCommand {
                job,
                id: CLAIM,
                by: "a".into(),
                read_version: version,
                at_ms,
                step,
            };
            let op = Op::JobStep(step);
            state_machine::apply(&mut rows, version, &Command { group, op }).unwrap();
        }
        let at = LogPosition { term: 1, index: 1 };
        rows.commit(at, None).unwrap();
        voter.pause_jobs(at, &[(group, job)]).unwrap();
        let rows = voter.state.read().unwrap();
        job::get(&rows, group, job).unwrap().unwrap()
    }

    /// A tampered backup claims an operator's change at a version beyond any restore.
    #[test]
    fn job_in_tampered_backup_is_paused() {
        assert!(restored(Policy::AtMostOnce, []).is_paused);
    }

    #[test]
    fn open_run_in_backup_is_not_retried() {
        let policy = Policy::AtLeastOnce {
            retries_max: 3,
            backoff_first_ms: 1,
            backoff_max_ms: 1,
        };
        let slot = Slot::Tick(Tick::from_unix_ms(Clock::default().now_ms() + 2_000).unwrap());
        let claim = JobStep::Claim { slot, attempt: 1 };
        let job = restored(policy, [claim]);
        assert_eq!(
            (job.executions.len(), job.active_executions().count()),
            (1, 0)
        );
    }
}
