//! Resolves the addresses of voters for dialing, and tolerates a resolver that fails or hangs.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tokio::time::{Instant, timeout_at};

use crate::sync::lock;

/// A lookup that takes longer is reported as pending, and the cached result is used if there is
/// one.
const SLOW_LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);

/// The cache size, which exceeds any voter list including its former addresses.
const ADDRESSES_MAX: usize = 64;

type LookupFn = fn(&str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

pub(super) struct Resolver {
    lookup: LookupFn,
    addresses: Mutex<HashMap<String, Resolution>>,
}

#[derive(Default)]
struct Resolution {
    /// The result of the last successful lookup.
    cached: Vec<SocketAddr>,
    /// Kept until a caller has taken its result, so that each address has at most one thread.
    pending: Option<PendingLookup>,
}

#[derive(Clone)]
struct PendingLookup {
    slow_at: Instant,
    result: Shared<BoxFuture<'static, Result<Vec<SocketAddr>, String>>>,
}

impl Default for Resolver {
    fn default() -> Self {
        Self::new(|addr| super::lookup(addr).boxed())
    }
}

impl Resolver {
    fn new(lookup: LookupFn) -> Self {
        Self {
            lookup,
            addresses: Mutex::default(),
        }
    }

    /// Resolves `host:port`. If the lookup fails or is slow, returns the previous result together
    /// with the reason. Cancel safe.
    pub(super) async fn resolve(&self, addr: &str) -> (Vec<SocketAddr>, Option<String>) {
        if let Ok(literal) = addr.parse() {
            return (vec![literal], None);
        }

        // Without cached addresses there is nothing to dial, so wait however long the lookup takes.
        let (cached, pending) = self.start_or_join(addr);
        let result = if cached.is_empty() {
            pending.result.await
        } else if let Ok(result) = timeout_at(pending.slow_at, pending.result).await {
            result
        } else {
            return (cached, Some("the DNS lookup is still pending".into()));
        };

        let (addresses, error) = match result {
            Ok(resolved) => (resolved, None),
            Err(error) => (cached, Some(error)),
        };
        if let Some(resolution) = lock(&self.addresses).get_mut(addr) {
            resolution.cached.clone_from(&addresses);
            resolution.pending = None;
        }
        (addresses, error)
    }

    /// Returns the cached addresses of `addr` and its pending lookup, starting one if necessary.
    fn start_or_join(&self, addr: &str) -> (Vec<SocketAddr>, PendingLookup) {
        let mut addresses = lock(&self.addresses);
        if addresses.len() >= ADDRESSES_MAX && !addresses.contains_key(addr) {
            addresses.clear();
        }

        let resolution = addresses.entry(addr.into()).or_default();
        let pending = resolution.pending.get_or_insert_with(|| {
            let result =
                (self.lookup)(addr).map(|result| result.map_err(|error| error.to_string()));
            PendingLookup {
                slow_at: Instant::now() + SLOW_LOOKUP_TIMEOUT,
                result: result.boxed().shared(),
            }
        });

        (resolution.cached.clone(), pending.clone())
    }

    /// Returns whether a slow lookup keeps this node from dialing the address.
    pub(super) fn is_stalled(&self, addr: &str) -> bool {
        lock(&self.addresses).get(addr).is_some_and(|resolution| {
            let pending = resolution.pending.as_ref();
            resolution.cached.is_empty()
                && pending.is_some_and(|lookup| lookup.slow_at <= Instant::now())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use tokio::time::{sleep, timeout};

    use super::*;

    const NAME: &str = "voter:7400";

    fn at_port(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, 1], port))]
    }

    #[tokio::test]
    async fn cached_address_is_used_while_resolver_fails() {
        static LOOKUPS: AtomicU16 = AtomicU16::new(0);
        let resolver = Resolver::new(|_| match LOOKUPS.fetch_add(1, Ordering::Relaxed) {
            1 => async { Ok(at_port(1)) }.boxed(),
            _ => async { Err(io::Error::other("failed")) }.boxed(),
        });
        let failed = Some("failed".to_owned());
        assert_eq!(resolver.resolve(NAME).await, (Vec::new(), failed.clone()));
        assert_eq!(resolver.resolve(NAME).await, (at_port(1), None));
        assert_eq!(resolver.resolve(NAME).await, (at_port(1), failed));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookup_is_reported_shared_and_bypassed_by_cache() {
        static LOOKUPS: AtomicU16 = AtomicU16::new(0);
        const LATENCY: Duration = Duration::from_secs(10);
        // The port identifies the lookup that produced a result.
        let resolver = Resolver::new(|_| {
            let number = LOOKUPS.fetch_add(1, Ordering::Relaxed) + 1;
            sleep(LATENCY).map(move |()| Ok(at_port(number))).boxed()
        });
        for _ in 0..3 {
            assert!(
                timeout(SLOW_LOOKUP_TIMEOUT, resolver.resolve(NAME))
                    .await
                    .is_err()
            );
            assert!(resolver.is_stalled(NAME));
        }
        assert_eq!(resolver.resolve(NAME).await, (at_port(1), None));

        let start = Instant::now();
        let (addresses, reason) = resolver.resolve(NAME).await;
        assert!(addresses == at_port(1) && reason.is_some() && start.elapsed() < LATENCY);
        assert!(!resolver.is_stalled(NAME));
        sleep(LATENCY).await;
        assert_eq!(resolver.resolve(NAME).await, (at_port(2), None));
    }
}
