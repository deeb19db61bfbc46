//! A minimal client for the Kubernetes API server, authenticated as this pod's service account.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_once::internal::crypto;
use reqwest::header::ACCEPT;
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use url::form_urlencoded;

use crate::error::CliError;

/// Environment variables that Kubernetes sets in every pod.
const HOST_ENV: &str = "KUBERNETES_SERVICE_HOST";
const PORT_ENV: &str = "KUBERNETES_SERVICE_PORT";

/// Files in the service account directory. The kubelet rotates the token, so it is read for each
/// request.
const TOKEN_FILE: &str = "token";
const CA_FILE: &str = "ca.crt";

/// The ConfigMap that tells aggregated API servers how to authenticate the front proxy.
const CONFIG_MAP: &str =
    "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";

const NAMESPACES: &str = "/api/v1/namespaces";

/// The page size and the total limit for listing namespaces.
const PAGE_SIZE: usize = 500;
const NAMESPACES_MAX: usize = 10_000;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// An `Accept` header that requests only the metadata of list items.
const METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiServerError {
    #[error("cannot read {}: {}", .0.display(), .1)]
    Token(PathBuf, #[source] std::io::Error),
    #[error("the API server is unreachable: {}", root_cause(.0))]
    Unreachable(#[from] reqwest::Error),
    #[error("{0}; apply apiservice.yaml with the voters' namespace in its bindings")]
    Forbidden(String),
    #[error("HTTP {0}: {1}")]
    Status(StatusCode, String),
    #[error("the response of the API server is too long")]
    TooLong,
    #[error("there are more than {NAMESPACES_MAX} namespaces")]
    TooManyNamespaces,
}

pub(crate) enum NamespacePhase {
    Active,
    Terminating,
}

pub(crate) struct ApiServer {
    client: Client,
    url: String,
    service_account_dir: PathBuf,
}

impl ApiServer {
    pub(crate) fn new(service_account_dir: &Path) -> Result<Self, CliError> {
        let variable = |name: &str| {
            std::env::var(name).map_err(|_| {
                CliError::usage(format!(
                    "--service-account works only in a Kubernetes pod: the environment variable \
                     {name} is not set"
                ))
            })
        };
        let host = variable(HOST_ENV)?;
        let port = variable(PORT_ENV)?;
        // An IPv6 address needs brackets in a URL.
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };

        let ca_path = service_account_dir.join(CA_FILE);
        let client = client_trusting(&ca_path)
            .map_err(|error| CliError::usage(format!("{}: {error}", ca_path.display())))?;

        Ok(Self {
            client,
            url: format!("https://{host}:{port}"),
            service_account_dir: service_account_dir.into(),
        })
    }

    /// Sends a GET request as the service account, and returns the JSON object of the response.
    async fn get(&self, path: &str, accept: &str) -> Result<Value, ApiServerError> {
        let file = self.service_account_dir.join(TOKEN_FILE);
        let token = std::fs::read_to_string(&file);
        let token = token.map_err(|error| ApiServerError::Token(file, error))?;

        let request = self.client.get(format!("{}{path}", self.url));
        let request = request.header(ACCEPT, accept).bearer_auth(token.trim());
        let mut response = request.send().await?;

        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(ApiServerError::TooLong);
            }
        }

        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = body["message"].as_str().unwrap_or_default().to_owned();
        match response.status() {
            // Anything but an object would be read as an empty list.
            status if status.is_success() && body.is_object() => Ok(body),
            StatusCode::FORBIDDEN => Err(ApiServerError::Forbidden(message)),
            status => Err(ApiServerError::Status(status, message)),
        }
    }

    /// Returns the front proxy configuration that the API server publishes for aggregated servers.
    pub(crate) async fn front_proxy(&self) -> Result<Value, ApiServerError> {
        let config_map = self.get(CONFIG_MAP, "application/json").await?;
        Ok(config_map["data"].clone())
    }

    /// Fails unless the service account may list namespaces.
    pub(crate) async fn check_namespace_access(&self) -> Result<(), ApiServerError> {
        let path = format!("{NAMESPACES}?limit=1");
        self.get(&path, METADATA_LIST).await?;
        Ok(())
    }

    /// Returns the names of all namespaces, sorted.
    pub(crate) async fn namespaces(&self) -> Result<Vec<String>, ApiServerError> {
        Ok(self.list_namespaces("").await?.into_keys().collect())
    }

    /// Returns the phase of a namespace, or `None` if it does not exist. This uses a list request,
    /// because the RBAC role of earlier releases does not allow `get`.
    pub(crate) async fn namespace_phase(
        &self,
        name: &str,
    ) -> Result<Option<NamespacePhase>, ApiServerError> {
        // No namespace has a character that a selector would have to escape.
        if name.contains(['\\', ',', '=', '!']) {
            return Ok(None);
        }

        let selector = format!("metadata.name={name}");
        Ok(self.list_namespaces(&selector).await?.remove(name))
    }

    async fn list_namespaces(
        &self,
        selector: &str,
    ) -> Result<BTreeMap<String, NamespacePhase>, ApiServerError> {
        let mut namespaces = BTreeMap::new();
        let mut continue_token = String::new();

        loop {
            let query = form_urlencoded::Serializer::new(String::new())
                .append_pair("limit", &PAGE_SIZE.to_string())
                .append_pair("fieldSelector", selector)
                .append_pair("continue", &continue_token)
                .finish();
            let page = self
                .get(&format!("{NAMESPACES}?{query}"), METADATA_LIST)
                .await?;

            for item in page["items"].as_array().into_iter().flatten() {
                let phase = match item["metadata"]["deletionTimestamp"] {
                    Value::Null => NamespacePhase::Active,
                    _ => NamespacePhase::Terminating,
                };
                if let Some(name) = item["metadata"]["name"].as_str() {
                    namespaces.insert(name.to_owned(), phase);
                }
            }

            continue_token = page["metadata"]["continue"].as_str().unwrap_or("").into();
            if continue_token.is_empty() {
                return Ok(namespaces);
            }
            if namespaces.len() > NAMESPACES_MAX {
                return Err(ApiServerError::TooManyNamespaces);
            }
        }
    }
}

/// Builds a client that trusts only the certificate authorities in this PEM file.
fn client_trusting(ca_path: &Path) -> Result<Client, Box<dyn Error>> {
    let mut roots = RootCertStore::empty();
    for certificate in crate::http::pem::certificates(&std::fs::read(ca_path)?)? {
        roots.add(certificate)?;
    }

    let tls = ClientConfig::builder_with_provider(crypto::provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let client = Client::builder()
        .tls_backend_preconfigured(tls)
        // The token must never be sent to another server.
        .redirect(Policy::none())
        .no_proxy()
        .timeout(REQUEST_TIMEOUT)
        .build()?;
    Ok(client)
}

/// Returns the innermost error, because the outer ones only repeat the URL.
fn root_cause(error: &reqwest::Error) -> String {
    let mut cause: &dyn Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
