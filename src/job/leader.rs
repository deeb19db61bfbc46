//! What a handle and a worker ask the leader of a namespace.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::sleep;

use super::document::{self, JobDocument};
use super::schedule::timestamp;
use super::{JobId, JobsError, Status};
use crate::engine::client::{JobStepResponse, NoAnswer};
use crate::engine::protocol::{
    Ask, JobMore, JobSeen, JobWorkers, JobsAnswer, JobsQuery, NotificationPage,
};
use crate::engine::state_machine::job::{
    Action, JobCommand, JobRefusal, JobReply, JobStep, QUEUE_LEVEL,
};
use crate::engine::state_machine::task::ClaimId;
use crate::engine::state_machine::{Op, level};
use crate::id::{GroupId, Version};
use crate::subscription::PlaceHandle;

/// How often something is tried on a job that changes all the time.
pub(super) const TRIES_MAX: u32 = 64;

/// A new network gets its level a moment after it begins. Until then it refuses what is new, and is
/// asked again so often, with this pause.
const LEVEL_TRIES_MAX: u32 = 40;
const LEVEL_PAUSE: Duration = Duration::from_millis(50);

/// The pauses between two tries to reach a leader, in milliseconds: doubled from the first up to
/// the second.
const RETRY_MS: u64 = 100;
const RETRY_MS_MAX: u64 = 5_000;

/// One namespace, asked in somebody's name.
#[derive(Clone)]
pub(super) struct JobsLeader {
    pub(super) hold: Arc<PlaceHandle>,
    pub(super) who: String,
    pub(super) namespace: String,
}

/// What became of a step.
pub(super) enum JobStepped {
    /// It was committed, and this is the answer.
    Taken(Box<JobReply>),
    /// A claim that came too soon: nothing was committed.
    NotYet { wait_ms: u64 },
}

/// How a job stands, if it is there.
pub(super) struct Looked {
    pub(super) version: Version,
    pub(super) seen: Option<Box<JobSeen>>,
    pub(super) workers: JobWorkers,
}

impl JobsLeader {
    pub(super) fn group(&self) -> GroupId {
        self.hold.group()
    }

    pub(super) fn command(
        &self,
        job: JobId,
        id: ClaimId,
        seen: Version,
        step: JobStep,
    ) -> JobCommand {
        JobCommand {
            job,
            id,
            by: self.who.clone(),
            seen,
            at_ms: 0,
            step,
        }
    }

    /// A new id, at random.
    pub(super) fn new_claim_id(&self) -> ClaimId {
        ClaimId(self.hold.network().random_id())
    }

