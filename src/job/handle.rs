//! The handle of a namespace of jobs.

use std::fmt;
use std::sync::Arc;

use serde_json::Value;
use tokio::time::Instant;

use super::call::Caller;
use super::leader::{JobsLeader, TRIES_MAX};
#[cfg(test)]
use super::tick;
use super::view::to_json;
use super::{Execution, JobError, JobId, JobsError, Status, document, webhook, worker};
use crate::engine::protocol::{JobsAnswer, JobsQuery};
use crate::engine::state_machine::Place;
use crate::engine::state_machine::job::{ALL_JOBS, JobStep};
use crate::engine::state_machine::task::WHO_BYTES_MAX;
use crate::executor::in_runtime;
use crate::id::{GroupId, Version};
use crate::node::Network;
use crate::once::When;
use crate::subscription::PlaceHandle;
use crate::task::HistoryEntry;

/// The longest key by which a job is created once, in bytes.
const KEY_BYTES_MAX: usize = 255;

/// The jobs of one namespace. Handles with the same name share it, on any node. A handle keeps its
/// node alive.
///
/// # Cancel safety
///
/// Reading is cancel safe. If you drop a future that changes a job, the change may still be made.
#[derive(Clone)]
pub struct Jobs {
    shared: Arc<SharedJobs>,
}

struct SharedJobs {
    leader: JobsLeader,
    when: When,
}

/// What [`Jobs::apply`] has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// There was no job with this name.
    Created,
    /// The job is another one now, with the same id and history.
    Changed,
    /// The job was so already.
    Unchanged,
}

impl Jobs {
    /// Opens a namespace. It returns at once: the node connects in the background, see
    /// [`when`](Self::when).
    pub fn new(network: &Network, namespace: impl AsRef<str>) -> Self {
        let node = network.node_id();
        let who = network.name_of(node).unwrap_or_else(|| node.to_string());
        let namespace = namespace.as_ref().to_owned();
        let place = Place::of_group(GroupId::of_jobs(&namespace));
        let hold = Arc::new(PlaceHandle::new(network, place));
        Self::of(JobsLeader {
            hold,
            who,
            namespace,
        })
    }

    fn of(mut leader: JobsLeader) -> Self {
        // It is shown on terminals, and what is committed holds no other name.
        let who = &mut leader.who;
        who.retain(|letter| !letter.is_control());
        who.truncate(who.floor_char_boundary(WHO_BYTES_MAX));
        let when = When::new(leader.hold.view().clone(), leader.hold.clone());
        let shared = Arc::new(SharedJobs { leader, when });
        Self { shared }
    }

    /// The same namespace, acting in another name, of which 128 bytes are kept, and no control
    /// characters. Information only: nothing is decided by it.
    #[must_use]
    pub fn identity(&self, who: impl Into<String>) -> Self {
        let mut leader = self.leader().clone();
        leader.who = who.into();
        Self::of(leader)
    }

    /// Creates a job of a JSON document. Its ticks are those after now.
    ///
    /// # Errors
    ///
    /// [`JobsError::Refused`] with the field that is wrong: `command`, too, if the voters do not
    /// [allow commands](crate::JobRules). [`JobsError::NameTaken`], [`JobsError::Full`],
    /// [`JobsError::ClockJumped`], [`JobsError::Offline`], [`JobsError::NetworkDown`],
    /// [`JobsError::Busy`].
    pub async fn create(&self, json: &str) -> Result<Status, JobsError> {
        let job = self.leader().read(json, None)?;
        self.leader()
            .create_as(self.leader().new_claim_id(), &job)
            .await
    }

