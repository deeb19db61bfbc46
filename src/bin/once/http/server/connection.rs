//! Serves the requests of one HTTP/1.1 connection.
//!
//! A connection carries no credential from one request to the next. Even a client certificate is
//! verified again for each.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::Body;
use axum::response::Response;
use hyper::Request;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, copy, sink};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::capacity::ConnectionPermit;
use super::phase::Phase;
use super::progress::{TrackedBody, TrackedStream};
use super::tls::{self, Tls};
use crate::http::kube_auth::front_proxy::FrontProxy;
use crate::http::response::ApiError;

/// The maximum size of a request head, which is the smallest limit that hyper accepts.
const HEAD_BYTES_MAX: usize = 8 * 1024;

/// Larger limits for the Kubernetes API server, which sends a header for each of the user's groups.
const FORWARDED_HEAD_BYTES_MAX: usize = 256 * 1024;
const FORWARDED_HEADERS_MAX: usize = 4_096;

pub(super) struct Connection {
    pub(super) permit: Arc<ConnectionPermit>,
    pub(super) routes: Router,
    /// `None` if the port is plaintext only.
    pub(super) tls: Option<Arc<Tls>>,
    /// Whether requests in plain HTTP are refused.
    pub(super) requires_tls: bool,
    /// Whether the connection may serve more than one request.
    pub(super) is_persistent: bool,
    /// Canceled when the port has closed.
    pub(super) stop: CancellationToken,
}

impl Connection {
    pub(super) async fn serve(self, stream: TcpStream) {
        // The events of a watch are small writes, which must not wait for an acknowledgment.
        let _ = stream.set_nodelay(true);

        let serving = async {
            #[cfg(target_os = "linux")]
            wait_until_hangup_is_seen(&stream).await;

            match &self.tls {
                // Boxed, so that plaintext connections do not pay for the state of TLS.
                Some(tls) if tls::starts_with_handshake(&stream).await => {
                    Box::pin(self.serve_tls(tls, stream)).await;
                }
                _ if self.requires_tls => {
                    let refusal = Router::new().fallback(refuse_plaintext);
                    Box::pin(self.serve_http(stream, &refusal, &[])).await;
                }
                _ => self.serve_http(stream, &self.routes, &[]).await,
            }
        };
        self.permit.run(serving).await;
    }

    async fn serve_tls(&self, tls: &Tls, stream: TcpStream) {
        self.permit.enter(Phase::Head);
        let Ok((stream, client_chain)) = tls.accept(stream).await else {
            return;
        };

        // The handshake is complete, but no byte of a request has arrived yet.
        self.permit.enter(Phase::New);
        self.serve_http(stream, &self.routes, &client_chain).await;
    }

    /// Serves requests until the connection ends. `client_chain` is empty unless the client has
    /// presented a certificate.
    async fn serve_http(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        routes: &Router,
        client_chain: &[CertificateDer<'static>],
    ) {
        let is_body_unread = Arc::<AtomicBool>::default();

        // hyper's timeout for the head is disabled, because the permit enforces one for each phase.
        let mut http = http1::Builder::new();
        http.header_read_timeout(None)
            .max_buf_size(HEAD_BYTES_MAX)
            .keep_alive(self.is_persistent);
        if self.front_proxy_of(client_chain).is_some() {
            http.max_buf_size(FORWARDED_HEAD_BYTES_MAX)
                .max_headers(FORWARDED_HEADERS_MAX);
        }

        let io = TokioIo::new(TrackedStream {
            stream: &mut stream,
            permit: &self.permit,
        });
        let service =
            service_fn(|request| self.respond(request, routes, client_chain, &is_body_unread));
        let mut serving = http.serve_connection(io, service);

        // Errors are ignored, because a client that disconnects is not worth reporting.
        if self.stop.run_until_cancelled(&mut serving).await.is_none() {
            // The port has closed. Finish the current request and accept no other, because each
            // could leave work that the node's shutdown has to wait for.
            Pin::new(&mut serving).graceful_shutdown();
            let _ = (&mut serving).await;
        }
        drop(serving);

        if is_body_unread.load(Ordering::Relaxed) {
            // Closing with unread data resets the connection, which can destroy the error response.
            self.permit.enter(Phase::Lingering);
            let _ = copy(&mut stream, &mut sink()).await;
        }
    }

    async fn respond(
        &self,
        mut request: Request<Incoming>,
        routes: &Router,
        client_chain: &[CertificateDer<'static>],
        is_body_unread: &Arc<AtomicBool>,
    ) -> Result<Response, !> {
        // Only the front proxy may name a user. The header is ignored from any other client.
        let proxy = self.front_proxy_of(client_chain);
        if let Some(proxy) = &proxy
            && let Some(user) = proxy.user(request.headers())
        {
            request.extensions_mut().insert(user);
        }

        let request = request.map(|body| self.track_request_body(body, is_body_unread));
        let mut response = routes.clone().oneshot(request).await?;

        // A client's certificate is fixed for the life of a connection. If it is not accepted,
        // closing the connection makes the API server reconnect and present its new one.
        let is_chain_refused = proxy.is_none() && !client_chain.is_empty();
        let should_close = is_chain_refused
            || is_body_unread.load(Ordering::Relaxed)
            || self.permit.is_contended();
        if should_close {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }

        Ok(response.map(|body| self.track_response_body(body)))
    }

    fn front_proxy_of(&self, client_chain: &[CertificateDer<'_>]) -> Option<Arc<FrontProxy>> {
        self.tls.as_ref()?.front_proxy_of(client_chain)
    }

    fn track_request_body(&self, body: Incoming, is_unread: &Arc<AtomicBool>) -> Body {
        if body.is_end_stream() {
            self.permit.enter(Phase::Handling);
            return Body::empty();
        }

        Body::new(TrackedBody::new(
            body,
            self.permit.clone(),
            Phase::Body,
            Phase::Handling,
            is_unread.clone(),
        ))
    }

    fn track_response_body(&self, body: Body) -> Body {
        // A body of known length is complete. Any other is the stream of a watch.
        if body.size_hint().exact().is_some() {
            self.permit.enter(Phase::Response);
            return body;
        }

        Body::new(TrackedBody::new(
            body,
            self.permit.clone(),
            Phase::Streaming,
            Phase::Response,
            Arc::default(),
        ))
    }
}

async fn refuse_plaintext() -> ApiError {
    let message = "this voter serves plain HTTP only on loopback: use https://, and replace a \
                   credential that you have sent unencrypted";
    ApiError::bad_request("", message)
}

/// If the client disconnected while it waited in the backlog, waits until tokio has noticed that.
///
/// tokio reads a new socket before it first polls for the socket's events. Without this wait, hyper
/// would start the request without seeing the end of the stream behind it.
#[cfg(target_os = "linux")]
async fn wait_until_hangup_is_seen(stream: &TcpStream) {
    use std::os::fd::AsFd;

    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
    use tokio::io::{Interest, Ready};

    // Check with the kernel directly, without blocking.
    let hangup = PollFlags::from_bits_retain(nix::libc::POLLRDHUP);
    let ready_count = poll(
        &mut [PollFd::new(stream.as_fd(), hangup)],
        PollTimeout::ZERO,
    );
    if ready_count != Ok(1) {
        return;
    }

    // Yielding lets the runtime poll for events.
    let is_unaware = |ready: Ready| !ready.is_read_closed();
    while stream.ready(Interest::READABLE).await.is_ok_and(is_unaware) {
        tokio::task::yield_now().await;
    }
}