    /// The same id for each command with this key. `None` until this node is linked.
    pub(super) fn claim_id_of(&self, key: &str) -> Option<ClaimId> {
        // It is part of the key of each call, so no other cluster or namespace may make the same
        // id.
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.hold.network().network_id()?.0);
        hasher.update(self.hold.group().as_bytes());
        hasher.update(key.as_bytes());
        let mut id = ClaimId([0; 16]);
        id.0.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Some(id)
    }

    pub(super) async fn look(&self, query: JobsQuery) -> Result<Looked, NoAnswer> {
        match self.query(query).await? {
            JobsAnswer::Seen {
                version,
                seen,
                workers,
            } => Ok(Looked {
                version,
                seen,
                workers,
            }),
            _ => Err(NoAnswer::Offline),
        }
    }

    /// Whether a voter that this node is linked to runs the first release.
    pub(super) fn has_old_voters(&self) -> bool {
        self.hold.network().client().oldest_voter() == level::FIRST
    }

    /// What belongs to a job beside its row. Voters of the first release have nothing there.
    pub(super) async fn more(&self, job: JobId) -> Result<JobMore, NoAnswer> {
        if self.has_old_voters() {
            return Ok(JobMore::default());
        }
        match self.query(JobsQuery::More { job }).await {
            Ok(JobsAnswer::More(more)) => Ok(*more),
            Err(NoAnswer::Offline) if self.has_old_voters() => Ok(JobMore::default()),
            Err(error) => Err(error),
            Ok(_) => Err(NoAnswer::Offline),
        }
    }

    /// Lists the undelivered notifications of these jobs, or returns `None` if the cluster's feature
    /// level has no queue.
    pub(super) async fn notifications(
        &self,
        jobs: RangeInclusive<JobId>,
    ) -> Result<Option<NotificationPage>, NoAnswer> {
        let is_unsupported = || self.hold.network().client().oldest_voter() < QUEUE_LEVEL;
        let (mut from, to) = jobs.into_inner();
        let mut queued = Vec::new();
        while !is_unsupported() {
            let page = match self.query(JobsQuery::Notifications { from, to }).await {
                Ok(JobsAnswer::Notifications(Some(page))) => page,
                Ok(JobsAnswer::Notifications(None)) => break,
                Err(NoAnswer::Offline) if is_unsupported() => break,
                Err(error) => return Err(error),
                Ok(_) => return Err(NoAnswer::Offline),
            };
            queued.extend(page.queued);
            match page.next {
                Some(next) => from = next,
                None => return Ok(Some(NotificationPage { queued, ..page })),
            }
        }
        Ok(None)
    }

    /// Adds the errors of undelivered notifications to jobs that are sorted by ID.
    pub(super) async fn add_notifications(&self, jobs: &mut [Status]) -> Result<(), NoAnswer> {
        let Some((first, last)) = jobs.first().zip(jobs.last()) else {
            return Ok(());
        };
        let page = self.notifications(first.id()..=last.id()).await?;
        for queued in page.into_iter().flat_map(|page| page.queued) {
            if let Ok(at) = jobs.binary_search_by_key(&queued.row.job, Status::id) {
                jobs[at].add_notification(&queued.row);
            }
        }
        Ok(())
    }

    /// Refuses an `onFailure` that a connected voter's release could not use.
    pub(super) fn check_supported(&self, action: Option<&Action>) -> Result<(), JobsError> {
        let oldest = self.hold.network().client().oldest_voter();
        let needs_newer = action.is_some_and(Action::has_url_file) && oldest < QUEUE_LEVEL;
        if needs_newer || self.has_old_voters() {
            return Err(JobsError::not_finalized());
        }
        Ok(())
    }

    pub(super) async fn query(&self, query: JobsQuery) -> Result<JobsAnswer, NoAnswer> {
        let group = self.group();
        let answer = self.hold.ask(Ask::Jobs { group, query }).await?;
        if let JobsAnswer::Seen { version, .. } | JobsAnswer::Page { version, .. } = &answer {
            self.hold.observe_version(*version, None);
        }
        Ok(answer)
    }

    /// Commits a step for which a leader never answers `NotYet`.
    pub(super) async fn commit(&self, command: JobCommand) -> Result<JobReply, NoAnswer> {
        match self.step(command).await? {
            JobStepped::Taken(answer) => Ok(*answer),
            JobStepped::NotYet { .. } => Err(NoAnswer::Offline),
        }
    }

    /// Commits a step, the same one until it is answered or time is up.
    pub(super) async fn step(&self, command: JobCommand) -> Result<JobStepped, NoAnswer> {
        match self.hold.commit(Op::JobStep(command)).await? {
            JobStepResponse::Committed(reply) => {
                self.hold.observe_version(reply.version, None);
                reply.job.map(JobStepped::Taken).ok_or(NoAnswer::Offline)
            }
            JobStepResponse::NotYet { wait_ms } => Ok(JobStepped::NotYet { wait_ms }),
        }
    }

    pub(super) async fn find(&self, query: JobsQuery) -> Result<Option<Status>, JobsError> {
        let looked = self.look(query).await?;
        let Some(status) = self.status(looked) else {
            return Ok(None);
        };
        let more = self.more(status.id()).await?;
        let mut status = status.with_more(more);
        self.add_notifications(std::slice::from_mut(&mut status))
            .await?;
        Ok(Some(status))
    }

    pub(super) fn status(&self, looked: Looked) -> Option<Status> {
        Some(self.status_of(*looked.seen?, &looked.workers))
    }

    pub(super) fn status_of(&self, seen: JobSeen, workers: &JobWorkers) -> Status {
        Status::new(seen, workers, &self.namespace)
    }

    pub(super) fn read(&self, json: &str, name: Option<&str>) -> Result<JobDocument, JobsError> {
        let document = JobDocument::read(json, self.now(), name);
        let document = document.map_err(JobsError::Refused)?;
        if let Some(action) = &document.on_failure {
            self.check_supported(Some(action))?;
        }
        Ok(document)
    }

    pub(super) async fn create_as(
        &self,
        id: ClaimId,
        document: &JobDocument,
    ) -> Result<Status, JobsError> {
        let created = self.change_by(id, JobId::default(), |_, now| {
            let spec = document::made_at(&document.spec, now).map_err(JobsError::Refused)?;
            Ok(match &document.on_failure {
                None => JobStep::Create(spec.into()),
                Some(action) => JobStep::CreateWith(spec.into(), action.clone().into()),
            })
        });
        Ok(created.await?.with_on_failure(document))
    }

    pub(super) async fn change(
        &self,
        id: ClaimId,
        known: &Status,
        document: &JobDocument,
    ) -> Result<Status, JobsError> {
        let keep_id = self.new_claim_id();
        let job = known.id();
        let keep = self.command(job, keep_id, Version::ZERO, JobStep::KeepFailures);
        self.commit(keep).await?;
        // Voters of the first release know only this form.
        let is_old_form = document.on_failure.is_none() && !known.has_on_failure();
        let changed = self.change_by(id, job, |job, _| {
            let spec = job.ok_or(JobsError::Missing)?.changed_to(&document.spec);
            let spec = spec.map_err(JobsError::Refused)?.into();
            Ok(if is_old_form {
                JobStep::Change(spec)
            } else {
                let action = document.on_failure.clone();
                JobStep::ChangeWith(spec, action.map(Arc::new))
            })
        });
        Ok(changed.await?.with_on_failure(document))
    }

    pub(super) async fn change_by(
        &self,
        id: ClaimId,
        job: JobId,
        step: impl Fn(Option<&Status>, Timestamp) -> Result<JobStep, JobsError>,
    ) -> Result<Status, JobsError> {
        let (answer, workers) = self.act(id, job, step).await?;
        let seen = JobSeen {
            job: answer.job.ok_or(JobsError::Missing)?,
            // The leader heard of what runs a moment ago, or nothing says otherwise.
            silent_ms: Vec::new(),
        };
        Ok(self.status_of(seen, &workers))
    }

    /// Makes a step from the current job and the leader's time, and commits the step. If somebody
    /// changes the job meanwhile, this starts again with the changed job. All tries have the same
    /// id, so at most one of them takes effect.
    pub(super) async fn act(
        &self,
        id: ClaimId,
        job: JobId,
        step: impl Fn(Option<&Status>, Timestamp) -> Result<JobStep, JobsError>,
    ) -> Result<(JobReply, JobWorkers), JobsError> {
        let mut waits = 0..LEVEL_TRIES_MAX;
        for _ in 0..TRIES_MAX {
            let looked = self.look(JobsQuery::Look { job }).await?;
            let (version, workers) = (looked.version, looked.workers.clone());
            let status = self.status(looked);
            let step = step(status.as_ref(), timestamp(workers.now_ms))?;
            let programs = step.programs().collect::<Vec<_>>().join(",");
            let command = self.command(job, id, version, step);
            let answer = self.commit(command).await?;
            match answer.refused {
                None => return Ok((answer, workers)),
                Some(JobRefusal::Changed) => {}
                Some(JobRefusal::NotFinalized) if waits.next().is_some() => {
                    sleep(LEVEL_PAUSE).await;
                }
                Some(refusal) => return Err(JobsError::of(refusal, &programs)),
            }
        }
        Err(JobsError::Busy)
    }

    /// The wall clock of this node.
    pub(super) fn now(&self) -> Timestamp {
        timestamp(self.hold.network().clock().now_ms())
    }
}

/// Asks until there is an answer. It ends when the network is shut down.
pub(super) async fn until_known<T, F>(mut ask: impl FnMut() -> F) -> Result<T, JobsError>
where
    F: Future<Output = Result<T, JobsError>>,
{
    let mut pause_ms = RETRY_MS;
    loop {
        match ask().await {
            Err(JobsError::Offline) => {
                sleep(Duration::from_millis(pause_ms)).await;
                pause_ms = (pause_ms * 2).min(RETRY_MS_MAX);
            }
            known => return known,
        }
    }
}
