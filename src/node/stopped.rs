//! Data directories of voters that do not run: one is read for a backup, a new one is made from a
//! backup.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use tokio::sync::oneshot;

use super::NetworkError;
use super::voter_store::{IDENTITY, Store, UNFINISHED, is_data};
use crate::clock::Clock;
use crate::engine::peer::{Identity, Member};
use crate::engine::raft::{Members, apply_whole_log};
use crate::engine::server::{BackupHead, BackupPages};
use crate::engine::state_machine::job::{self, JobId, JobStep, Retry, Slot};
use crate::engine::state_machine::task::{ClaimId, Failure};
use crate::engine::state_machine::{self, Command, Op};
use crate::engine::storage::{
    Disk, DiskFolder, Log, LogConfig, LogPosition, LogWriter, OpenError, SmallFile, StateConfig,
    StatePage, StorageFailed, Vote, VoterState,
};
use crate::engine::transport::PeerKey;
use crate::id::{GroupId, NetworkId, NodeId, Version};

/// A voter that does not run, opened to be read.
pub(crate) struct StoppedVoter {
    store: Store,
    identity: Identity,
    dir: PathBuf,
    written_at: SystemTime,
}

impl StoppedVoter {
    /// It has the whole log, also entries of which nobody knows whether a majority has them.
    pub(crate) fn open(dir: &Path) -> Result<Self, NetworkError> {
        // To open the log may write to it.
        let written_at = written_at(dir).unwrap_or_else(|_| SystemTime::now());
        let (store, identity) = Store::open_stopped(dir)?;
        let applied = apply_whole_log(&store.log, &store.state);
        applied.map_err(|error| NetworkError::of_data(dir, &error))?;
        Ok(Self {
            store,
            identity,
            dir: dir.into(),
            written_at,
        })
    }

    /// As of the time when the voter was last written to: it may have been down for long.
    pub(crate) fn backup(&self) -> Result<Option<BackupPages>, NetworkError> {
        let since = self.written_at.duration_since(UNIX_EPOCH);
        let made_at_ms = since.map_or(0, |since| since.as_millis() as u64);
        let reader = self.store.state.read_stored();
        let backup = reader.and_then(|reader| BackupPages::new(reader, &self.identity, made_at_ms));
        backup.map_err(|error| NetworkError::of_data(&self.dir, &error))
    }

    pub(crate) async fn close(self) {
        self.store.close().await;
        // Else the next backup would name the time of this one. Without it, that is all.
        for file in log_files(&self.dir).into_iter().flatten().flatten() {
            let file = fs::File::options().write(true).open(file.path());
            let _ = file.and_then(|file| file.set_modified(self.written_at));
        }
    }
}

fn log_files(dir: &Path) -> io::Result<fs::ReadDir> {
    fs::read_dir(dir.join("log"))
}

fn written_at(dir: &Path) -> io::Result<SystemTime> {
    let mut latest = UNIX_EPOCH;
    for file in log_files(dir)? {
        latest = latest.max(file?.metadata()?.modified()?);
    }
    Ok(latest)
}

/// A new voter whose state comes from a backup. Until it is finished, its data directory cannot be
/// started.
pub(crate) struct NewVoter {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    state: VoterState,
}

/// No network takes more commands in a millisecond, for long. A restored log goes on at an index
/// that grows with the time, so that fencing tokens never go back, whatever was restored before.
const COMMANDS_A_MS_MAX: u64 = 100;

/// If the clock is wrong: more commands than a network takes between two backups.
const COMMANDS_SINCE_MAX: u64 = 1 << 36;

impl NewVoter {
    pub(crate) fn begin(dir: &Path) -> Result<Self, NetworkError> {
        let failed = |error: OpenError| NetworkError::of_storage(dir, error);
        let disk: Arc<dyn Disk> = Arc::new(DiskFolder::open(dir).map_err(failed)?);
        let names = disk
            .list()
            .map_err(|error| NetworkError::of_data(dir, &error))?;
        if names.iter().any(|name| name == IDENTITY) {
            let reason = "a voter's data is in it; restore into an empty directory";
            return Err(NetworkError::of_data(dir, &reason));
        }
        if names.iter().any(|name| is_data(name)) {
            return Err(NetworkError::of_data(dir, &UNFINISHED));
        }
        let state = VoterState::open(&disk, StateConfig::default(), None).map_err(failed)?;
        let dir = dir.into();
        Ok(Self { dir, disk, state })
    }

    fn broken(&self, error: StorageFailed) -> NetworkError {
        NetworkError::of_data(&self.dir, &error)
    }

    pub(crate) fn take(&self, page: &StatePage) -> Result<(), NetworkError> {
        let taken = self.state.put_page(page);
        taken.map(drop).map_err(|error| self.broken(error))
    }

