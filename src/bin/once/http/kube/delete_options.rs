//! The options of a deletion, from the request's body and its query.
//!
//! Deleting a task lets it run again, so an unknown or malformed option fails the request: it may
//! be a misspelled dry run or precondition.

use serde::Deserialize;

use super::error::KubeError;
use super::options::{QueryOptions, SELECTION_PARAMETERS, is_true};

/// Parameters that clients add to any request, and that do not limit a deletion.
const GENERAL_PARAMETERS: [&str; 4] = ["fieldManager", "fieldValidation", "pretty", "timeout"];

/// `DeleteOptions` of `meta.k8s.io/v1`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DeleteOptions {
    kind: Option<String>,
    #[serde(rename = "apiVersion")]
    _api_version: Option<String>,
    dry_run: Option<Vec<String>>,
    preconditions: Option<DeletePreconditions>,
    grace_period_seconds: Option<i64>,
    orphan_dependents: Option<bool>,
    propagation_policy: Option<String>,
    ignore_store_read_error_with_cluster_breaking_potential: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DeletePreconditions {
    uid: Option<String>,
    resource_version: Option<String>,
}

impl DeleteOptions {
    fn from_body(body: &[u8]) -> Result<Self, KubeError> {
        if body.is_empty() {
            return Ok(Self::default());
        }

        let options: Option<Self> = serde_json::from_slice(body)
            .map_err(|error| KubeError::bad_request(format!("invalid DeleteOptions: {error}")))?;
        Ok(options.unwrap_or_default())
    }

    fn from_query(query: &QueryOptions, target: DeleteTarget) -> Result<Self, KubeError> {
        let mut options = Self::default();
        let mut preconditions = DeletePreconditions::default();

        for (name, value) in query.iter() {
            let invalid = || KubeError::bad_request(format!("invalid value for {name}: {value:?}"));
            match name {
                "dryRun" => options.dry_run = Some(vec![value.into()]),
                "uid" => preconditions.uid = Some(value.into()),
                "resourceVersion" => preconditions.resource_version = Some(value.into()),
                "gracePeriodSeconds" => {
                    options.grace_period_seconds = Some(value.parse().map_err(|_| invalid())?);
                }
                "orphanDependents" => options.orphan_dependents = Some(is_true(value)),
                "propagationPolicy" => options.propagation_policy = Some(value.into()),
                "ignoreStoreReadErrorWithClusterBreakingPotential" => {
                    options.ignore_store_read_error_with_cluster_breaking_potential =
                        Some(is_true(value));
                }
                _ if GENERAL_PARAMETERS.contains(&name) => {}
                _ if target == DeleteTarget::Collection
                    && (SELECTION_PARAMETERS.contains(&name) || name == "timeoutSeconds") => {}
                _ => {
                    let message = format!("a deletion does not support the parameter {name:?}");
                    return Err(KubeError::bad_request(message));
                }
            }
        }

        options.preconditions = Some(preconditions);
        Ok(options)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeleteTarget {
    One,
    Collection,
}

/// The effective options of a deletion. Those in the body and those in the query both apply.
#[derive(Debug, Default)]
pub(super) struct DeleteRequest {
    pub(super) is_dry_run: bool,
    pub(super) orphans_dependents: bool,
    /// A warning for each option that is valid in Kubernetes but has no effect on a task.
    pub(super) warnings: Vec<String>,
    preconditions: Vec<DeletePreconditions>,
}

impl DeleteRequest {
    pub(super) fn parse(
        query: &QueryOptions,
        body: &[u8],
        target: DeleteTarget,
    ) -> Result<Self, KubeError> {
        let mut request = Self::default();
        request.add(DeleteOptions::from_query(query, target)?)?;
        request.add(DeleteOptions::from_body(body)?)?;
        Ok(request)
    }

    /// Returns whether a task with this UID and resource version meets the preconditions.
    pub(super) fn meets_preconditions(&self, uid: &str, version: &str) -> bool {
        let is_met =
            |expected: &Option<String>, actual| expected.iter().all(|value| value == actual);
        let mut preconditions = self.preconditions.iter();
        preconditions.all(|precondition| {
            is_met(&precondition.uid, uid) && is_met(&precondition.resource_version, version)
        })
    }

    /// Validates the options from one source, the query or the body, and adds them to the request.
    fn add(&mut self, options: DeleteOptions) -> Result<(), KubeError> {
        if let Some(kind) = options.kind.filter(|kind| kind != "DeleteOptions") {
            let message = format!("the body must be of kind DeleteOptions, not {kind:?}");
            return Err(KubeError::bad_request(message));
        }
        if options.ignore_store_read_error_with_cluster_breaking_potential == Some(true) {
            let field = "ignoreStoreReadErrorWithClusterBreakingPotential";
            return Err(KubeError::invalid("", field, "Forbidden: not supported"));
        }

        for value in options.dry_run.unwrap_or_default() {
            if value != "All" {
                return Err(KubeError::unsupported("dryRun", &value, &["All"]));
            }
            self.is_dry_run = true;
        }
        self.preconditions.extend(options.preconditions);

        if options.grace_period_seconds > Some(0) {
            let warning = "the grace period has no effect: a task is deleted immediately";
            self.warnings.push(warning.into());
        }

        // `orphanDependents: true` is the older spelling of the policy `Orphan`.
        let field = "propagationPolicy";
        match (
            options.propagation_policy.as_deref(),
            options.orphan_dependents,
        ) {
            (Some(_), Some(_)) => Err(KubeError::invalid(
                "",
                field,
                "Forbidden: orphanDependents is set, too",
            )),
            (Some("Background"), _) | (None, None | Some(false)) => Ok(()),
            // Refusing these would break tools that delete all their objects with one policy.
            (policy @ Some("Foreground" | "Orphan"), _) | (policy @ None, Some(true)) => {
                self.orphans_dependents |= policy != Some("Foreground");
                let warning = "the propagation policy has no effect: a task is deleted \
                               immediately, before its dependents";
                self.warnings.push(warning.into());
                Ok(())
            }
            (Some(other), _) => Err(KubeError::unsupported(
                field,
                other,
                &["Background", "Foreground", "Orphan"],
            )),
        }
    }
}
