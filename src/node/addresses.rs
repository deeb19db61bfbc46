//! Selects the local addresses that a node binds, with dual-stack support.
//!
//! Invariant: every selection contains at least one address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::NetworkError;
use crate::engine::peer::lookup;
use crate::engine::peer::voter_list::VoterList;

/// How long an observer waits for DNS before it binds. The lookups only let it bind fewer
/// addresses.
const OBSERVER_LOOKUP_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the addresses that a voter binds: all that its host name resolves to, because peers may
/// know or reach only one of them.
pub(super) async fn for_voter(
    own_addr: &str,
    voter_list: &VoterList,
) -> Result<Vec<SocketAddr>, NetworkError> {
    let resolved = lookup(own_addr).await;
    let selected = select_local(own_addr, resolved, is_local_ip)?;

    // Looking up a name that does not resolve yet takes seconds, so look up the other voters only
    // if a remote one would change the result. `WILDCARDS` stands in for a remote voter.
    if !is_loopback_only_name(own_addr, &selected, &WILDCARDS) {
        return Ok(selected);
    }

    let others = voter_list
        .voters()
        .iter()
        .filter(|voter| voter.addr != own_addr);
    let others = resolve_all(others.map(|voter| &*voter.addr)).await;

    if is_loopback_only_name(own_addr, &selected, &others) {
        Ok(all_interfaces(selected[0].port()))
    } else {
        Ok(selected)
    }
}

/// Returns whether this voter's host name resolves only to loopback although a peer is remote.
/// Debian's `/etc/hosts` maps the machine's own name to 127.0.1.1, where no peer can reach it.
fn is_loopback_only_name(own_addr: &str, selected: &[SocketAddr], others: &[IpAddr]) -> bool {
    let is_name = own_addr.parse::<SocketAddr>().is_err();
    is_name
        && selected.iter().all(|addr| addr.ip().is_loopback())
        && others.iter().any(|ip| !ip.is_loopback())
}

/// Returns the addresses for an explicit bind address. A wildcard of either family binds both,
/// because voters' names may resolve to either.
pub(super) fn for_explicit_bind(addr: SocketAddr) -> Vec<SocketAddr> {
    if addr.ip().is_unspecified() && addr.port() != 0 {
        all_interfaces(addr.port())
    } else {
        vec![addr]
    }
}

/// Returns the IPv4 wildcard, and the IPv6 wildcard if IPv6 is available.
fn all_interfaces(port: u16) -> Vec<SocketAddr> {
    let mut ips = WILDCARDS.to_vec();
    ips.retain(|ip| ip.is_ipv4() || is_local_ip(*ip));
    let addrs = ips.into_iter().map(|ip| SocketAddr::new(ip, port));
    addrs.collect()
}

/// Selects the resolved addresses that belong to this machine.
fn select_local(
    own_addr: &str,
    resolved: io::Result<Vec<SocketAddr>>,
    is_local: impl Fn(IpAddr) -> bool,
) -> Result<Vec<SocketAddr>, NetworkError> {
    let resolve_error = |reason: String| NetworkError::Resolve {
        addr: own_addr.into(),
        reason,
    };

    let resolved = deduplicate(resolved.map_err(|error| resolve_error(error.to_string()))?);
    let Some(first) = resolved.first().copied() else {
        return Err(resolve_error("no address".into()));
    };

    // With port 0, each address would get a different port, but the other nodes learn only one.
    if first.port() == 0 || resolved.len() == 1 {
        return Ok(vec![first]);
    }

    // `/etc/hosts` often lists `::1` even where IPv6 is disabled.
    let (local, foreign): (Vec<_>, Vec<_>) =
        resolved.into_iter().partition(|addr| is_local(addr.ip()));
    if local.is_empty() {
        // Let the bind fail, so that its error explains the cause.
        return Ok(vec![first]);
    }

    if !foreign.is_empty() {
        tracing::warn!(
            name = own_addr,
            ?foreign,
            "the host name of this voter resolves to addresses that this machine does not have: \
             peers cannot reach it there"
        );
    }
    Ok(local)
}

/// Returns the addresses that an observer binds: an ephemeral port for each family that a voter may
/// use, on loopback if all voters are on loopback.
pub(super) async fn for_observer(voter_list: &VoterList) -> Vec<SocketAddr> {
    let voter_addrs = voter_list.voters().iter().map(|voter| &*voter.addr);
    let resolved = timeout(OBSERVER_LOOKUP_TIMEOUT, resolve_all(voter_addrs)).await;
    // If DNS is too slow, assume that the voters may have any address.
    let voters = resolved.unwrap_or_else(|_| WILDCARDS.to_vec());

    // Leave out an address family that this machine lacks, unless none would remain.
    let mut ips = source_ips(&voters);
    if ips.len() > 1 && ips.iter().any(|ip| is_local_ip(*ip)) {
        ips.retain(|ip| is_local_ip(*ip));
    }
    ips.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect()
}

async fn resolve_all(addrs: impl Iterator<Item = &str>) -> Vec<IpAddr> {
    let mut ips = Vec::new();
    for resolved in join_all(addrs.map(lookup)).await {
        match resolved {
            Ok(resolved) => ips.extend(resolved.iter().map(SocketAddr::ip)),
            // The name may resolve later, to any address.
            Err(_) => ips.extend(WILDCARDS),
        }
    }
    ips
}

