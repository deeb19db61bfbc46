//! Runs a job's action: an HTTP call or a command.
//!
//! Each run makes a single attempt, bounded in time and in captured output. The HTTP client never
//! retries and never reuses a connection, because a hidden retry would break the at-most-once
//! guarantee.

mod error;
mod redirect;

use std::sync::Arc;
use std::time::Duration;

use reqwest::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderName, LOCATION};
use reqwest::redirect::Policy as Redirects;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use url::Url;

use super::command::{TERMINATION_TIMEOUT, command};
use super::credentials::Credentials;
use super::output_log::OutputLog;
use super::targets::TargetFilter;
use super::{crypto, response};
use crate::engine::state_machine::job::{Action, HttpCall, JobSpec};
#[cfg(test)]
use crate::engine::state_machine::task::Outcome;
use crate::job::delivery::DeliveryError;
use crate::job::failure_report::FailureReport;
use crate::job::outcome::ActionResult;
use crate::job::{duration, headers, webhook};
use crate::limits::JobRules;
use error::describe_error;

const REDIRECTS_MAX: usize = 5;

/// Timeout for the call or command that delivers a failure notification.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(30);

/// The connect timeout of a notification. It is shorter than `NOTIFY_TIMEOUT`, so that the error
/// shows whether a webhook is unreachable or slow.
const NOTIFY_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const COMMAND_NOT_ALLOWED: &str = "this worker does not allow this command: allow it on all voters";

/// The header that identifies the tick of a call, so that the target can deduplicate retries.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// A call whose method and URL are parsed, and whose secrets are resolved.
struct PreparedCall<'a> {
    method: Method,
    url: Url,
    headers: Vec<(String, String)>,
    body: &'a str,
}

/// What a call is made for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Action,
    Notification,
}

impl Purpose {
    /// Returns whether `status` shows that the server has processed the call. Some webhooks confirm
    /// a notification with 303, but for an action that may as well lead to a login page.
    fn is_success(self, status: StatusCode) -> bool {
        status.is_success() || (self == Self::Notification && status == StatusCode::SEE_OTHER)
    }
}

/// Why a call did not succeed.
enum RequestFailure {
    /// The request may or may not have arrived.
    NoResponse(String),
    /// The server responded, but the response is neither a success nor a redirect to follow.
    Rejected(String, Box<Response>),
}

/// Runs the actions of jobs. HTTP calls honor `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
#[derive(Clone)]
pub(crate) struct ActionRunner {
    client: Result<Client, String>,
    notification_client: Result<Client, String>,

    rules: JobRules,
    /// Identifies the cluster and namespace to which the commands belong.
    pub(crate) scope: u64,
    notification_permits: Arc<Semaphore>,

    targets: TargetFilter,
    /// The error from loading the system's trust roots. If set, HTTPS calls fail with it.
    trust_store_error: Option<String>,

    #[cfg(test)]
    stub: Option<ActionStub>,
    /// Collects the bodies of notifications in tests, instead of sending them.
    #[cfg(test)]
    pub(crate) outbox: Option<Arc<std::sync::Mutex<Vec<String>>>>,
}

/// Replaces the action in tests. Receives the idempotency key and the attempt number.
#[cfg(test)]
pub(crate) type ActionStub =
    Arc<dyn Fn(String, u32) -> futures::future::BoxFuture<'static, Outcome> + Send + Sync>;

impl ActionRunner {
    /// Creates a runner that uses the system's trust roots. If they cannot be loaded, only HTTPS
    /// calls fail.
    pub(crate) fn new(rules: &JobRules) -> Self {
        let platform_config = tls_builder().and_then(|builder| builder.with_platform_verifier());
        match platform_config {
            Ok(config) => Self::with_tls_config(rules, Ok(config.with_no_client_auth())),
            Err(error) => Self {
                trust_store_error: Some(error.to_string()),
                ..Self::with_tls_config(rules, tls_config_with_roots(RootCertStore::empty()))
            },
        }
    }

