//! `Jobs`, the public handle to a namespace of jobs.

use std::fmt;
use std::sync::Arc;

use serde_json::Value;
use tokio::time::Instant;

use super::action::call::ActionRunner;
use super::client::{CONFLICT_RETRIES_MAX, JobsClient};
#[cfg(test)]
use super::tick;
use super::view::to_json;
use super::{
    Execution, JobId, JobsError, Status, StopError, document, running::worker, stop, webhook,
};
use crate::engine::protocol::{JobsQuery, JobsResponse};
use crate::engine::state_machine::WatchKey;
use crate::engine::state_machine::job::{ALL_JOBS, JobStep};
use crate::engine::state_machine::task::ACTOR_BYTES_MAX;
use crate::executor::{boxed_in_runtime, in_runtime};
use crate::id::{GroupId, Version};
use crate::node::Network;
use crate::once::When;
use crate::subscription::Subscription;
use crate::task::HistoryEntry;

/// Maximum length of the idempotency key of `create_once`.
const KEY_BYTES_MAX: usize = 255;

/// A handle to the jobs of one namespace. Handles with the same namespace share its jobs across
/// nodes. A handle keeps its node alive.
///
/// # Cancel safety
///
/// Reads are cancel safe. If you drop a future that changes a job, the change may still commit.
#[derive(Clone)]
pub struct Jobs {
    shared: Arc<SharedJobs>,
}

struct SharedJobs {
    client: JobsClient,
    when: When,
}

/// The effect of [`Jobs::apply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// No job had this name, so one was created.
    Created,
    /// The job was updated and keeps its ID and history.
    Changed,
    /// The job already matched the document.
    Unchanged,
}

impl Jobs {
    /// Opens a namespace. Returns immediately while the node connects in the background; see
    /// [`when`](Self::when).
    pub fn new(network: &Network, namespace: impl AsRef<str>) -> Self {
        let identity = network.node_name();
        let namespace = namespace.as_ref().to_owned();
        let key = WatchKey::for_group(GroupId::of_jobs(&namespace));
        let subscription = Arc::new(Subscription::new(network, key));
        Self::from_client(JobsClient {
            subscription,
            identity,
            namespace,
        })
    }

    fn from_client(mut client: JobsClient) -> Self {
        // Sanitize the name: it is printed on terminals, and committed names must satisfy these
        // limits.
        let identity = &mut client.identity;
        identity.retain(|c| !c.is_control());
        identity.truncate(identity.floor_char_boundary(ACTOR_BYTES_MAX));

        let when = When::new(
            client.subscription.view().clone(),
            client.subscription.clone(),
        );
        let shared = Arc::new(SharedJobs { client, when });
        Self { shared }
    }

    /// Returns a handle to the same namespace that records its changes under another name. The name
    /// is truncated to 128 bytes and stripped of control characters. It is informational and grants
    /// nothing.
    #[must_use]
    pub fn identity(&self, identity: impl Into<String>) -> Self {
        let mut client = self.client().clone();
        client.identity = identity.into();
        Self::from_client(client)
    }

    /// Creates a job from a JSON document. Its first tick is the next one after now.
    ///
    /// # Errors
    ///
    /// [`JobsError::Invalid`] names the invalid field, which is `command` if the voters do not
    /// [allow commands](crate::JobRules). Also [`JobsError::NameTaken`], [`JobsError::Full`],
    /// [`JobsError::ClockJumped`], [`JobsError::Offline`], [`JobsError::NetworkDown`] and
    /// [`JobsError::Busy`].
    pub async fn create(&self, json: &str) -> Result<Status, JobsError> {
        let job = self.client().parse_document(json, None)?;
        self.client()
            .create_with_id(self.client().new_claim_id(), &job)
            .await
    }

    /// Creates a job idempotently: a key creates at most one job for as long as that job exists. If
    /// the response is lost, retry with the same key.
    ///
    /// # Errors
    ///
    /// As for [`create`](Self::create). Fails for the field `idempotency-key` if the key is not 1
    /// to 255 bytes long or has already created a different job.
    pub async fn create_once(&self, key: &str, json: &str) -> Result<Status, JobsError> {
        let refused = |message: &str| JobsError::invalid("idempotency-key", message);
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return Err(refused("the key must be 1 to 255 bytes long"));
        }

        let client = self.client();
        let document = client.parse_document(json, None)?;

        // The claim ID depends on the network ID, which a node learns from its first response.
        let job = JobId::default();
        client.status(JobsQuery::Get { job }).await?;
        let id = client.claim_id_for_key(key).ok_or(JobsError::NO_RESPONSE)?;

