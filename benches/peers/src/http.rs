//! The HTTP/1.1 client for both systems, which reuses a connection until the server closes it.

use std::sync::Arc;

use anyhow::{Result, ensure};
use http_body_util::BodyExt;
use hyper::Request;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONNECTION, HOST, HeaderValue};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use crate::load::{self, Load};
use crate::proc;
use crate::samples::Samples;

pub type Response = hyper::Response<String>;

pub struct Connection {
    sender: SendRequest<String>,
    host: HeaderValue,
    /// The last response had `Connection: close`.
    is_closed: bool,
}

impl Connection {
    pub async fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        // The task ends when the sender is dropped.
        tokio::spawn(driver);
        let host = address.parse()?;
        Ok(Self {
            sender,
            host,
            is_closed: false,
        })
    }

    pub fn is_open(&self) -> bool {
        !self.is_closed && !self.sender.is_closed()
    }

    /// Reconnects first if necessary, so that the handshake counts as part of the request.
    pub async fn send(&mut self, mut request: Request<String>) -> Result<Response> {
        if self.is_closed {
            *self = Self::open(self.host.to_str()?).await?;
        }
        request.headers_mut().insert(HOST, self.host.clone());
        self.sender.ready().await?;
        let (head, body) = self.sender.send_request(request).await?.into_parts();
        self.is_closed = head.headers.get(CONNECTION).is_some_and(|v| v == "close");
        let body = String::from_utf8(body.collect().await?.to_bytes().into())?;
        Ok(Response::from_parts(head, body))
    }
}

/// Sends `request(number)` for each claim of `load`, and meters the CPU time of `servers`. Fails
/// unless `won` accepts every response.
pub async fn run(
    address: &str,
    servers: &[u32],
    load: Load,
    request: impl Fn(u64) -> Result<Request<String>> + Send + Sync + 'static,
    won: fn(&Response) -> bool,
) -> Result<Samples> {
    let mut connections = Vec::new();
    for _ in 0..load.clients {
        connections.push(Arc::new(Mutex::new(Connection::open(address).await?)));
    }
    let claims = load::run(load, move |client, number| {
        let (connection, request) = (connections[client as usize].clone(), request(number));
        async move {
            let response = connection.lock().await.send(request?).await?;
            ensure!(
                response.status().is_success() && won(&response),
                "the claim of a new key failed: {response:?}"
            );
            Ok(())
        }
    });
    proc::metered(servers, claims).await
}