    fn with_tls_config(rules: &JobRules, config: Result<ClientConfig, rustls::Error>) -> Self {
        let targets = TargetFilter {
            allow_local: rules.local_calls,
        };
        let build_client = |connect_timeout: Option<Duration>| {
            let mut client = Client::builder()
                .tls_backend_preconfigured(config.clone().map_err(|error| error.to_string())?)
                .retry(reqwest::retry::never())
                // `call` follows redirects itself, because the decision depends on the method.
                .redirect(Redirects::none())
                // Disable pooling: if a reused connection turns out to be closed, the client may
                // resend the request.
                .pool_max_idle_per_host(0)
                .dns_resolver(Arc::new(targets))
                .user_agent(concat!("raft-once/", env!("CARGO_PKG_VERSION")));
            if let Some(connect_timeout) = connect_timeout {
                client = client.connect_timeout(connect_timeout);
            }
            client.build().map_err(|error| describe_error(&error))
        };

        Self {
            client: build_client(None),
            notification_client: build_client(Some(NOTIFY_CONNECT_TIMEOUT)),
            rules: rules.clone(),
            scope: 0,
            notification_permits: Arc::new(Semaphore::new(
                rules.concurrency_max.unwrap_or(Semaphore::MAX_PERMITS),
            )),
            targets,
            trust_store_error: None,
            #[cfg(test)]
            stub: None,
            #[cfg(test)]
            outbox: None,
        }
    }

    #[cfg(test)]
    pub(crate) fn stub(stub: ActionStub) -> Self {
        Self {
            stub: Some(stub),
            ..Self::with_tls_config(
                &JobRules::new(),
                tls_config_with_roots(RootCertStore::empty()),
            )
        }
    }

    /// Makes one attempt at a job's action. Every failure is reported in the result. If `interrupt`
    /// resolves first, ends the action and returns that result. A command's output goes to `log`.
    pub(crate) async fn run(
        &self,
        spec: &JobSpec,
        key: &str,
        attempt: u32,
        log: Option<OutputLog>,
        interrupt: impl Future<Output = ActionResult>,
    ) -> ActionResult {
        let time_limit = Duration::from_millis(spec.timeout_ms);

        #[cfg(test)]
        if let Some(stub) = &self.stub {
            let action = async { stub(key.into(), attempt).await.into() };
            return first_of(action, first_of(interrupt, time_out(time_limit))).await;
        }

        match &spec.action {
            Action::Call(call) => {
                first_of(self.run_call(call, key, attempt, time_limit), interrupt).await
            }
            // Check again, because the job may have changed since this worker decided to claim it.
            Action::Command(argv) if !argv.first().is_some_and(|name| self.rules.allows(name)) => {
                ActionResult::failed(COMMAND_NOT_ALLOWED)
            }
            Action::Command(argv) => {
                let user = self.rules.user.as_deref();
                let env = [("ONCE_ATTEMPT", &*attempt.to_string())];
                let interrupt = first_of(interrupt, time_out(time_limit));
                command(argv, key, &env, user, self.scope, log, interrupt).await
            }
        }
    }

    async fn run_call(
        &self,
        call: &HttpCall,
        key: &str,
        attempt: u32,
        time_limit: Duration,
    ) -> ActionResult {
        let call = match self.prepare(call) {
            Ok(call) => call,
            Err(reason) => return ActionResult::failed(reason),
        };

        let deadline = Instant::now() + time_limit;
        match timeout_at(deadline, self.call(Purpose::Action, &call, key)).await {
            Ok(Ok(response)) => {
                let timeout_reason = timeout_reason(time_limit);
                response::read_success(
                    response,
                    deadline,
                    &timeout_reason,
                    &call.url,
                    &call.headers,
                )
                .await
            }
            // Read the body outside the timeout, so that a slow body cannot hide the status.
            Ok(Err(RequestFailure::Rejected(reason, response))) => {
                let credentials = Credentials::of(&call.url, &call.headers);
                response::read_failure(*response, reason, attempt, &credentials).await
            }
            Ok(Err(RequestFailure::NoResponse(reason))) => ActionResult::failed(reason),
            Err(_) => ActionResult::failed(timeout_reason(time_limit)),
        }
    }

