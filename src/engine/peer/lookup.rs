//! DNS lookups that can be abandoned.
//!
//! `getaddrinfo` cannot be canceled, and takes 10 s or more if the resolver does not respond. On
//! tokio's blocking pool it would delay the shutdown of the runtime, so it gets a detached thread.

use std::net::{SocketAddr, ToSocketAddrs};
use std::{io, thread};

use tokio::sync::oneshot;

/// Starts resolving `host:port`. Dropping the future leaves the thread running until the resolver
/// gives up, so a caller that retries must keep its future rather than start another.
pub(crate) fn lookup(addr: &str) -> impl Future<Output = io::Result<Vec<SocketAddr>>> + use<> {
    let (tx, rx) = oneshot::channel();
    let literal = addr.parse().ok();
    #[cfg(test)]
    let literal = literal.or_else(|| hosts::get(addr));

    let started = match literal {
        Some(literal) => {
            let _ = tx.send(Ok(vec![literal]));
            Ok(())
        }
        None => {
            let addr = addr.to_owned();
            let resolve = move || tx.send(addr.to_socket_addrs().map(Vec::from_iter));
            let thread = thread::Builder::new().name("once-dns".into());
            // Dropping the handle detaches the thread.
            thread.spawn(resolve).map(|_handle| ())
        }
    };

    async move {
        started?;
        rx.await.map_err(io::Error::other)?
    }
}

/// The DNS records of a simulated cluster, whose nodes all run on the thread of their test.
#[cfg(test)]
pub(crate) mod hosts {
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::net::SocketAddr;

    thread_local! {
        static RECORDS: RefCell<BTreeMap<String, SocketAddr>> = RefCell::default();
    }

    /// Makes `host:port` resolve to `target` from now on.
    pub(crate) fn set(addr: &str, target: SocketAddr) {
        RECORDS.with_borrow_mut(|records| records.insert(addr.into(), target));
    }

    pub(super) fn get(addr: &str) -> Option<SocketAddr> {
        RECORDS.with_borrow(|records| records.get(addr).copied())
    }
}
