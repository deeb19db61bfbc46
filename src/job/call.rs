//! The call itself: made once, bounded in time and in what is read of the answer.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use reqwest::header::{ACCEPT_ENCODING, CONTENT_LENGTH, HeaderName, LOCATION};
use reqwest::redirect::Policy as Redirects;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt;
use tokio::time::{Instant, timeout, timeout_at};
use url::Url;

use super::command::command;
use super::delivery::DeliveryError;
use super::failure_report::FailureReport;
use super::outcome::{EndedExecution, Tail};
use super::targets::Targets;
use super::{crypto, duration, headers, response, webhook};
use crate::engine::state_machine::job::{Action, Call, JobSpec};
use crate::engine::state_machine::task::{Failure, Outcome};
use crate::limits::JobRules;

/// How many redirects are followed.
const REDIRECTS_MAX: usize = 5;

/// How long a call or a command about a failure may take.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(30);

/// A notification whose connection times out was certainly not delivered, so it can be retried.
const NOTIFY_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const NOT_ALLOWED: &str = "this worker does not allow this command: allow it on all voters";

/// The header that says which tick a call is for.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Names and values, as they are sent.
type Headers = Vec<(String, String)>;

/// Why a call did not succeed.
enum RequestFailure {
    /// The request was not sent.
    NotSent(String),
    /// The request may have arrived.
    NoResponse(String),
    Rejected(String, Box<Response>),
}

/// What runs the actions of jobs. Calls use the proxies that `HTTP_PROXY`, `HTTPS_PROXY` and
/// `NO_PROXY` name.
#[derive(Clone)]
pub(crate) struct Caller {
    client: Result<Client, String>,
    notification_client: Result<Client, String>,
    rules: JobRules,
    targets: Targets,
    /// Why no call by https can be made here, if none can.
    trusts_nobody: Option<String>,
    #[cfg(test)]
    instead: Option<Instead>,
}

/// What tests do in place of a call.
#[cfg(test)]
pub(crate) type Instead =
    Arc<dyn Fn(String, u32) -> futures::future::BoxFuture<'static, Outcome> + Send + Sync>;

impl Caller {
    /// It trusts whom this machine trusts. Where that is nobody, calls by https fail.
    pub(super) fn new(rules: &JobRules) -> Self {
        let trusting = builder().and_then(|builder| builder.with_platform_verifier());
        let (config, trusts_nobody) = match trusting {
            Ok(config) => (Ok(config.with_no_client_auth()), None),
            Err(error) => (trusting_only(RootCertStore::empty()), Some(error)),
        };
        Self {
            trusts_nobody: trusts_nobody.map(|error| error.to_string()),
            ..Self::with(rules, config)
        }
    }

    fn with(rules: &JobRules, config: Result<ClientConfig, rustls::Error>) -> Self {
        let targets = Targets {
            allow_local: rules.local_calls,
        };
        let client = |connect_timeout: Option<Duration>| {
            let mut client = Client::builder()
                .tls_backend_preconfigured(config.clone().map_err(|error| error.to_string())?)
                .retry(reqwest::retry::never())
                // They are followed here, where the method is known.
                .redirect(Redirects::none())
                // A connection that is used again may turn out to be closed, and the call be
                // made again.
                .pool_max_idle_per_host(0)
                .dns_resolver(Arc::new(targets))
                .user_agent(concat!("raft-once/", env!("CARGO_PKG_VERSION")));
            if let Some(within) = connect_timeout {
                client = client.connect_timeout(within);
            }
            client.build().map_err(|error| reason(&error))
        };
        Self {
            client: client(None),
            notification_client: client(Some(NOTIFY_CONNECT_TIMEOUT)),
            rules: rules.clone(),
            targets,
            trusts_nobody: None,
            #[cfg(test)]
            instead: None,
        }
    }

    #[cfg(test)]
    pub(crate) fn instead(instead: Instead) -> Self {
        Self {
            instead: Some(instead),
            ..Self::with(&JobRules::new(), trusting_only(RootCertStore::empty()))
        }
    }

    /// Runs the action of a job once, whatever comes of it.
    pub(super) async fn run(&self, spec: &JobSpec, key: &str, attempt: u32) -> EndedExecution {
        let within = Duration::from_millis(spec.timeout_ms);
        let timed_out =
            |_| EndedExecution::failed(format!("timed out after {}", duration::format(within)));
        #[cfg(test)]
        if let Some(instead) = &self.instead {
            let called = timeout(within, instead(key.into(), attempt)).await;
            return called.map_or_else(timed_out, EndedExecution::from);
        }
        match &spec.action {
            Action::Call(call) => {
                let until = Instant::now() + within;
                match timeout_at(until, self.call(&self.client, call, key)).await {
                    Ok(Ok(response)) => response::succeeded(response, until).await,
                    // Its status counts, however long its body takes.
                    Ok(Err(RequestFailure::Rejected(reason, response))) => {
                        response::failed(*response, reason).await
                    }
                    Ok(Err(
                        RequestFailure::NotSent(reason) | RequestFailure::NoResponse(reason),
                    )) => EndedExecution::failed(reason),
                    Err(elapsed) => timed_out(elapsed),
                }
            }
            // The job may have changed since this worker asked for it.
            Action::Command(argv) if !argv.first().is_some_and(|name| self.rules.allows(name)) => {
                EndedExecution::failed(NOT_ALLOWED)
            }
            Action::Command(argv) => {
                let mut tail = Tail::default();
                let user = self.rules.user.as_deref();
                let variables = [("ONCE_ATTEMPT", &*attempt.to_string())];
                let running = timeout(within, command(argv, key, &variables, user, &mut tail));
                let ended = running.await.map_or_else(timed_out, EndedExecution::from);
                ended.saying(tail.as_bytes())
            }
        }
    }