    /// Makes a call, follows its redirects, and returns the successful response.
    async fn call(
        &self,
        purpose: Purpose,
        call: &PreparedCall<'_>,
        key: &str,
    ) -> Result<Response, RequestFailure> {
        let client = match purpose {
            Purpose::Action => &self.client,
            Purpose::Notification => &self.notification_client,
        };
        let client = client.clone().map_err(RequestFailure::NoResponse)?;

        let mut url = call.url.clone();
        let mut redirects = 0;
        loop {
            let request = self
                .build_request(&client, call, &url)
                .map_err(RequestFailure::NoResponse)?;

            // Strip the URL from an error, because it may be a credential.
            let response = request.header(IDEMPOTENCY_KEY, key).send().await;
            let response = response.map_err(|error| {
                RequestFailure::NoResponse(describe_error(&error.without_url()))
            })?;

            if purpose.is_success(response.status()) {
                return Ok(response);
            }

            let location = response::header(&response, LOCATION);
            // The whole URL of a notification is a secret.
            let credentials = matches!(purpose, Purpose::Action)
                .then(|| Credentials::of(&call.url, &call.headers));
            match redirect::target(&call.method, &url, response.status(), location, credentials) {
                Ok(_) if redirects == REDIRECTS_MAX => {
                    let reason = format!("more than {REDIRECTS_MAX} redirects");
                    return Err(RequestFailure::Rejected(reason, response.into()));
                }
                Ok(target) => url = target,
                Err(reason) => return Err(RequestFailure::Rejected(reason, response.into())),
            }
            redirects += 1;
        }
    }

    /// Returns this worker's destination for jobs and namespaces without `onFailure`.
    pub(crate) fn fallback(&self) -> Option<Action> {
        Some(Action::Call(HttpCall {
            method: Method::POST.to_string(),
            url: self.rules.failure_url.clone()?,
            headers: Vec::new(),
            body: String::new(),
        }))
    }

    /// Sends a failure notification once. A call gets the report as its body, and a command gets it
    /// in two environment variables.
    pub(crate) async fn notify(
        &self,
        action: &Action,
        report: &FailureReport,
    ) -> Result<(), DeliveryError> {
        #[cfg(test)]
        if let Some(outbox) = &self.outbox {
            crate::sync::lock(outbox).push(report.json.clone());
            return Ok(());
        }

        let _permit = self.notification_permits.acquire().await;
        match action {
            Action::Call(call) => {
                let sent = timeout(NOTIFY_TIMEOUT, self.notify_webhook(call.clone(), report)).await;
                sent.unwrap_or_else(|_| Err(DeliveryError::new(timeout_reason(NOTIFY_TIMEOUT))))
            }
            Action::Command(argv) => self.notify_command(argv, report).await,
        }
    }

    async fn notify_webhook(
        &self,
        mut call: HttpCall,
        report: &FailureReport,
    ) -> Result<(), DeliveryError> {
        let url = webhook::resolve(&call.url, self.rules.secrets.as_deref());
        call.url = url.map_err(DeliveryError::new)?;

        call.body.clone_from(&report.json);
        headers::add_default_content_type(&mut call.headers, &call.body);

        let call = self.prepare(&call).map_err(DeliveryError::new)?;
        let request = self.call(Purpose::Notification, &call, &report.key);
        match request.await {
            Ok(_) => Ok(()),
            Err(RequestFailure::NoResponse(reason)) => Err(DeliveryError::new(reason)),
            // Omit the body, which may quote the URL.
            Err(RequestFailure::Rejected(reason, response)) => Err(DeliveryError {
                reason,
                retry_after: response::retry_after(&response),
            }),
        }
    }