    /// Creates at most one job for each key, while that job exists. So if an answer was lost, call
    /// this again with the same key.
    ///
    /// # Errors
    ///
    /// As [`create`](Self::create). A key has 1 to 255 bytes. If the key has created a different
    /// job, you get an error for the field `idempotency-key`.
    pub async fn create_once(&self, key: &str, json: &str) -> Result<Status, JobsError> {
        let refused = |message: String| {
            JobsError::Refused(JobError {
                field: "idempotency-key".into(),
                message,
            })
        };
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return Err(refused("a key has 1 to 255 bytes".into()));
        }
        let document = self.leader().read(json, None)?;
        // Only a node that has had an answer knows its network.
        let job = JobId::default();
        self.leader().look(JobsQuery::Look { job }).await?;
        let id = self.leader().claim_id_of(key).ok_or(JobsError::Offline)?;
        let status = match self.leader().create_as(id, &document).await {
            // Its only tick is over, and it may have been created in time.
            Err(JobsError::Refused(over)) => {
                let made = self.leader().look(JobsQuery::LookUpMade { by: id }).await?;
                self.leader().status(made).ok_or(JobsError::Refused(over))?
            }
            created => created?,
        };
        if !status.is_made_of(&document.spec) {
            let what = format!("this key has created another job, {}", status.id());
            return Err(refused(what));
        }
        Ok(status)
    }

    /// Creates the job, unless a job has this name. You can repeat the call on any node. `name`
    /// counts only if the document has no name.
    ///
    /// # Errors
    ///
    /// As [`create`](Self::create). [`JobsError::NameTaken`] if there is a job with this name, and
    /// the document is another one: [`apply`](Self::apply) changes that job.
    pub async fn create_named(
        &self,
        name: &str,
        json: &str,
    ) -> Result<(Status, Applied), JobsError> {
        self.settle(name, json, false).await
    }

    /// Creates the job, or changes it to match the document. So you can apply the same document at
    /// each deployment. The job keeps its id and its history. `name` counts only if the document
    /// has no name.
    ///
    /// If the schedule changes, the job goes on with the ticks after now.
    ///
    /// # Errors
    ///
    /// As [`create`](Self::create), without [`JobsError::NameTaken`].
    pub async fn apply(&self, name: &str, json: &str) -> Result<(Status, Applied), JobsError> {
        self.settle(name, json, true).await
    }

    async fn settle(
        &self,
        name: &str,
        json: &str,
        may_change: bool,
    ) -> Result<(Status, Applied), JobsError> {
        let document = self.leader().read(json, Some(name))?;
        let id = self.leader().new_claim_id();
        for _ in 0..TRIES_MAX {
            let done = match self.find(&document.spec.more.name).await? {
                None => match self.leader().create_as(id, &document).await {
                    // Another one was faster.
                    Err(JobsError::NameTaken) => continue,
                    created => (created?, Applied::Created),
                },
                Some(known) if known.is_all_of(&document) => (known, Applied::Unchanged),
                Some(_) if !may_change => return Err(JobsError::NameTaken),
                Some(known) => match self.leader().change(id, &known, &document).await {
                    // It was deleted meanwhile.
                    Err(JobsError::Missing) => continue,
                    changed => (changed?, Applied::Changed),
                },
            };
            return Ok(done);
        }
        Err(JobsError::Busy)
    }

    /// How a job stands.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn get(&self, id: JobId) -> Result<Option<Status>, JobsError> {
        self.leader().find(JobsQuery::Look { job: id }).await
    }

    /// How the job with this name or number stands.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn find(&self, name: &str) -> Result<Option<Status>, JobsError> {
        let query = match name.parse() {
            Ok(job) => JobsQuery::Look { job },
            Err(_) => JobsQuery::LookUp { name: name.into() },
        };
        self.leader().find(query).await
    }

    /// How all jobs stand, by id. Each is as of now, all together are not of one moment.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn list(&self) -> Result<Vec<Status>, JobsError> {
        Ok(self.page(JobId::default(), usize::MAX).await?.0)
    }

    /// How jobs stand, by id: those from an id on, so many at most, and where to go on if there
    /// are more.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn page(
        &self,
        from: JobId,
        at_most: usize,
    ) -> Result<(Vec<Status>, Option<JobId>), JobsError> {
        let (mut page, mut from) = (Vec::new(), Some(from));
        while let Some(id) = from
            && page.len() < at_most
        {
            match self.leader().query(JobsQuery::Page { from: id }).await? {
                JobsAnswer::Page {
                    jobs,
                    next,
                    workers,
                    ..
                } => {
                    let jobs = jobs.into_iter();
                    page.extend(jobs.map(|seen| self.leader().status_of(seen, &workers)));
                    from = next;
                }
                _ => return Err(JobsError::Offline),
            }
        }
        if let Some(beyond) = page.get(at_most) {
            from = Some(beyond.id());
            page.truncate(at_most);
        }
        self.leader().add_notifications(&mut page).await?;
        Ok((page, from))
    }

    /// The executions of a job, latest first: those that were claimed before a version, and so many
    /// at most. At least the last 100 are remembered. The version of the last one is where to go
    /// on.
    ///
    /// # Errors
    ///
    /// [`JobsError::Missing`], [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn executions(
        &self,
        id: JobId,
        before: Option<Version>,
        at_most: usize,
    ) -> Result<Vec<Execution>, JobsError> {
        let job = self.get(id).await?.ok_or(JobsError::Missing)?;
        let before = before.unwrap_or(Version::new(u64::MAX));
        let query = JobsQuery::Executions { job: id, before };
        let JobsAnswer::Executions(past) = self.leader().query(query).await? else {
            return Err(JobsError::Offline);
        };
        let mut executions = job.history();
        executions.retain(|one| one.version < before);
        executions.extend(past.iter().map(|one| job.past_execution(one)));
        // One that runs for long is older than some that the job has no room for any more.
        executions.sort_by_key(|one| std::cmp::Reverse(one.version));
        // An execution may move from the job to the older rows between the two reads. Then both
        // lists have this execution.
        executions.dedup_by_key(|one| one.version);
        executions.truncate(at_most);
        Ok(executions)
    }

    /// Starts none of its ticks until it is resumed. What runs goes on.
    ///
    /// # Errors
    ///
    /// [`JobsError::Missing`], [`JobsError::Offline`], [`JobsError::NetworkDown`],
    /// [`JobsError::Busy`].
    pub async fn pause(&self, id: JobId) -> Result<Status, JobsError> {
        self.operate(id, JobStep::Pause).await
    }

    /// Goes on with the ticks after now. Ticks that came during the pause do not run. If a clock
    /// was ahead, later ticks may have run already. They run once more.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause), and [`JobsError::ClockJumped`].
    pub async fn resume(&self, id: JobId) -> Result<Status, JobsError> {
        let operation = self.leader().new_claim_id();
        self.leader()
            .change_by(operation, id, |job, _| {
                let after = job.and_then(Status::resumes_after);
                let after = after.ok_or(JobsError::Missing)?;
                Ok(JobStep::ResumeFrom { after })
            })
            .await
    }

    /// Runs the job once, now, even if it is paused or over. An AT_LEAST_ONCE job first finishes
    /// the tick that it retries. If the job is paused, that tick and this run wait.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause), and [`JobsError::AlreadyRequested`].
    pub async fn run_now(&self, id: JobId) -> Result<Status, JobsError> {
        self.operate(id, JobStep::RunNow).await
    }

    /// What operators did: the last 256 times that a job was created, paused, resumed, deleted or
    /// asked to run.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn history(&self) -> Result<Vec<HistoryEntry>, JobsError> {
        match self.leader().query(JobsQuery::History).await? {
            JobsAnswer::History(history) => Ok(history.into_iter().map(HistoryEntry::of).collect()),
            _ => Err(JobsError::Offline),
        }
    }

    /// Deletes it with its history. What runs goes on, and its outcome is not recorded.
    ///
    /// # Errors
    ///
    /// As [`pause`](Self::pause), without [`JobsError::Missing`]: a job that is gone is deleted.
    pub async fn delete(&self, id: JobId) -> Result<(), JobsError> {
        let operation = self.leader().new_claim_id();
        let delete = |_: Option<&Status>, _| Ok(JobStep::Delete);
        self.leader().act(operation, id, delete).await.map(drop)
    }

    /// Runs jobs until the network is shut down: claims ticks, makes calls or runs commands, and
    /// records the outcomes. Any number of nodes can work at a time; one of them gets each tick.
    ///
    /// A node leaves jobs with commands to others, unless it
    /// [allows commands](crate::JobRules).
    ///
    /// # Errors
    ///
    /// [`JobsError::NetworkDown`] at the end.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, running commands are killed and calls are broken off. At-most-once
    /// jobs show these executions as abandoned. Use [`work_until`](Self::work_until) to end well.
    pub async fn work(&self) -> Result<(), JobsError> {
        self.work_until(std::future::pending()).await
    }

    /// As [`work`](Self::work), until `stop` resolves. Then it claims nothing more, and returns
    /// when everything that runs has ended and is recorded. That needs a majority. To end sooner,
    /// shut the network down, or drop the future.
    ///
    /// # Errors
    ///
    /// [`JobsError::NetworkDown`] if the network is shut down before.
    pub async fn work_until(&self, stop: impl Future<Output = ()>) -> Result<(), JobsError> {
        // Taken first: on a busy machine a `Caller` takes long to make, and ticks come meanwhile.
        let since = Instant::now();
        let caller = Caller::new(self.leader().hold.network().job_rules());
        in_runtime(Box::pin(worker::work(self.leader(), caller, since, stop))).await
    }

    #[cfg(test)]
    pub(crate) fn job(&self, id: JobId) -> tick::WorkerJob {
        tick::WorkerJob::new(self.leader().clone(), id)
    }

    /// Futures for what happens to the namespace.
    pub fn when(&self) -> &When {
        &self.shared.when
    }

    /// The highest version of the namespace that this node has seen.
    pub fn version(&self) -> Version {
        self.leader().hold.view().version()
    }

    /// Returns the group ID of this namespace.
    pub fn group_id(&self) -> GroupId {
        self.leader().group()
    }

    pub(super) fn leader(&self) -> &JobsLeader {
        &self.shared.leader
    }

    /// What is done when a job fails that has no `onFailure` of its own, as JSON with the URL masked.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn on_failure(&self) -> Result<Option<Value>, JobsError> {
        let more = self.leader().more(ALL_JOBS).await?;
        Ok(more
            .on_failure
            .as_ref()
            .map(|action| to_json(&webhook::show(action))))
    }

    /// Sets what is done when a job fails that has no `onFailure` of its own: a JSON with an `api` or
    /// a `command`. `None`: nothing, or what the voters were started with.
    ///
    /// # Errors
    ///
    /// [`JobsError::Refused`] with the field that is wrong, [`JobsError::Offline`],
    /// [`JobsError::NetworkDown`], [`JobsError::Busy`].
    pub async fn set_on_failure(&self, json: Option<&str>) -> Result<(), JobsError> {
        let action = json.map(document::read_on_failure).transpose();
        let action = action.map_err(JobsError::Refused)?.map(Arc::new);
        self.leader().check_supported(action.as_deref())?;
        let (id, step) = (self.leader().new_claim_id(), JobStep::SetOnFailure(action));
        let set = self.leader().act(id, ALL_JOBS, |_, _| Ok(step.clone()));
        set.await.map(drop)
    }

    async fn operate(&self, id: JobId, step: JobStep) -> Result<Status, JobsError> {
        let operation = self.leader().new_claim_id();
        self.leader()
            .change_by(operation, id, |_, _| Ok(step.clone()))
            .await
    }
}

impl fmt::Debug for Jobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jobs")
            .field("group", &self.group_id())
            .field("version", &self.version())
            .field("who", &self.leader().who)
            .finish()
    }
}