    /// Makes a call, follows its redirects, and returns the successful response.
    async fn call(
        &self,
        client: &Result<Client, String>,
        call: &Call,
        key: &str,
    ) -> Result<Response, RequestFailure> {
        let client = client.clone().map_err(RequestFailure::NotSent)?;
        let (method, mut url, headers) = self.prepare(call).map_err(RequestFailure::NotSent)?;
        let mut redirects = 0;
        loop {
            let request = self.request(&client, call, &method, &url, &headers);
            let request = request.map_err(RequestFailure::NotSent)?;
            let response = request.header(IDEMPOTENCY_KEY, key).send().await;
            // The URL may be a credential.
            let response = response.map_err(|error| match error.without_url() {
                cause if cause.is_connect() => RequestFailure::NotSent(reason(&cause)),
                cause => RequestFailure::NoResponse(reason(&cause)),
            })?;
            if is_done(&method, response.status()) {
                return Ok(response);
            }
            let location = response.headers().get(LOCATION);
            let location = location.and_then(|location| location.to_str().ok());
            match redirect(&method, &url, response.status(), location) {
                Ok(_) if redirects == REDIRECTS_MAX => {
                    let reason = format!("more than {REDIRECTS_MAX} redirects");
                    return Err(RequestFailure::Rejected(reason, response.into()));
                }
                Ok(to) => url = to,
                Err(reason) => return Err(RequestFailure::Rejected(reason, response.into())),
            }
            redirects += 1;
        }
    }

    /// Returns this worker's destination for jobs and namespaces without `onFailure`.
    pub(super) fn fallback(&self) -> Option<Action> {
        Some(Action::Call(Call {
            method: Method::POST.to_string(),
            url: self.rules.failure_url.clone()?,
            headers: Vec::new(),
            body: String::new(),
        }))
    }

    /// Sends a failure notification once. A call gets the report as its body, and a command gets it
    /// in two environment variables.
    pub(super) async fn notify(
        &self,
        action: &Action,
        report: &FailureReport,
    ) -> Result<(), DeliveryError> {
        let sending = async {
            match action {
                Action::Call(call) => self.notify_webhook(call.clone(), report).await,
                Action::Command(argv) => self.notify_command(argv, report).await,
            }
        };
        timeout(NOTIFY_TIMEOUT, sending).await.unwrap_or_else(|_| {
            let reason = format!("timed out after {}", duration::format(NOTIFY_TIMEOUT));
            Err(DeliveryError::Unconfirmed(reason))
        })
    }

    async fn notify_webhook(
        &self,
        mut call: Call,
        report: &FailureReport,
    ) -> Result<(), DeliveryError> {
        let url = webhook::resolve(&call.url, self.rules.secrets.as_deref());
        call.url = url.map_err(DeliveryError::refused)?;
        call.body.clone_from(&report.json);
        let is_type =
            |(name, _): &(String, String)| name.to_ascii_lowercase().starts_with("content-type");
        if !call.headers.iter().any(is_type) {
            let json = ("Content-Type".into(), "application/json".into());
            call.headers.push(json);
        }
        let called = self.call(&self.notification_client, &call, &report.key);
        called.await.map(drop).map_err(|error| match error {
            RequestFailure::NotSent(reason) => DeliveryError::refused(reason),
            RequestFailure::NoResponse(reason) => DeliveryError::Unconfirmed(reason),
            // Without the body, which may quote the URL.
            RequestFailure::Rejected(reason, response) => {
                let retry_after = response::retry_after(&response);
                DeliveryError::of_response(response.status(), reason, retry_after)
            }
        })
    }

    async fn notify_command(
        &self,
        argv: &[String],
        report: &FailureReport,
    ) -> Result<(), DeliveryError> {
        if !argv.first().is_some_and(|name| self.rules.allows(name)) {
            return Err(DeliveryError::refused(NOT_ALLOWED));
        }
        let (mut tail, user) = (Tail::default(), self.rules.user.as_deref());
        let variables = [
            ("ONCE_FAILURE", report.json.as_str()),
            ("ONCE_FAILURE_TEXT", report.text.as_str()),
        ];
        match command(argv, &report.key, &variables, user, &mut tail).await {
            Outcome::Succeeded { .. } => Ok(()),
            // A command that has started ends with an exit code or a signal.
            Outcome::Failed(Failure::Error(reason)) => Err(DeliveryError::refused(reason)),
            failed @ Outcome::Failed(_) => {
                let ended = EndedExecution::from(failed).saying(tail.as_bytes());
                Err(DeliveryError::Unconfirmed(ended.reason()))
            }
        }
    }