    async fn notify_command(
        &self,
        argv: &[String],
        report: &FailureReport,
    ) -> Result<(), DeliveryError> {
        if !argv.first().is_some_and(|name| self.rules.allows(name)) {
            return Err(DeliveryError::new(COMMAND_NOT_ALLOWED));
        }

        let user = self.rules.user.as_deref();
        let env = [
            ("ONCE_FAILURE", report.json.as_str()),
            ("ONCE_FAILURE_TEXT", report.text.as_str()),
        ];
        let interrupt = time_out(NOTIFY_TIMEOUT);
        let running = command(argv, &report.key, &env, user, self.scope, None, interrupt);

        // A process that cannot be killed must not hold up the destination's other notifications.
        let result = first_of(running, time_out(NOTIFY_TIMEOUT + TERMINATION_TIMEOUT)).await;

        let is_delivered = result.outcome.is_success();
        is_delivered.ok_or_else(|| DeliveryError::new(result.reason()))
    }

    fn prepare<'a>(&self, call: &'a HttpCall) -> Result<PreparedCall<'a>, String> {
        let method = Method::from_bytes(call.method.as_bytes())
            .map_err(|_| format!("invalid method {:?}", call.method))?;
        let url = Url::parse(&call.url).map_err(|error| format!("invalid URL: {error}"))?;

        let secrets_dir = self.rules.secrets.as_deref();
        let headers = call
            .headers
            .iter()
            .map(|header| headers::resolve(header, secrets_dir));
        Ok(PreparedCall {
            method,
            url,
            headers: headers.collect::<Result<_, _>>()?,
            body: &call.body,
        })
    }

    fn build_request(
        &self,
        client: &Client,
        call: &PreparedCall<'_>,
        url: &Url,
    ) -> Result<RequestBuilder, String> {
        self.targets.check(url)?;
        if let Some(error) = &self.trust_store_error
            && url.scheme() == "https"
        {
            return Err(format!(
                "HTTPS calls are unavailable on this worker: {error}"
            ));
        }

        let mut request = client.request(call.method.clone(), url.clone());
        for (name, value) in &call.headers {
            request = request.header(name, value);
        }

        // The response body is shown to users, so prevent the server from compressing it.
        let has_accept_encoding = call
            .headers
            .iter()
            .any(|(name, _)| ACCEPT_ENCODING == name.as_str());
        if !has_accept_encoding {
            request = request.header(ACCEPT_ENCODING, "identity");
        }

        if !call.body.is_empty() {
            request = request.body(call.body.to_owned());
        } else if matches!(call.method, Method::POST | Method::PUT | Method::PATCH) {
            // hyper omits the length of an empty body, which some servers reject with 411.
            request = request.header(CONTENT_LENGTH, "0");
        }

        Ok(request)
    }
}

/// Returns the result that is ready first, preferring `first`.
async fn first_of(
    first: impl Future<Output = ActionResult>,
    second: impl Future<Output = ActionResult>,
) -> ActionResult {
    tokio::select! {
        biased;
        result = first => result,
        result = second => result,
    }
}

/// Waits for `time_limit`, and returns the result of an attempt that has timed out.
async fn time_out(time_limit: Duration) -> ActionResult {
    sleep(time_limit).await;
    ActionResult::failed(timeout_reason(time_limit))
}

fn timeout_reason(time_limit: Duration) -> String {
    format!("timed out after {}", duration::format(time_limit))
}

fn tls_builder() -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, rustls::Error>
{
    ClientConfig::builder_with_provider(crypto::provider()).with_safe_default_protocol_versions()
}

fn tls_config_with_roots(roots: RootCertStore) -> Result<ClientConfig, rustls::Error> {
    Ok(tls_builder()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

#[cfg(test)]
mod tests;