        let status = match client.create_with_id(id, &document).await {
            // The job's only tick has passed, but an earlier call may have created it in time.
            Err(JobsError::Invalid(error)) => {
                let earlier = client.status(JobsQuery::GetByCreation { by: id }).await?;
                earlier.ok_or(JobsError::Invalid(error))?
            }
            created => created?,
        };

        if !status.matches_spec(&document.spec) {
            let message = format!(
                "this key has already created a different job, {}",
                status.id()
            );
            return Err(refused(&message));
        }

        Ok(status)
    }

    /// Creates the job unless one with this name exists. The call is idempotent, on any node.
    /// `name` is used only if the document has none.
    ///
    /// # Errors
    ///
    /// As for [`create`](Self::create). Returns [`JobsError::NameTaken`] if a job with this name
    /// has a different document; use [`apply`](Self::apply) to change it.
    pub async fn create_named(
        &self,
        name: &str,
        json: &str,
    ) -> Result<(Status, Applied), JobsError> {
        self.upsert(name, json, false).await
    }

    /// Creates the job, or updates it to match the document. The call is idempotent, so every
    /// deployment can apply the same document. An updated job keeps its ID and history. `name` is
    /// used only if the document has none.
    ///
    /// If the schedule changes, the job continues with the next tick after now.
    ///
    /// # Errors
    ///
    /// As for [`create`](Self::create), except [`JobsError::NameTaken`].
    pub async fn apply(&self, name: &str, json: &str) -> Result<(Status, Applied), JobsError> {
        self.upsert(name, json, true).await
    }

    /// Creates the job with this name, or changes it if `may_change` is set. Starts over if another
    /// call creates or deletes the job concurrently.
    async fn upsert(
        &self,
        name: &str,
        json: &str,
        may_change: bool,
    ) -> Result<(Status, Applied), JobsError> {
        let client = self.client();
        let document = client.parse_document(json, Some(name))?;
        let id = client.new_claim_id();

        for _ in 0..CONFLICT_RETRIES_MAX {
            match self.find(&document.spec.extension.name).await? {
                None => match client.create_with_id(id, &document).await {
                    // A concurrent call created it first.
                    Err(JobsError::NameTaken) => {}
                    created => return Ok((created?, Applied::Created)),
                },
                Some(existing) if existing.matches_document(&document) => {
                    return Ok((existing, Applied::Unchanged));
                }
                Some(_) if !may_change => return Err(JobsError::NameTaken),
                Some(existing) => match client.change(id, &existing, &document).await {
                    // It was deleted concurrently.
                    Err(JobsError::Missing) => {}
                    changed => return Ok((changed?, Applied::Changed)),
                },
            }
        }

        Err(JobsError::Busy)
    }

    /// Returns the status of a job, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn get(&self, id: JobId) -> Result<Option<Status>, JobsError> {
        self.client().find(JobsQuery::Get { job: id }).await
    }

    /// Returns the status of the job with this name or numeric ID, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn find(&self, name: &str) -> Result<Option<Status>, JobsError> {
        let query = match name.parse() {
            Ok(job) => JobsQuery::Get { job },
            Err(_) => JobsQuery::GetByName { name: name.into() },
        };
        self.client().find(query).await
    }

    /// Returns the status of all jobs, ordered by ID. Each status is current, but the list is not
    /// an atomic snapshot.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn list(&self) -> Result<Vec<Status>, JobsError> {
        Ok(self.page(JobId::default(), usize::MAX).await?.0)
    }

    /// Returns up to `limit` jobs in ID order, starting at `from`, and the start of the next page
    /// if there is one.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn page(
        &self,
        from: JobId,
        limit: usize,
    ) -> Result<(Vec<Status>, Option<JobId>), JobsError> {
        let mut page = Vec::new();
        let mut from = Some(from);
        while let Some(id) = from
            && page.len() < limit
        {
            // A normal page has far fewer than `u16::MAX` jobs, so neither kind exceeds the limit.
            let query = match u16::try_from(limit - page.len()) {
                Ok(limit) => JobsQuery::ShortPage { from: id, limit },
                Err(_) => JobsQuery::Page { from: id },
            };

            let response = self.client().query(query).await?;
            let JobsResponse::Page {
                jobs,
                next,
                workers,
                ..
            } = response
            else {
                return Err(JobsError::NO_RESPONSE);
            };

            for observed in jobs {
                page.push(self.client().to_status(observed, &workers));
            }
            from = next;
        }

        self.client().add_notifications(&mut page).await?;
        Ok((page, from))
    }

    /// Returns up to `limit` executions of a job that were claimed before version `before`, latest
    /// first. At least the last 100 are retained. To get the next page, pass the version of the
    /// last result.
    ///
    /// # Errors
    ///
    /// [`JobsError::Missing`], [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn executions(
        &self,
        id: JobId,
        before: Option<Version>,
        limit: usize,
    ) -> Result<Vec<Execution>, JobsError> {
        let job = self.get(id).await?.ok_or(JobsError::Missing)?;

        let before = before.unwrap_or(Version::new(u64::MAX));
        let query = JobsQuery::Executions { job: id, before };
        let JobsResponse::Executions(archived) = self.client().query(query).await? else {
            return Err(JobsError::NO_RESPONSE);
        };

        let mut executions = job.history();
        executions.retain(|execution| execution.version < before);
        executions.extend(
            archived
                .iter()
                .map(|execution| job.archived_execution(execution)),
        );

        // A long-running execution stays in the job's row, so it can be older than archived ones.
        executions.sort_by_key(|execution| std::cmp::Reverse(execution.version));
        // An execution that is archived between the two reads appears in both lists.
        executions.dedup_by_key(|execution| execution.version);
        executions.truncate(limit);
        Ok(executions)
    }

    /// Pauses a job, so that no tick starts until it is resumed. Running executions continue
    /// unless you [`stop`](Self::stop) them.
    ///
    /// # Errors
    ///
    /// [`JobsError::Missing`], [`JobsError::Offline`], [`JobsError::NetworkDown`],
    /// [`JobsError::Busy`].
    pub async fn pause(&self, id: JobId) -> Result<Status, JobsError> {
        self.commit_step(id, JobStep::Pause).await
    }

    /// Resumes a job with the next tick after now. Ticks that were due during the pause do not run.
    /// Future ticks that already ran because a clock was ahead will run again.
    ///
    /// # Errors
    ///
    /// As for [`pause`](Self::pause), and [`JobsError::ClockJumped`].
    pub async fn resume(&self, id: JobId) -> Result<Status, JobsError> {
        let claim_id = self.client().new_claim_id();
        let resume = |job: Option<&Status>, _| {
            let unreadable = "this build cannot read the job's schedule or time zone: use a later \
                              release";
            match job.ok_or(JobsError::Missing)?.resumes_after() {
                Some(after) => Ok(JobStep::ResumeFrom { after }),
                None => Err(JobsError::invalid("schedule", unreadable)),
            }
        };
        self.client().update(claim_id, id, resume).await
    }

    /// Requests one immediate run, even if the job is paused or over. An `AT_LEAST_ONCE` job first
    /// finishes a tick that it is retrying; while the job is paused, that tick and this run both
    /// wait.
    ///
    /// # Errors
    ///
    /// As for [`pause`](Self::pause), and [`JobsError::AlreadyRequested`].
    pub async fn run_now(&self, id: JobId) -> Result<Status, JobsError> {
        self.commit_step(id, JobStep::RunNow).await
    }

    /// Ends the job's executions that are running or waiting for a retry, on whichever worker, and
    /// returns them once they have ended. Each fails with "stopped by" and this handle's
    /// [identity](Self::identity), and is not retried. The schedule continues unless the job is
    /// paused.
    ///
    /// A call is aborted. A command and its descendants get SIGTERM, and SIGKILL after 10 s.
    ///
    /// # Errors
    ///
    /// [`StopError::StillRunning`], [`StopError::RetryPending`], [`StopError::Unreached`], and
    /// those of [`pause`](Self::pause). A repeated call also stops executions that have started
    /// since.
    pub async fn stop(&self, id: JobId) -> Result<Vec<Execution>, StopError> {
        let slots = boxed_in_runtime(stop::stop(self.client(), id)).await?;
        let mut executions = self.executions(id, None, usize::MAX).await?;
        executions.retain(|execution| slots.contains(&execution.slot));
        Ok(executions)
    }

    /// Returns the audit log of the namespace: the last 256 times that a job was created, changed,
    /// paused, resumed, stopped, deleted or run manually.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn history(&self) -> Result<Vec<HistoryEntry>, JobsError> {
        let history = stop::without_preparations(self.client().history().await?);
        Ok(history.into_iter().map(HistoryEntry::from_row).collect())
    }

    /// Deletes a job and its history. It first [stops](Self::stop) running executions and waits up
    /// to 20 s for them, so that a job that replaces this one cannot overlap with them.
    ///
    /// # Errors
    ///
    /// As for [`pause`](Self::pause), except [`JobsError::Missing`]: deleting a missing job
    /// succeeds.
    pub async fn delete(&self, id: JobId) -> Result<(), JobsError> {
        match boxed_in_runtime(stop::prepare_deletion(self.client(), id)).await {
            Err(JobsError::Missing) => return Ok(()),
            prepared => prepared?,
        }

        let claim_id = self.client().new_claim_id();
        let delete = |_: Option<&Status>, _| Ok(JobStep::Delete);
        self.client()
            .commit_with_retry(claim_id, id, delete)
            .await?;
        Ok(())
    }

    /// Runs a worker until the network is shut down. It claims ticks, makes calls or runs commands,
    /// and records the outcomes. Any number of nodes can run workers concurrently, and each tick
    /// goes to one of them.
    ///
    /// A worker leaves jobs with commands to others unless its node [allows
    /// commands](crate::JobRules).
    ///
    /// # Errors
    ///
    /// Returns [`JobsError::NetworkDown`] when the network is shut down, and [`JobsError::Denied`]
    /// if this node's ticket is not an admin ticket for the namespace.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future kills running commands and aborts calls. At-most-once jobs report those
    /// executions as abandoned. Use [`work_until`](Self::work_until) for a graceful shutdown.
    pub async fn work(&self) -> Result<(), JobsError> {
        self.work_until(std::future::pending()).await
    }

    /// Runs a worker like [`work`](Self::work) until `stop` resolves. The worker then stops
    /// claiming, and returns once all its executions have finished and been recorded, which
    /// requires a quorum. To stop sooner, drop the future, which kills the commands, or
    /// [shut the network down](crate::Network::shutdown). After its grace period, that sends the
    /// commands SIGTERM, gives them 10 s to exit, and records them as failed.
    ///
    /// # Errors
    ///
    /// Returns [`JobsError::NetworkDown`] if the network is shut down first, and
    /// [`JobsError::Denied`] as `work` does.
    pub async fn work_until(&self, stop: impl Future<Output = ()>) -> Result<(), JobsError> {
        // Read the start time first: building an `ActionRunner` is slow on a busy machine, and
        // ticks that come due meanwhile must not count as missed.
        let started_at = Instant::now();

        let runner = ActionRunner::new(self.client().network().job_rules());
        in_runtime(Box::pin(worker::run_worker(
            self.client(),
            runner,
            started_at,
            stop,
        )))
        .await
    }

    #[cfg(test)]
    pub(crate) fn job(&self, id: JobId) -> tick::WorkerJob {
        tick::WorkerJob {
            client: self.client().clone(),
            id,
        }
    }

    /// Returns futures that wait for events of the namespace, such as coming online.
    pub fn when(&self) -> &When {
        &self.shared.when
    }

    /// Returns the highest version of the namespace that this node has seen.
    pub fn version(&self) -> Version {
        self.client().subscription.view().version()
    }

    /// Returns the group ID of this namespace.
    pub fn group_id(&self) -> GroupId {
        self.client().group()
    }

    pub(super) fn client(&self) -> &JobsClient {
        &self.shared.client
    }

    /// Returns the namespace's default failure notification as JSON, with the URL masked. It
    /// applies to jobs without their own `onFailure`.
    ///
    /// # Errors
    ///
    /// [`JobsError::Offline`], [`JobsError::NetworkDown`].
    pub async fn on_failure(&self) -> Result<Option<Value>, JobsError> {
        let details = self.client().details(ALL_JOBS).await?;
        Ok(details
            .on_failure
            .as_ref()
            .map(|action| to_json(&webhook::masked(action))))
    }

    /// Sets the default failure notification for jobs without their own `onFailure`. `json` is an
    /// object with an `api` or a `command`. `None` removes the default, which leaves the voters'
    /// own setting, if any.
    ///
    /// # Errors
    ///
    /// [`JobsError::Invalid`] names the invalid field. Also [`JobsError::Offline`],
    /// [`JobsError::NetworkDown`] and [`JobsError::Busy`].
    pub async fn set_on_failure(&self, json: Option<&str>) -> Result<(), JobsError> {
        let action = json.map(document::parse_on_failure).transpose();
        let action = action.map_err(JobsError::Invalid)?.map(Arc::new);

        let id = self.client().new_claim_id();
        let step = JobStep::SetOnFailure(action);
        self.client()
            .commit_with_retry(id, ALL_JOBS, |_, _| Ok(step.clone()))
            .await?;
        Ok(())
    }

    async fn commit_step(&self, id: JobId, step: JobStep) -> Result<Status, JobsError> {
        let claim_id = self.client().new_claim_id();
        self.client()
            .update(claim_id, id, |_, _| Ok(step.clone()))
            .await
    }
}

impl fmt::Debug for Jobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jobs")
            .field("group", &self.group_id())
            .field("version", &self.version())
            .field("who", &self.client().identity)
            .finish()
    }
}
