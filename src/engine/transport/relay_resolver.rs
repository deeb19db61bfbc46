//! Resolves the names of the relay and its proxy with the system's resolver, as for voters.
//!
//! iroh's own resolver falls back to public DNS servers. It also waits for DNS when `/etc/hosts`
//! has only one address family, until the probe of the relay times out.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs};
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use iroh::dns::{BoxIter, DnsError, Resolver, TxtRecordData};
use tokio::sync::oneshot;

use crate::sync::lock;

type Lookup = Shared<oneshot::Receiver<Result<Vec<IpAddr>, String>>>;
type Records<T> = BoxFuture<'static, Result<BoxIter<T>, DnsError>>;

/// Holds the latest lookup of each name, which iroh's many concurrent queries share.
#[derive(Debug, Clone, Default)]
pub(super) struct SystemResolver(Arc<Mutex<HashMap<String, Lookup>>>);

impl SystemResolver {
    /// Returns the pending lookup of `host`, or starts one.
    fn lookup(&self, host: String) -> Lookup {
        let mut lookups = lock(&self.0);
        let is_pending = |lookup: &&Lookup| Lookup::clone(lookup).now_or_never().is_none();
        if let Some(pending) = lookups.get(&host).filter(is_pending) {
            return pending.clone();
        }

        let (tx, rx) = oneshot::channel();
        let lookup = rx.shared();
        lookups.insert(host.clone(), lookup.clone());

        // Use a detached thread, because a shutdown of tokio's blocking pool would wait for a
        // lookup that hangs. If the thread cannot start, the dropped sender fails the lookup.
        let _ = std::thread::Builder::new().spawn(move || {
            let result = (host.as_str(), 0).to_socket_addrs();
            let result = result.map(|addrs| addrs.map(|addr| addr.ip()).collect());
            let _ = tx.send(result.map_err(|error| error.to_string()));
        });
        lookup
    }

    /// Resolves `host`, and keeps the addresses that `select` accepts.
    fn records<T: 'static>(&self, host: String, select: fn(IpAddr) -> Option<T>) -> Records<T> {
        let lookup = self.lookup(host);
        Box::pin(async move {
            let result = lookup
                .await
                .unwrap_or_else(|_| Err("cannot start a thread".into()));
            match result {
                Ok(ips) => Ok(Box::new(ips.into_iter().filter_map(select)) as BoxIter<T>),
                Err(error) => Err(DnsError::Resolve {
                    source: error.into(),
                    meta: Default::default(),
                }),
            }
        })
    }
}

impl Resolver for SystemResolver {
    fn lookup_ipv4(&self, host: String) -> Records<Ipv4Addr> {
        self.records(host, |ip| match ip {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        })
    }

    fn lookup_ipv6(&self, host: String) -> Records<Ipv6Addr> {
        self.records(host, |ip| match ip {
            IpAddr::V4(_) => None,
            IpAddr::V6(ip) => Some(ip),
        })
    }

    /// Finds nothing: only discovery, which is off, uses TXT records.
    fn lookup_txt(&self, _: String) -> Records<TxtRecordData> {
        Box::pin(async { Ok(Box::new(std::iter::empty()) as BoxIter<_>) })
    }

    fn clear_cache(&self) {}

    fn reset(&self) -> Box<dyn Resolver> {
        Box::new(self.clone())
    }
}
