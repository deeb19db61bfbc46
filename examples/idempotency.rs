//! A payment endpoint that honors `Idempotency-Key`, whichever replica receives a duplicate.
//!
//! Start replicas as for `service.rs`, and send the same request to two of them:
//!
//! ```console
//! $ export RAFT_ONCE_VOTERS=a=127.0.0.1:7400,b=127.0.0.1:7410,c=127.0.0.1:7420
//! $ export RAFT_ONCE_SECRET_FILE=secret
//! $ RAFT_ONCE_NAME=a RAFT_ONCE_DATA_DIR=data-a HTTP=127.0.0.1:8080 cargo run --example idempotency
//! $ curl -H 'Idempotency-Key: "7f3a"' -d '20 EUR' http://127.0.0.1:8080/payments
//! ```
//!
//! As in the IETF draft of the header, a duplicate gets the first response, a missing key gets 400,
//! and the same key with a different request gets 422. A concurrent duplicate waits for the first
//! response, where the draft suggests 409.
//!
//! # The charge can still run twice
//!
//! If a replica dies or is partitioned after it has charged and before it has committed the
//! response, no other replica can know of the charge. Its lease expires after about 15 seconds, and
//! a duplicate then charges again. Only the system that has the side effect can close this gap, so
//! pass it the key, as a payment provider's idempotency key or a unique column. If running twice is
//! worse than not running, use a `raft_once::task` instead.

use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use raft_once::{Encoding, ExclusiveError, Network, OnceConfig, OnceMap};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

/// Any error that can cross tasks.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// The status and the body of a response.
pub type Response = (StatusCode, String);

const KEY_BYTES_MAX: usize = 255;
const PAYMENTS_MAX: u32 = 1_024;

/// Bounds the payments in progress, which outlive their connections and wait through an outage.
static PAYMENTS: Semaphore = Semaphore::const_new(PAYMENTS_MAX as usize);

/// The first response for a key, and a hash of the request that it belongs to.
#[derive(Serialize, Deserialize)]
struct Stored {
    fingerprint: [u8; 32],
    status: u16,
    body: String,
}

/// Runs one replica, until it receives SIGTERM (Ctrl-C on Windows).
pub fn main() -> Result<(), BoxError> {
    serve(Duration::from_secs(24 * 3600), charge_card)
}

/// Stands for the call to a payment provider. Return a final result, such as a declined card, as
/// `Ok`, because an error is not stored and a retry charges again.
async fn charge_card(key: String, order: String) -> Result<Response, BoxError> {
    println!("charging {order:?} for key {key}");
    let receipt = format!("receipt {:08x}\n", rand::random::<u32>());
    Ok((StatusCode::CREATED, receipt))
}

/// Serves `POST /payments`, and keeps each response of `charge` for `ttl`.
#[tokio::main]
pub async fn serve<F>(ttl: Duration, charge: fn(String, String) -> F) -> Result<(), BoxError>
where
    F: Future<Output = Result<Response, BoxError>> + Send + 'static,
{
    #[cfg(unix)]
    let mut term = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut term = tokio::signal::windows::ctrl_c()?;
    let network = Network::from_env().await?;
    // With these, the next release of the service still finds and reads the stored responses.
    let config = OnceConfig::new()
        .type_name("payments.Stored")
        .encoding(Encoding::SelfDescribing);
    let responses = OnceMap::expiring_with_config(&network, "payments", ttl, config);

    let handler = move |headers: HeaderMap, order: String| pay(responses, charge, headers, order);
    let addr = std::env::var("HTTP").unwrap_or("127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(addr).await?;
    println!("HTTP at {}", listener.local_addr()?);
    axum::serve(listener, Router::new().route("/payments", post(handler)))
        .with_graceful_shutdown(async move { _ = term.recv().await })
        .await?;

    // axum has not waited for the payments whose clients have disconnected.
    println!("draining");
    let _all = PAYMENTS.acquire_many(PAYMENTS_MAX).await?;
    network.shutdown().await;
    Ok(())
}

async fn pay<F>(
    responses: OnceMap<String, Stored>,
    charge: fn(String, String) -> F,
    headers: HeaderMap,
    order: String,
) -> Response
where
    F: Future<Output = Result<Response, BoxError>> + Send + 'static,
{
    // With authentication, prefix the key with the account, so that clients cannot read each
    // other's responses.
    let header = headers.get("idempotency-key");
    let key = match header.and_then(|value| value.to_str().ok()) {
        Some(key) if (1..=KEY_BYTES_MAX).contains(&key.len()) => key.to_owned(),
        _ => {
            return error(
                StatusCode::BAD_REQUEST,
                "send an Idempotency-Key of 1 to 255 bytes",
            );
        }
    };
    let Ok(permit) = PAYMENTS.try_acquire() else {
        return error(StatusCode::SERVICE_UNAVAILABLE, "too many payments; retry");
    };
    let fingerprint = *blake3::hash(order.as_bytes()).as_bytes();

    // axum drops this future when the client disconnects. Without a task of its own, the charge
    // would stop halfway, and the client's retry would start it again.
    let payment = tokio::spawn(async move {
        let _permit = permit;
        let stored = responses.get_or_try_init_exclusive(key.clone(), || async move {
            let (status, body) = charge(key, order).await?;
            let status = status.as_u16();
            Ok::<_, BoxError>(Stored {
                fingerprint,
                status,
                body,
            })
        });
        stored.await
    });
    match payment.await {
        Ok(Ok(stored)) if stored.fingerprint == fingerprint => {
            let status = StatusCode::from_u16(stored.status);
            (
                status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
                stored.body,
            )
        }
        Ok(Ok(_)) => error(
            StatusCode::UNPROCESSABLE_ENTITY,
            "this key was used for another request",
        ),
        Ok(Err(failure)) => {
            eprintln!("payment failed: {failure}");
            let status = match failure {
                ExclusiveError::Init(_) => StatusCode::BAD_GATEWAY,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            error(status, "the outcome is unknown; retry with the same key")
        }
        Err(_) => error(StatusCode::INTERNAL_SERVER_ERROR, "the payment panicked"),
    }
}

fn error(status: StatusCode, message: &str) -> Response {
    (status, format!("{message}\n"))
}
