//! The voter's HTTP server: health checks, the API and the dashboard.
//!
//! ```text
//! connection -> Port::serve (limits) -> axum -> health.rs
//!                                            -> auth.rs -> api.rs, cells.rs, expiring_maps.rs,
//!                                                          leases.rs, jobs.rs
//!                                            -> kube/
//! ```
//!
//! The API server of a Kubernetes cluster may forward requests: see `front_proxy.rs`.
//!
//! Each connection serves one request under a deadline, so a slow client cannot hold it for long.
//! The API port accepts both plaintext and TLS.

mod aggregator;
mod api;
mod auth;
mod body;
mod cells;
mod certificate_authority;
mod client_certificate;
mod expiring_maps;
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
use raft_once::internal::transport::AdmissionSlots;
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
pub(super) use health::{install_metrics_recorder, serve_health_checks};
pub(super) use routes::serve_api;
pub(super) use tls::{CERTIFIED_NAME, Certificate};
pub(super) use token::Token;

use client_certificate::CertificateRefusals;
use front_proxy::FrontProxy;
use permits::{RequestPermit, RequestPermits};
use tls::Tls;

/// The maximum size of a request head, which is the smallest limit that hyper accepts.
const HEAD_BYTES_MAX: usize = 8 * 1024;

/// Larger limits for the Kubernetes API server, which sends a header for each of the user's groups.
const FORWARDED_HEAD_BYTES_MAX: usize = 256 * 1024;
const FORWARDED_HEADERS_MAX: usize = 4_096;

/// Maximum connections that have not sent a request yet. A new connection evicts the oldest.
const IDLE_CONNECTIONS_MAX: usize = 256;

/// The delay after a failed `accept`, which may mean that file descriptors have run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// How long the rest of a refused request is read and discarded.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum duration of a watch, in seconds. The client then starts a new one.
const WATCH_S_MAX: u64 = 3_600;

/// The timeouts of one connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timeouts {
    /// For receiving the request head.
    head: Duration,
    /// For the rest of the exchange.
    total: Duration,
}

impl Timeouts {
    /// Waits until the connection times out. If `streaming_started` has fired by then, the timeout
    /// is extended for a [`StreamingResponse`].
    async fn wait_for_expiry(self, streaming_started: &CancellationToken) {
        sleep(self.total).await;
        if streaming_started.is_cancelled() {
            // A watch cannot enforce its own deadline while its client is not reading.
            sleep(Duration::from_secs(WATCH_S_MAX)).await;
        }
    }
}

/// An HTTP listener.
pub(super) struct Port {
    listener: TcpListener,
    /// `None` if the port is plaintext only.
    tls: Option<watch::Sender<Tls>>,
    refusals: Arc<CertificateRefusals>,
}

/// Response extension that marks a watch, which may last up to `WATCH_S_MAX`.
#[derive(Clone, Copy)]
struct StreamingResponse;

impl Port {
    pub(super) async fn bind(addr: SocketAddr) -> std::io::Result<Self> {
        let listener = TcpListener::bind(addr).await?;
        Ok(Self {
            listener,
            tls: None,
            refusals: Arc::default(),
        })
    }

    /// Enables TLS for clients that start with a TLS handshake.
    pub(super) fn with_tls(self, certificate: Certificate) -> Result<Self, String> {
        let tls = Tls::new(certificate.into(), None, self.refusals.clone())?;
        let tls = Some(watch::Sender::new(tls));
        Ok(Self { tls, ..self })
    }

    /// Accepts forwarded requests from `front_proxy` on new connections.
    fn trust(&self, front_proxy: FrontProxy) -> Result<(), String> {
        if let Some(tls) = &self.tls {
            let updated = tls.borrow().with_front_proxy(front_proxy)?;
            tls.send_replace(updated);
        }
        Ok(())
    }

    fn refused_certificates(&self) -> &CertificateRefusals {
        &self.refusals
    }

    pub(super) fn addr(&self) -> Option<SocketAddr> {
        self.listener.local_addr().ok()
    }