    fn prepare(&self, call: &Call) -> Result<(Method, Url, Headers), String> {
        let method = Method::from_bytes(call.method.as_bytes());
        let method = method.map_err(|_| format!("invalid method {:?}", call.method))?;
        let url = Url::parse(&call.url);
        let url = url.map_err(|error| format!("invalid URL: {error}"))?;
        let folder = self.rules.secrets.as_deref();
        let headers = call.headers.iter();
        let headers = headers.map(|header| headers::resolve(header, folder));
        Ok((method, url, headers.collect::<Result<_, _>>()?))
    }

    fn request(
        &self,
        client: &Client,
        call: &Call,
        method: &Method,
        url: &Url,
        headers: &Headers,
    ) -> Result<RequestBuilder, String> {
        self.targets.check(url)?;
        if let Some(why) = &self.trusts_nobody
            && url.scheme() == "https"
        {
            return Err(format!("no call by https can be made from here: {why}"));
        }
        let mut request = client.request(method.clone(), url.clone());
        for (name, value) in headers {
            request = request.header(name, value);
        }
        // What the answer says is shown to people. Without this header it may come compressed.
        let names = headers.iter().map(|(name, _)| name);
        if !names
            .into_iter()
            .any(|name| ACCEPT_ENCODING == name.as_str())
        {
            request = request.header(ACCEPT_ENCODING, "identity");
        }
        if !call.body.is_empty() {
            request = request.body(call.body.clone());
        } else if matches!(*method, Method::POST | Method::PUT | Method::PATCH) {
            // hyper sends no length for an empty body, and some servers answer 411 then.
            request = request.header(CONTENT_LENGTH, "0");
        }
        Ok(request)
    }
}

/// Whether the server has done the work. A 303 names a page about the result, unless the call only
/// asked for a page.
fn is_done(method: &Method, status: StatusCode) -> bool {
    let only_reads = matches!(*method, Method::GET | Method::HEAD);
    status.is_success() || (status == StatusCode::SEE_OTHER && !only_reads)
}

/// Where an answer that is no success sends the call, if the same call is to be made there. What
/// is in it is for nobody else.
fn redirect(
    method: &Method,
    from: &Url,
    status: StatusCode,
    location: Option<&str>,
) -> Result<Url, String> {
    let Some(to) = location.and_then(|to| from.join(to).ok()) else {
        return Err(format!("HTTP {status}"));
    };
    match status {
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => {}
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND | StatusCode::SEE_OTHER => {
            if !matches!(*method, Method::GET | Method::HEAD) {
                return Err(format!(
                    "HTTP {status}: redirect not followed, because it would turn the {method} into \
                     a GET"
                ));
            }
        }
        _ => return Err(format!("HTTP {status}")),
    }
    let secured = from.scheme() == "http"
        && to.scheme() == "https"
        && from.host() == to.host()
        && from.port().is_none()
        && to.port().is_none();
    if from.origin() == to.origin() || secured {
        Ok(to)
    } else {
        Err(format!(
            "HTTP {status}: redirect to another server, {}, not followed",
            to.origin().ascii_serialization()
        ))
    }
}

fn builder() -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, rustls::Error> {
    ClientConfig::builder_with_provider(crypto::provider()).with_safe_default_protocol_versions()
}

fn trusting_only(roots: RootCertStore) -> Result<ClientConfig, rustls::Error> {
    Ok(builder()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// The innermost cause says what happened.
fn reason(error: &reqwest::Error) -> String {
    let mut cause: &(dyn Error + 'static) = error;
    loop {
        if let Some(words) = tls_error(cause).and_then(reason_of_tls) {
            return format!("cannot connect: {words}");
        }
        match cause.source() {
            Some(inner) => cause = inner,
            None => break,
        }
    }
    let what = if error.is_connect() {
        "cannot connect"
    } else {
        "the call failed"
    };
    format!("{what}: {cause}")
}

/// An error of TLS comes in an error of IO, or in two, which do not name it as their source.
fn tls_error<'a>(cause: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    match cause.downcast_ref::<io::Error>() {
        Some(io) => tls_error(io.get_ref()?),
        None => cause.downcast_ref(),
    }
}

/// The usual cases, with what to do.
fn reason_of_tls(error: &rustls::Error) -> Option<&'static str> {
    use rustls::CertificateError::*;
    use rustls::Error::*;
    Some(match error {
        InvalidCertificate(UnknownIssuer | BadSignature) => {
            "this machine does not trust the CA of the server's certificate: add it to the CA certificates \
             of the machine"
        }
        InvalidCertificate(Expired | ExpiredContext { .. }) => {
            "the server's certificate has expired"
        }
        InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
            "the server's certificate is not valid yet: check the clock of this machine"
        }
        InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "the server's certificate is for another name than the one in the URL"
        }
        InvalidCertificate(Revoked) => "the server's certificate was revoked",
        InvalidMessage(_) => {
            "the server does not speak TLS on this port: use http, or another port"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
