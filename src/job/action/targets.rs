//! Protection against server-side request forgery (SSRF): by default, jobs cannot call the worker's
//! own machine or link-local addresses such as cloud metadata services.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use url::{Host, Url};

/// The IPv6 address of the AWS metadata service. Its IPv4 address is link-local, like those of
/// other clouds.
const AWS_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// Addresses reserved for documentation, which no machine has.
const DOCUMENTATION_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const DOCUMENTATION_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);

/// The port of the discard service. Any port would do, because connecting a UDP socket sends
/// nothing.
const DISCARD_PORT: u16 = 9;

const REFUSED: &str = "jobs may not call this machine or link-local addresses; to allow this, \
                       start the voter with --allow-local-calls";

/// Decides which addresses calls may connect to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TargetFilter {
    pub(crate) allow_local: bool,
}

impl TargetFilter {
    fn allows(self, addr: IpAddr) -> bool {
        self.allow_local || !(is_local(addr) || is_host_address(addr))
    }

    /// Checks a URL with a literal IP address, which bypasses the resolver. Host names are checked
    /// when they are resolved.
    pub(crate) fn check(self, url: &Url) -> Result<(), String> {
        let addr = match url.host() {
            Some(Host::Ipv4(addr)) => IpAddr::V4(addr),
            Some(Host::Ipv6(addr)) => IpAddr::V6(addr),
            Some(Host::Domain(_)) | None => return Ok(()),
        };
        self.allows(addr)
            .ok_or_else(|| format!("cannot call {addr}: {REFUSED}"))
    }
}

/// Filtering in the resolver prevents DNS rebinding, because the client connects only to the
/// addresses returned here.
impl Resolve for TargetFilter {
    fn resolve(&self, name: Name) -> Resolving {
        let filter = *self;
        Box::pin(async move {
            let resolved = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let allowed: Vec<SocketAddr> =
                resolved.filter(|addr| filter.allows(addr.ip())).collect();
            if allowed.is_empty() {
                let message = format!("cannot call {}: {REFUSED}", name.as_str());
                return Err(io::Error::other(message).into());
            }
            Ok(Box::new(allowed.into_iter()) as Addrs)
        })
    }
}

/// Returns whether `addr` belongs to this machine, without sending a packet.
///
/// Normally only a local address can be bound. Some machines that share an address allow binding
/// any address. There, an address is local if the kernel selects it as the source for reaching it.
fn is_host_address(addr: IpAddr) -> bool {
    let addr = addr.to_canonical();
    let (any, unassigned): (IpAddr, IpAddr) = match addr {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED.into(), DOCUMENTATION_V4.into()),
        IpAddr::V6(_) => (Ipv6Addr::UNSPECIFIED.into(), DOCUMENTATION_V6.into()),
    };

    let can_bind = |ip| UdpSocket::bind((ip, 0)).is_ok();
    if !can_bind(unassigned) {
        return can_bind(addr);
    }

    let source = UdpSocket::bind((any, 0)).and_then(|socket| {
        socket.connect((addr, DISCARD_PORT))?;
        socket.local_addr()
    });
    source.is_ok_and(|source| source.ip() == addr)
}

/// Returns whether `addr` is in a range for this machine or its local link, is a broadcast or
/// multicast address, or is that of a metadata service.
fn is_local(addr: IpAddr) -> bool {
    match addr.to_canonical() {
        IpAddr::V4(addr) => {
            addr.is_loopback()
                || addr.is_link_local()
                || addr.octets()[0] == 0
                || addr.is_broadcast()
                || addr.is_multicast()
        }
        IpAddr::V6(addr) => {
            addr.is_loopback()
                || addr.is_unspecified()
                || addr.is_unicast_link_local()
                || addr.is_multicast()
                || addr == AWS_METADATA
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLOSED: TargetFilter = TargetFilter { allow_local: false };
    const OPEN: TargetFilter = TargetFilter { allow_local: true };

    #[test]
    fn local_addresses_are_refused_in_any_notation() {
        for url in [
            "http://127.0.0.1/",
            "http://127.1/",
            "http://2130706433/",
            "http://0x7f.0.0.1/",
            "http://0.0.0.0/",
            "http://169.254.169.254/latest/meta-data/",
            "http://[::1]/",
            "http://[::]/",
            "http://[fe80::1]/",
            "http://[::ffff:127.0.0.1]/",
            "http://[::ffff:a9fe:a9fe]/",
            "http://[fd00:ec2::254]/",
        ] {
            let url = url.parse().unwrap();
            let error = CLOSED.check(&url).unwrap_err();
            assert!(error.contains("--allow-local-calls"), "{error}");
            assert_eq!(OPEN.check(&url), Ok(()));
        }
        for url in ["http://10.0.0.1/", "http://[2001:db8::1]/", "http://x/"] {
            assert_eq!(CLOSED.check(&url.parse().unwrap()), Ok(()), "{url}");
        }
    }

    /// A job must not reach a service on the worker's machine that listens on all interfaces.
    #[test]
    fn only_this_machines_addresses_are_host_addresses() {
        assert!(is_host_address("127.0.0.1".parse().unwrap()));
        // Reserved for documentation, so no machine has them. No packet is sent.
        assert!(!is_host_address("192.0.2.1".parse().unwrap()));
        assert!(!is_host_address("2001:db8::1".parse().unwrap()));
    }

    #[tokio::test]
    async fn localhost_is_refused_after_resolution() {
        let name = || "localhost".parse::<Name>().unwrap();
        let error = CLOSED.resolve(name()).await.err().unwrap();
        assert!(error.to_string().contains("--allow-local-calls"));
        assert!(OPEN.resolve(name()).await.unwrap().count() > 0);
    }
}