    /// Accepts and serves connections forever.
    async fn serve(&self, timeouts: Timeouts, routes: Router) {
        let idle_slots = AdmissionSlots::new(IDLE_CONNECTIONS_MAX);
        let request_permits = RequestPermits::new();
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            let tls = self.tls.as_ref().map(|tls| tls.borrow().clone());
            let idle_slot = idle_slots.acquire();
            let routes = routes.clone();
            let request_permits = request_permits.clone();
            tokio::spawn(async move {
                let request_received = CancellationToken::new();
                let streaming_started = CancellationToken::new();
                let signals = RequestSignals {
                    request_received: request_received.clone(),
                    streaming_started: streaming_started.clone(),
                };
                let mut connection = Box::pin(serve_connection(
                    stream,
                    tls,
                    timeouts,
                    routes,
                    request_permits,
                    signals,
                ));
                let awaiting_request = async {
                    tokio::select! {
                        // The connection can end without a request, for example if it is not HTTP.
                        () = &mut connection => false,
                        () = request_received.cancelled() => true,
                    }
                };
                if idle_slot.run_until_evicted(awaiting_request).await == Some(true) {
                    drop(idle_slot);
                    // A client that is too slow is disconnected without a response.
                    tokio::select! {
                        () = connection => {}
                        () = timeouts.wait_for_expiry(&streaming_started) => {}
                    }
                }
            });
        }
    }
}

/// Reports the progress of a connection's request to the task that enforces its timeouts. Each
/// token is a one-shot flag: canceling it signals the event.
struct RequestSignals {
    request_received: CancellationToken,
    streaming_started: CancellationToken,
}

/// Serves one connection. Fires `request_received` once the request head has arrived, and
/// `streaming_started` if the response is a [`StreamingResponse`].
async fn serve_connection(
    stream: TcpStream,
    tls: Option<Tls>,
    timeouts: Timeouts,
    routes: Router,
    request_permits: RequestPermits,
    RequestSignals {
        request_received,
        streaming_started,
    }: RequestSignals,
) {
    let is_tls = match &tls {
        Some(_) => timeout(timeouts.head, tls::starts_with_handshake(&stream)).await,
        None => Ok(false),
    };
    let (mut stream, front_proxy) = match (tls, is_tls) {
        (_, Err(_)) => return,
        (Some(tls), Ok(true)) => match timeout(timeouts.head, tls.accept(stream)).await {
            Ok(Ok((stream, front_proxy))) => (Either::Left(stream), front_proxy),
            _ => return,
        },
        _ => (Either::Right(stream), None),
    };
    // Fires if a request with a body is rejected, in which case the client may still be sending.
    let needs_linger = CancellationToken::new();
    let service = service_fn(|mut request: Request<Incoming>| {
        request_received.cancel();
        attach_forwarded_user(&mut request, front_proxy.as_deref());
        let routes = routes.clone();
        let request_permits = request_permits.clone();
        let streaming_started = streaming_started.clone();
        let has_body = !request.body().is_end_stream();
        let needs_linger = needs_linger.clone();
        async move {
            let permit =
                RequestPermit::acquire(request_permits, request.method(), request.uri().path())
                    .await;
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(permit.clone());
            let response = routes.oneshot(request).await?;
            if response.extensions().get::<StreamingResponse>().is_some() {
                streaming_started.cancel();
            }
            if has_body && !response.status().is_success() {
                needs_linger.cancel();
            }
            Ok::<_, Infallible>(response)
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(timeouts.head)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(false);
    if front_proxy.is_some() {
        http.max_buf_size(FORWARDED_HEAD_BYTES_MAX)
            .max_headers(FORWARDED_HEADERS_MAX);
    }
    // A client that disconnects is not worth reporting.
    let _ = http
        .serve_connection(TokioIo::new(&mut stream), service)
        .await;
    if needs_linger.is_cancelled() {
        // Closing with unread data resets the connection, which can destroy the error response.
        let _ = timeout(LINGER_TIMEOUT, copy(&mut stream, &mut sink())).await;
    }
}

/// Attaches the forwarded user to a request from the front proxy. The header is ignored from any
/// other client.
fn attach_forwarded_user<T>(request: &mut Request<T>, front_proxy: Option<&FrontProxy>) {
    if let Some(user) = front_proxy.and_then(|proxy| proxy.user(request.headers())) {
        request.extensions_mut().insert(user);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unread_watch_times_out() {
        let (second, streaming_started) = (Duration::from_secs(1), CancellationToken::new());
        let timeouts = Timeouts {
            head: second,
            total: second,
        };
        streaming_started.cancel();
        let started_at = tokio::time::Instant::now();
        let expiry = timeout(
            Duration::from_secs(2 * WATCH_S_MAX),
            timeouts.wait_for_expiry(&streaming_started),
        );
        assert_eq!(expiry.await, Ok(()));
        assert!(started_at.elapsed() >= Duration::from_secs(WATCH_S_MAX));
    }
}
