//! Ports of 127.0.0.1 that stay free until a server binds them.
//!
//! A port that the kernel has chosen can become the source port of any connection before its server
//! has started, or while that server restarts. These come from below the kernel's own range instead,
//! and a process takes them in turn.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};

/// Linux chooses its ports from 32,768 on by default, and other systems from 49,152.
const DEFAULT_PORTS: Range<u16> = 10_000..32_768;

/// `BENCH_PORTS=23000..24000` confines a benchmark to those ports.
static PORTS: LazyLock<Range<u16>> = LazyLock::new(|| {
    let Ok(text) = std::env::var("BENCH_PORTS") else {
        return DEFAULT_PORTS;
    };
    let parse = |(start, end): (&str, &str)| Some(start.parse().ok()?..end.parse().ok()?);
    let ports = text.split_once("..").and_then(parse);
    ports.expect("BENCH_PORTS has the form 23000..24000")
});

/// It starts at random, so that concurrent benchmarks are unlikely to try the same ports.
static NEXT_INDEX: LazyLock<AtomicUsize> =
    LazyLock::new(|| AtomicUsize::new(rand::random_range(0..PORTS.len())));

pub fn free_tcp<const N: usize>() -> Result<[u16; N]> {
    free(|address| TcpListener::bind(address).map(drop))
}

pub fn free_udp<const N: usize>() -> Result<[u16; N]> {
    free(|address| UdpSocket::bind(address).map(drop))
}

fn free<const N: usize>(bind: fn(SocketAddr) -> io::Result<()>) -> Result<[u16; N]> {
    let mut ports = [0; N];
    for slot in &mut ports {
        let mut candidates = std::iter::repeat_with(next_port).take(PORTS.len());
        *slot = candidates
            .find(|port| bind((Ipv4Addr::LOCALHOST, *port).into()).is_ok())
            .with_context(|| format!("no port in {:?} can be bound on 127.0.0.1", *PORTS))?;
    }
    Ok(ports)
}

fn next_port() -> u16 {
    let index = NEXT_INDEX.fetch_add(1, Ordering::Relaxed) % PORTS.len();
    PORTS.start + index as u16
}
