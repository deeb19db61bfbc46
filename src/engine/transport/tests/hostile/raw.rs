//! A QUIC peer that ignores the protocol's rules, for testing how nodes withstand it.

use std::net::SocketAddr;
use std::time::Duration;

use iroh::endpoint::{QuicTransportConfig, RecvStream, SendStream, VarInt, presets};
use iroh::{Endpoint, EndpointAddr, PublicKey, RelayMode, SecretKey, TransportAddr};

use crate::engine::transport::PeerKey;

/// The raw peer's receive window.
const WINDOW_BYTES: u32 = 64 * 1024;

pub(crate) struct RawPeer {
    endpoint: Endpoint,
    connection: iroh::endpoint::Connection,
}

/// A stream on which a request can be sent in arbitrary pieces, or left unfinished.
pub(crate) struct RawStream {
    send: SendStream,
    recv: RecvStream,
}

/// Binds an endpoint for dialing, with the secret key `seed`.
pub(crate) async fn endpoint(seed: [u8; 32]) -> Endpoint {
    let config = QuicTransportConfig::builder()
        .keep_alive_interval(Duration::from_millis(250))
        .max_idle_timeout(None)
        .default_path_max_idle_timeout(Duration::from_secs(600))
        .receive_window(VarInt::from_u32(WINDOW_BYTES))
        .build();
    Endpoint::builder(presets::Minimal)
        .secret_key(SecretKey::from_bytes(&seed))
        .relay_mode(RelayMode::Disabled)
        .transport_config(config)
        .clear_ip_transports()
        .bind_addr(SocketAddr::from(([127, 0, 0, 1], 0)))
        .unwrap()
        .bind()
        .await
        .unwrap()
}

impl RawPeer {
    pub(crate) async fn dial(seed: [u8; 32], peer: PeerKey, addr: SocketAddr) -> Self {
        let endpoint = endpoint(seed).await;
        let result = Self::dial_from(&endpoint, peer, addr).await;
        result.expect("the handshake is open to anyone")
    }

    /// Dials from an endpoint that may have other connections. Returns `None` on failure.
    pub(crate) async fn dial_from(
        endpoint: &Endpoint,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> Option<Self> {
        let id = PublicKey::from_bytes(&peer.0).unwrap();
        let remote = EndpointAddr::from_parts(id, [TransportAddr::Ip(addr)]);
        let connection = endpoint.connect(remote, b"raft-once/1").await.ok()?;
        Some(Self {
            endpoint: endpoint.clone(),
            connection,
        })
    }

    pub(crate) fn key(&self) -> PeerKey {
        PeerKey(*self.endpoint.id().as_bytes())
    }

    pub(crate) fn binding(&self) -> [u8; 32] {
        let mut binding = [0; 32];
        self.connection
            .export_keying_material(&mut binding, b"raft-once admission v1", b"")
            .unwrap();
        binding
    }

    /// Opens a stream and sends `bytes` without finishing it.
    pub(crate) async fn send(&self, bytes: &[u8]) -> Result<RawStream, String> {
        let result = self.connection.open_bi().await;
        let (send, recv) = result.map_err(|error| error.to_string())?;
        let mut stream = RawStream { send, recv };
        stream.write(bytes).await?;
        Ok(stream)
    }

    /// Sends `bytes`, finishes the stream and returns the whole response.
    pub(crate) async fn exchange(&self, bytes: &[u8]) -> Result<Vec<u8>, String> {
        let mut stream = self.send(bytes).await?;
        stream.finish();
        stream.read_to_end().await
    }

    /// Sends a length-prefixed frame and returns the reply without its prefix.
    pub(crate) async fn request(&self, frame: &[u8]) -> Result<Vec<u8>, String> {
        let reply = self.exchange(&framed(frame)).await?;
        Ok(reply.get(4..).ok_or("no prefix")?.to_vec())
    }

    /// Waits until the connection is closed, and returns the code and reason as text.
    pub(crate) async fn closed(&self) -> String {
        self.connection.closed().await.to_string()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.connection.close_reason().is_some()
    }

    /// Closes the connection without waiting for an acknowledgment.
    pub(crate) fn close(&self) {
        self.connection.close(VarInt::from_u32(9), b"");
    }
}

impl RawStream {
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        let stopped = self.send.stopped();
        tokio::select! {
            biased;
            result = self.send.write_all(bytes) => result.map_err(|error| error.to_string()),
            _ = stopped => Err("the peer stopped the stream".into()),
        }
    }

    pub(crate) fn finish(&mut self) {
        // Fails if the peer has stopped the stream.
        let _ = self.send.finish();
    }

    /// Reads until the end of the stream.
    pub(crate) async fn read_to_end(&mut self) -> Result<Vec<u8>, String> {
        let result = self.recv.read_to_end(usize::MAX).await;
        result.map_err(|error| error.to_string())
    }

    /// Waits until the peer stops the stream.
    pub(crate) async fn wait_for_stop(&mut self) {
        // An error means that the connection is closed, which also stops the stream.
        let _ = self.send.stopped().await;
    }
}

/// Returns `frame` with its length prefix.
pub(crate) fn framed(frame: &[u8]) -> Vec<u8> {
    let length = u32::try_from(frame.len()).unwrap().to_le_bytes();
    [&length[..], frame].concat()
}