/// The unspecified address of each family. In a list of voters' addresses, they stand for a remote
/// voter whose address is unknown.
const WILDCARDS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    IpAddr::V6(Ipv6Addr::UNSPECIFIED),
];

/// Returns the local IPs from which all of `voters` can be reached.
fn source_ips(voters: &[IpAddr]) -> Vec<IpAddr> {
    let local = if voters.iter().all(IpAddr::is_loopback) {
        [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
    } else {
        WILDCARDS
    };
    let is_needed = |ip: &IpAddr| voters.iter().any(|voter| voter.is_ipv4() == ip.is_ipv4());
    local.into_iter().filter(is_needed).collect()
}

/// Removes duplicates, which resolvers may return, and preserves the order.
fn deduplicate(resolved: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut unique = Vec::new();
    for addr in resolved {
        if !unique.contains(&addr) {
            unique.push(addr);
        }
    }
    unique
}

/// Returns whether this machine has the address, by trying to bind it.
fn is_local_ip(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addrs(list: &str) -> Vec<SocketAddr> {
        list.split_whitespace()
            .map(|addr| addr.parse().unwrap())
            .collect()
    }

    fn selected(resolved: &str) -> Vec<SocketAddr> {
        let is_local = |ip: IpAddr| ip.is_loopback() || ip.to_string().starts_with("10.");
        select_local("voter-a:7400", Ok(addrs(resolved)), is_local).unwrap()
    }

    #[test]
    fn voter_binds_all_local_addresses_of_its_name() {
        for (resolved, bound) in [
            ("[::1]:7400 127.0.0.1:7400", "[::1]:7400 127.0.0.1:7400"),
            (
                "[::1]:7400 127.0.0.1:7400 127.0.0.1:7400",
                "[::1]:7400 127.0.0.1:7400",
            ),
            ("[2001:db8::1]:7400 10.0.0.1:7400", "10.0.0.1:7400"),
            // None is local, so the first is chosen for its bind error.
            ("[2001:db8::1]:7400 192.0.2.1:7400", "[2001:db8::1]:7400"),
            ("192.0.2.1:7400", "192.0.2.1:7400"),
            ("[::1]:0 127.0.0.1:0", "[::1]:0"),
        ] {
            assert_eq!(selected(resolved), addrs(bound), "{resolved}");
        }
    }

    #[test]
    fn loopback_only_name_is_detected_when_peers_are_remote() {
        let is_detected = |own_addr: &str, selected: &str, others: &[&str]| {
            let others: Vec<IpAddr> = others.iter().map(|ip| ip.parse().unwrap()).collect();
            is_loopback_only_name(own_addr, &addrs(selected), &others)
        };
        assert!(is_detected(
            "node-a:7400",
            "127.0.1.1:7400",
            &["10.0.0.2", "10.0.0.3"]
        ));
        assert!(!is_detected("node-a:7400", "10.0.0.1:7400", &["10.0.0.2"]));
        // All voters are local, or the operator chose loopback explicitly.
        assert!(!is_detected(
            "localhost:7400",
            "127.0.0.1:7400",
            &["127.0.0.1"]
        ));
        assert!(!is_detected(
            "127.0.0.1:7400",
            "127.0.0.1:7400",
            &["10.0.0.2"]
        ));
        assert!(!is_detected("node-a:7400", "127.0.1.1:7400", &[]));
    }

    /// A host may boot before its DNS is available.
    #[tokio::test]
    async fn unresolvable_voter_counts_as_remote() {
        let ips = resolve_all(["127.0.0.1:7400", "no address"].into_iter()).await;
        assert!(is_loopback_only_name(
            "node-a:7400",
            &addrs("127.0.1.1:7400"),
            &ips
        ));
    }

    #[test]
    fn wildcard_binds_both_families() {
        let bound = for_explicit_bind("0.0.0.0:7400".parse().unwrap());
        assert_eq!(bound[0], "0.0.0.0:7400".parse().unwrap());
        let has_v6 = UdpSocket::bind("[::]:0").is_ok();
        assert_eq!(bound.len(), 1 + usize::from(has_v6));
        assert_eq!(for_explicit_bind("[::]:7400".parse().unwrap()), bound);
        for addr in ["10.0.0.1:7400", "0.0.0.0:0"] {
            assert_eq!(for_explicit_bind(addr.parse().unwrap()), addrs(addr));
        }
    }

    #[test]
    fn resolve_error_names_the_address() {
        let lookup_error = io::Error::other("no such host");
        for resolved in [Ok(Vec::new()), Err(lookup_error)] {
            let error = select_local("voter-a:7400", resolved, |_| true).unwrap_err();
            assert!(
                matches!(&error, NetworkError::Resolve { addr, .. } if addr == "voter-a:7400"),
                "{error}"
            );
        }
    }

    #[test]
    fn observer_binds_each_family_that_voters_use() {
        for (voters, local) in [
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "::1"),
            ("::1 127.0.0.1", "127.0.0.1 ::1"),
            ("127.0.0.1 10.0.0.1", "0.0.0.0"),
            ("2001:db8::1", "::"),
            ("2001:db8::1 10.0.0.1", "0.0.0.0 ::"),
            ("0.0.0.0 :: 127.0.0.1", "0.0.0.0 ::"),
        ] {
            let ips = |list: &str| -> Vec<IpAddr> {
                list.split(' ').map(|ip| ip.parse().unwrap()).collect()
            };
            assert_eq!(source_ips(&ips(voters)), ips(local), "{voters}");
        }
    }
}