    /// The only voter of a new network, which goes on where the backup ends. These jobs are paused:
    /// nobody knows which of their ticks were run since.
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
            // It says where it is when it starts.
            addr: String::new(),
            key: PeerKey([0; 32]),
        };
        let members = Members {
            at: Some(head.at),
            voters: vec![BTreeSet::from([id])],
            nodes: BTreeMap::from([(id, member)]),
        };
        let installed = self.state.install(head.at, &members.encode());
        installed.map_err(|error| self.broken(error))?;
        let mut at = head.at;
        let least = COMMANDS_A_MS_MAX * Clock::default().now_ms();
        at.index = if least > at.index {
            least
        } else {
            at.index + COMMANDS_SINCE_MAX
        };
        let paused = self.pause(at, jobs);
        let paused_at = paused.map_err(|error| self.broken(error))?;
        let persisted = self.state.persist();
        persisted.map_err(|error| self.broken(error))?;
        self.begin_log(paused_at, id).await?;
        let identity = Identity {
            network: Some(NetworkId(rand::random())),
            ..Identity::with_id(&head.network_name, name, id)
        };
        let file = SmallFile::new(self.disk.clone(), IDENTITY);
        let written = file.replace(&identity.encode());
        written.map_err(|error| NetworkError::of_storage(&self.dir, error))?;
        self.state.close();
        self.disk.close();
        Ok(())
    }

    /// Returns where the state ends then.
    fn pause(
        &self,
        mut at: LogPosition,
        jobs: &[(GroupId, JobId)],
    ) -> Result<LogPosition, StorageFailed> {
        let mut rows = self.state.write()?;
        for (group, job) in jobs {
            let Some(known) = job::get(&rows, *group, *job)? else {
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
            for open in known.open() {
                let (claim, slot) = (open.claim, open.slot);
                match (known.is_at_least_once(), &open.end) {
                    (false, _) => steps.push((claim, JobStep::Abandon { slot })),
                    // A retry would start by itself, perhaps weeks later.
                    (true, None) => steps.push((claim, fail(slot, "given up"))),
                    (true, Some(_)) => {
                        steps.extend(claim_and_fail(slot, open.attempt + 1, "given up"));
                    }
                }
            }
            // An operator has asked for a run, which a pause does not stop.
            if let Some(asked) = known.asked.filter(|asked| !asked.is_taken) {
                steps.extend(claim_and_fail(Slot::Now(asked.version), 1, "not run"));
            }
            steps.push((ClaimId(rand::random()), JobStep::Pause));
            for (id, step) in steps {
                at.index += 1;
                let version = Version::new(at.index);
                let step = job::JobCommand {
                    job: *job,
                    id,
                    by: "restore".into(),
                    // A backup may say that an operator has acted on the job at any version.
                    seen: Version::new(u64::MAX),
                    at_ms: Clock::default().now_ms(),
                    step,
                };
                let (group, op) = (*group, Op::JobStep(step));
                state_machine::apply(&mut rows, version, &Command { group, op })?;
            }
            if !job::get(&rows, *group, *job)?.is_some_and(|job| job.is_paused) {
                let reason = format!("job {job} cannot be paused: use another backup");
                return Err(StorageFailed::Read(reason.into()));
            }
        }
        rows.commit(at, None)?;
        Ok(at)
    }

    /// An empty log that goes on after `at`, in a later term.
    async fn begin_log(&self, at: LogPosition, id: NodeId) -> Result<(), NetworkError> {
        let log = Log::open(self.disk.clone(), LogConfig::default(), LogWriter::Thread);
        let log = log.map_err(|error| NetworkError::of_storage(&self.dir, error))?;
        log.purge(at);
        let vote = Vote {
            term: at.term,
            node: id,
            committed: false,
        };
        let (saved, is_saved) = oneshot::channel();
        log.save_vote(vote, move |done| drop(saved.send(done)));
        let done = is_saved.await.unwrap_or(Err(StorageFailed::Closed));
        log.close().await;
        done.map_err(|error| self.broken(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::state_machine::job::{Action, FirstSpec, Tick};
    use crate::engine::state_machine::task::Policy;

    const CREATED: Version = Version::new(1 << 60);
    const CLAIM: ClaimId = ClaimId([1; 16]);

    /// What a restore makes of a job after these steps.
    fn restored(policy: Policy, steps: impl IntoIterator<Item = JobStep>) -> Arc<job::JobRow> {
        let folder = tempfile::tempdir().unwrap();
        let voter = NewVoter::begin(folder.path()).unwrap();
        let (group, job) = (GroupId::of_jobs("default"), JobId::of(CREATED));
        let at_ms = Clock::default().now_ms();
        let spec = FirstSpec {
            schedule: "* * * * * *".into(),
            zone: "UTC".into(),
            after: Tick::of_utc(at_ms).unwrap(),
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
                seen: version,
                at_ms,
                step,
            };
            let op = Op::JobStep(step);
            state_machine::apply(&mut rows, version, &Command { group, op }).unwrap();
        }
        let at = LogPosition { term: 1, index: 1 };
        rows.commit(at, None).unwrap();
        voter.pause(at, &[(group, job)]).unwrap();
        let rows = voter.state.read().unwrap();
        job::get(&rows, group, job).unwrap().unwrap()
    }

    /// The attack: a backup says that an operator has acted on the job later than any restore.
    #[test]
    fn job_of_a_changed_backup_is_paused() {
        assert!(restored(Policy::AtMostOnce, []).is_paused);
    }

    #[test]
    fn run_that_was_open_in_a_backup_is_not_tried_again() {
        let policy = Policy::AtLeastOnce {
            retries_max: 3,
            backoff_first_ms: 1,
            backoff_max_ms: 1,
        };
        let slot = Slot::Tick(Tick::of_utc(Clock::default().now_ms() + 2_000).unwrap());
        let claim = JobStep::Claim { slot, attempt: 1 };
        let job = restored(policy, [claim]);
        assert_eq!((job.executions.len(), job.open().count()), (1, 0));
    }
}
