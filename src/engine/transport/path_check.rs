//! Tests a path to a QUIC server without a handshake.
//!
//! A server responds to a packet of an unknown QUIC version with a version negotiation (RFC 9000,
//! section 6), which needs neither state nor cryptography. It must drop such a packet of less than
//! 1,200 bytes (section 5.2.2), but noq 1.6 responds to those too. Only the diagnosis of a small
//! MTU relies on that.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use noq::udp::UdpSocketState;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

/// The start of every packet: a long header, a version that is reserved for forcing a negotiation,
/// and the length of the connection ID that follows.
const HEAD: [u8; 6] = [0xc0, 0x1a, 0x2a, 0x3a, 0x4a, 8];

/// The size of a small packet. It is longer than the response, so that it amplifies nothing.
const SMALL_BYTES: usize = 64;

/// The UDP payload of a handshake's packets.
const LARGE_BYTES: usize = 1_200;

const ROUND_INTERVAL: Duration = Duration::from_millis(200);
const ROUNDS: usize = 8;

/// This many responses to small packets, without one to a large packet, are not random loss.
const SMALL_RESPONSES_MIN: usize = 6;

/// A socket with a new source port.
pub(super) struct PathCheck {
    socket: UdpSocket,
    remote: SocketAddr,
}

impl PathCheck {
    pub(super) async fn bind(local: IpAddr, remote: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind((local, 0)).await?;
        // This forbids fragmentation, as for QUIC's own packets.
        UdpSocketState::new((&socket).into())?;
        Ok(Self { socket, remote })
    }

    /// Returns whether the server responds to a packet of either size.
    pub(super) async fn gets_response(&self) -> bool {
        for _ in 0..ROUNDS {
            let round_end = self.begin_round().await;
            if timeout_at(round_end, self.receive()).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Returns whether only small packets reach the server.
    pub(super) async fn finds_size_limit(&self) -> bool {
        let mut small_responses = 0;
        for _ in 0..ROUNDS {
            let round_end = self.begin_round().await;
            while let Ok(bytes) = timeout_at(round_end, self.receive()).await {
                if bytes == LARGE_BYTES {
                    return false;
                }

                small_responses += 1;
                if small_responses >= SMALL_RESPONSES_MIN {
                    return true;
                }
            }
        }
        false
    }

    /// Sends a packet of each size, and returns when the next round is due.
    async fn begin_round(&self) -> Instant {
        self.send(LARGE_BYTES).await;
        self.send(SMALL_BYTES).await;
        Instant::now() + ROUND_INTERVAL
    }

    /// Sends a packet whose connection ID is its size, because the response repeats that ID.
    async fn send(&self, bytes: usize) {
        let mut packet = [&HEAD[..], &(bytes as u64).to_be_bytes()].concat();
        packet.resize(bytes, 0);

        // A packet that cannot be sent counts as lost.
        let _ = self.socket.send_to(&packet, self.remote).await;
    }

    /// Waits for a response, and returns the size of the packet that caused it.
    async fn receive(&self) -> usize {
        let mut response = [0; SMALL_BYTES];

        loop {
            // Only Windows reports an error here, once for each packet to a closed port.
            let Ok((length, _)) = self.socket.recv_from(&mut response).await else {
                continue;
            };

            // A version negotiation has a byte of flags, the version 0 in four bytes, an empty
            // destination ID, and then the length 8 and the packet's ID, which is its size.
            if let [_, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, high, low, ..] = response[..length] {
                return u16::from_be_bytes([high, low]).into();
            }
        }
    }
}

/// Returns the size of a handshake's IP packets.
pub(super) fn packet_bytes(remote: SocketAddr) -> &'static str {
    if remote.is_ipv4() { "1,228" } else { "1,248" }
}
