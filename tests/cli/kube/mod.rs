//! Tasks as Kubernetes resources: manifests, kubectl and the aggregated API.

mod api_server;
mod apiservice;
mod deletions;
mod kubectl;
mod manifests;
mod pod_namespace;
mod selectors;
mod writes;
