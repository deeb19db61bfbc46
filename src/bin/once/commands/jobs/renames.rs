//! Keeps a renamed file from creating a second job that repeats the work of the first.
//!
//! A rename cannot be told from a copy that is meant to run too, so the new job is refused. A
//! document with a `name` says which job it means, and is never refused.

use std::collections::BTreeSet;

use raft_once::internal::display_name;
use raft_once::job::{Jobs, Status};

use super::documents::Document;
use super::request;
use crate::args::CommonArgs;
use crate::error::CliError;

/// The jobs that exist beside those of the documents.
pub(super) struct OtherJobs(Vec<Status>);

impl OtherJobs {
    /// Lists the jobs, unless no new job is named after its file. `existing` has the current job of
    /// each document.
    pub(super) async fn list(
        jobs: &Jobs,
        common: &CommonArgs,
        documents: &[Document],
        existing: &[Option<Status>],
    ) -> Result<Self, CliError> {
        let mut pairs = documents.iter().zip(existing);
        if !pairs.any(|(document, job)| job.is_none() && document.job.has_default_name()) {
            return Ok(Self(Vec::new()));
        }

        let applied: BTreeSet<&str> = documents.iter().map(Document::name).collect();
        let mut others = request(common, || jobs.list()).await?;
        others.retain(|job| job.name().is_none_or(|name| !applied.contains(name)));
        Ok(Self(others))
    }

    /// Fails if the new job of `document` is named after its file and repeats a job that stays.
    pub(super) fn check_new(&self, document: &Document, will_prune: bool) -> Result<(), CliError> {
        let mut staying = self
            .0
            .iter()
            .filter(|job| !will_prune || job.name().is_none());
        let twin = staying.find(|job| job.has_same_work(&document.job));
        let Some(twin) = twin.filter(|_| document.job.has_default_name()) else {
            return Ok(());
        };

        let replace = match twin.name() {
            Some(name) => format!(
                "If the file was renamed, add \"name\": \"{name}\" to keep that job, or replace it \
                 with `once jobs apply --prune` of all your files, which must be valid"
            ),
            None => format!("To replace that job, run `once jobs delete {}`", twin.id()),
        };
        let reason = format!(
            "not created, because {} has the same schedule and action, so the work would run \
             twice. {replace}. To run both, add \"name\": \"{}\"",
            display_name(twin),
            document.name()
        );
        Err(CliError::invalid_file(&document.path, reason))
    }
}
