//! Answers HTTP: probes, and the API with its page.
//!
//! ```text
//! connection -> Port::serve (limits) -> axum -> probes.rs
//!                                            -> guard.rs (who asks?) -> api.rs, jobs.rs, kube
//!                                                                    -> cells.rs, leases.rs
//! ```
//!
//! The API server of a Kubernetes cluster may forward requests: see `front_proxy.rs`.
//!
//! One request a connection, so that nobody holds one for long. The port of the API also speaks
//! TLS.

mod aggregator;
mod api;
mod auth;
mod body;
mod cells;
mod certificate_authority;
mod client_certificate;
mod front_proxy;
mod health;
mod jobs;
mod kube;
mod kube_client;
mod leases;
mod overview;
mod parameters;
mod permissions;
mod permits;
mod query;
mod response;
mod routes;
mod tls;
mod token;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use hyper::Request;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use raft_once::internal::transport::NewcomerPermits;
use tokio::io::{copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

pub(super) use aggregator::Aggregator;
pub(super) use api::Api;
pub(super) use certificate_authority::Authority;
pub(super) use health::{collect_figures, probe};
pub(super) use routes::answer as answer_api;
pub(super) use tls::{CERTIFIED_NAME, Certificate};
pub(super) use token::Token;

use client_certificate::CertificateRefusals;
use front_proxy::FrontProxy;
use permits::{RequestPermits, RequestPlace};
use tls::Tls;

/// The longest head of a request, in bytes; hyper takes no smaller bound.
const HEAD_BYTES_MAX: usize = 8 * 1024;

/// The same for the API server of Kubernetes, which sends all groups of its user, and how many headers
/// these are.
const FORWARDED_HEAD_BYTES_MAX: usize = 256 * 1024;
const FORWARDED_HEADERS_MAX: usize = 4_096;

/// The most connections that have not sent a request yet. The oldest of them makes way for a new
/// one.
const SILENT_MAX: usize = 256;

/// The pause after a connection could not be accepted: descriptors may be short.
const ACCEPT_AGAIN: Duration = Duration::from_millis(200);

/// How long the rest of a refused request is read and discarded.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// A watch ends after so long at the latest, in seconds. Clients begin another one then.
const WATCH_S_MAX: u64 = 3_600;

/// How long a client may take.
#[derive(Debug, Clone, Copy)]
pub(super) struct Within {
    /// To say what it asks for.
    head: Duration,
    /// For all of it.
    all: Duration,
}

impl Within {
    /// Resolves when a client has had its time. `is_long` is cancelled if it gets a [`LongAnswer`].
    async fn pass(self, is_long: &CancellationToken) {
        sleep(self.all).await;
        if is_long.is_cancelled() {
            // A watch cannot end itself while its client does not read.
            sleep(Duration::from_secs(WATCH_S_MAX)).await;
        }
    }
}

/// A port that answers.
pub(super) struct Port {
    listener: TcpListener,
    /// Without it, the port speaks no TLS.
    tls: Option<watch::Sender<Tls>>,
    refusals: Arc<CertificateRefusals>,
}

/// In a response: it is a watch, and may take as long as one.
#[derive(Clone, Copy)]
struct LongAnswer;

impl Port {
    pub(super) async fn bind(addr: SocketAddr) -> std::io::Result<Self> {
        let listener = TcpListener::bind(addr).await?;
        Ok(Self {
            listener,
            tls: None,
            refusals: Arc::default(),
        })
    }

    /// From now on it speaks TLS with clients that begin so.
    pub(super) fn with_tls(self, certificate: Certificate) -> Result<Self, String> {
        let tls = Tls::new(certificate.into(), None, self.refusals.clone())?;
        let tls = Some(watch::Sender::new(tls));
        Ok(Self { tls, ..self })
    }

    /// From now on this client may forward requests.
    fn trust(&self, front_proxy: FrontProxy) -> Result<(), String> {
        if let Some(tls) = &self.tls {
            let trusting = tls.borrow().trusting(front_proxy)?;
            tls.send_replace(trusting);
        }
        Ok(())
    }

    fn refused_certificates(&self) -> &CertificateRefusals {
        &self.refusals
    }

    pub(super) fn addr(&self) -> Option<SocketAddr> {
        self.listener.local_addr().ok()
    }

    /// Answers, for ever.
    async fn serve(&self, within: Within, routes: Router) {
        let permits = NewcomerPermits::new(SILENT_MAX);
        let places = RequestPermits::new();
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                sleep(ACCEPT_AGAIN).await;
                continue;
            };
            let tls = self.tls.as_ref().map(|tls| tls.borrow().clone());
            let place = permits.take();
            let (routes, places) = (routes.clone(), places.clone());
            tokio::spawn(async move {
                let (has_asked, is_long) = (CancellationToken::new(), CancellationToken::new());
                let signals = RequestSignals {
                    has_asked: has_asked.clone(),
                    is_long: is_long.clone(),
                };
                let mut answered = Box::pin(answer(stream, tls, within, routes, places, signals));
                let silent = async {
                    tokio::select! {
                        // What is no HTTP is answered without a request.
                        () = &mut answered => false,
                        () = has_asked.cancelled() => true,
                    }
                };
                if place.hold(silent).await == Some(true) {
                    drop(place);
                    // A client that is too slow gets no answer.
                    tokio::select! {
                        () = answered => {}
                        () = within.pass(&is_long) => {}
                    }
                }
            });
        }
    }
}

