//! `once apiservice`: prints the object that registers the voters with the Kubernetes aggregation
//! layer.
//!
//! Its CA is derived from the cluster secret, so it matches the one that every voter derives.

use clap::Args;
use data_encoding::BASE64;
use serde_json::json;

use super::credentials::{ClusterArgs, load_secret};
use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::http::Authority;
use crate::output::console;
use crate::resource::API_VERSION;

/// Derives from the cluster secret the CA that certifies all voters to the Kubernetes API server.
pub(super) fn authority(cluster: &ClusterArgs) -> Result<Authority, CliError> {
    Authority::new(&load_secret(cluster)?, &cluster.cluster)
        .map_err(|error| CliError::failed(format!("cannot create a certificate: {error}")))
}

/// Print an APIService that makes the Kubernetes API server forward `kubectl get once` to the
/// voters.
///
/// This needs the cluster secret, but no running voter. Set --namespace to the namespace of the
/// voters' pods. After rotating the secret, apply the new output.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  kubectl exec once-0 -- /once apiservice | kubectl apply -f -")]
pub(super) struct ApiServiceArgs {
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    /// The Kubernetes Service that exposes the voters' API.
    #[arg(long, value_name = "NAME", default_value = "once-api")]
    service: String,
}

/// Prints the APIService that routes the group `konductor.io` to the voters, as JSON, which is also
/// valid YAML.
pub(super) fn api_service(args: &ApiServiceArgs, common: &CommonArgs) -> ExitResult {
    let authority = authority(&args.cluster)?;
    let (group, version) = API_VERSION.split_once('/').unwrap_or_default();
    let object = json!({
        "apiVersion": "apiregistration.k8s.io/v1",
        "kind": "APIService",
        "metadata": { "name": format!("{version}.{group}") },
        "spec": {
            "group": group,
            "version": version,
            "groupPriorityMinimum": 1_000,
            "versionPriority": 15,
            "service": { "namespace": common.namespace(), "name": args.service, "port": 443 },
            "caBundle": BASE64.encode(authority.pem().as_bytes()),
        },
    });
    console::print_line(object)
}