/// Reports the progress of a connection's request to the task that enforces its timeouts.
struct RequestSignals {
    has_asked: CancellationToken,
    is_long: CancellationToken,
}

/// `has_asked` is cancelled when there is a request, and `is_long` when its answer is a
/// [`LongAnswer`].
async fn answer(
    stream: TcpStream,
    tls: Option<Tls>,
    within: Within,
    routes: Router,
    places: RequestPermits,
    RequestSignals { has_asked, is_long }: RequestSignals,
) {
    let is_tls = match &tls {
        Some(_) => timeout(within.head, tls::begins_so(&stream)).await,
        None => Ok(false),
    };
    let (mut stream, front_proxy) = match (tls, is_tls) {
        (_, Err(_)) => return,
        (Some(tls), Ok(true)) => match timeout(within.head, tls.accept(stream)).await {
            Ok(Ok((stream, front_proxy))) => (Either::Left(stream), front_proxy),
            _ => return,
        },
        _ => (Either::Right(stream), None),
    };
    let may_be_sending = CancellationToken::new();
    let service = service_fn(|mut request: Request<Incoming>| {
        has_asked.cancel();
        note_user(&mut request, front_proxy.as_deref());
        let (routes, places, is_long) = (routes.clone(), places.clone(), is_long.clone());
        let has_body = !request.body().is_end_stream();
        let may_be_sending = may_be_sending.clone();
        async move {
            let place = RequestPlace::take(places, request.method(), request.uri().path()).await;
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(place.clone());
            let response = routes.oneshot(request).await?;
            if response.extensions().get::<LongAnswer>().is_some() {
                is_long.cancel();
            }
            if has_body && !response.status().is_success() {
                may_be_sending.cancel();
            }
            Ok::<_, Infallible>(response)
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(within.head)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(false);
    if front_proxy.is_some() {
        http.max_buf_size(FORWARDED_HEAD_BYTES_MAX)
            .max_headers(FORWARDED_HEADERS_MAX);
    }
    // Nobody else is to know that a client has gone.
    let _ = http
        .serve_connection(TokioIo::new(&mut stream), service)
        .await;
    if may_be_sending.is_cancelled() {
        // Closing with unread data resets the connection, which can destroy the error response.
        let _ = timeout(LINGER_TIMEOUT, copy(&mut stream, &mut sink())).await;
    }
}

/// Only the front proxy names users. What others send is a header as any other.
fn note_user<T>(request: &mut Request<T>, front_proxy: Option<&FrontProxy>) {
    if let Some(user) = front_proxy.and_then(|proxy| proxy.user(request.headers())) {
        request.extensions_mut().insert(user);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_watch_that_nobody_reads_ends() {
        let (second, is_long) = (Duration::from_secs(1), CancellationToken::new());
        let within = Within {
            head: second,
            all: second,
        };
        is_long.cancel();
        let began = tokio::time::Instant::now();
        let over = timeout(Duration::from_secs(2 * WATCH_S_MAX), within.pass(&is_long));
        assert_eq!(over.await, Ok(()));
        assert!(began.elapsed() >= Duration::from_secs(WATCH_S_MAX));
    }
}
