//! Which addresses a node binds.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::NetworkError;
use crate::engine::peer::lookup;
use crate::engine::peer::voter_list::VoterList;

/// How long an observer waits for DNS before it binds. The lookups only let it bind fewer addresses.
const OBSERVER_LOOKUP_TIMEOUT: Duration = Duration::from_millis(200);

/// The addresses of a voter: all that its own host name resolves to. Others may know or reach only
/// one of them. There is at least one.
pub(super) async fn of_voter(
    own: &str,
    voter_list: &VoterList,
) -> Result<Vec<SocketAddr>, NetworkError> {
    let found = lookup(own).await;
    let chosen = choose(own, found, is_of_this_machine)?;
    // Names that do not resolve yet cost seconds, so look them up only if it matters.
    if !is_hidden(own, &chosen, &ANY) {
        return Ok(chosen);
    }
    let others = voter_list.voters().iter().filter(|voter| voter.addr != own);
    let others = ips_of(others.map(|voter| &*voter.addr)).await;
    Ok(if is_hidden(own, &chosen, &others) {
        all_interfaces(chosen[0].port())
    } else {
        chosen
    })
}

/// Debian's `/etc/hosts` has the name of the machine itself at 127.0.1.1, where no other machine
/// reaches it.
fn is_hidden(own: &str, chosen: &[SocketAddr], others: &[IpAddr]) -> bool {
    let is_name = own.parse::<SocketAddr>().is_err();
    is_name
        && chosen.iter().all(|addr| addr.ip().is_loopback())
        && others.iter().any(|ip| !ip.is_loopback())
}

/// What an operator asked for. The wildcard of one family stands for both: names of voters resolve
/// to either.
pub(super) fn of_bind(addr: SocketAddr) -> Vec<SocketAddr> {
    if addr.ip().is_unspecified() && addr.port() != 0 {
        all_interfaces(addr.port())
    } else {
        vec![addr]
    }
}

/// There is at least one.
fn all_interfaces(port: u16) -> Vec<SocketAddr> {
    let mut all = ANY.to_vec();
    all.retain(|ip| ip.is_ipv4() || is_of_this_machine(*ip));
    let all = all.into_iter().map(|ip| SocketAddr::new(ip, port));
    all.collect()
}

fn choose(
    own: &str,
    found: io::Result<Vec<SocketAddr>>,
    is_here: impl Fn(IpAddr) -> bool,
) -> Result<Vec<SocketAddr>, NetworkError> {
    let failed = |reason: String| NetworkError::Resolve {
        addr: own.into(),
        reason,
    };
    let found = distinct(found.map_err(|error| failed(error.to_string()))?);
    let Some(first) = found.first().copied() else {
        return Err(failed("no address".into()));
    };
    // With port 0, each address would get a different port, but the other nodes learn only one.
    if first.port() == 0 || found.len() == 1 {
        return Ok(vec![first]);
    }
    // `/etc/hosts` often has `::1` where IPv6 is turned off.
    let (here, elsewhere): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|addr| is_here(addr.ip()));
    if here.is_empty() {
        // To bind it tells what is wrong.
        return Ok(vec![first]);
    }
    if !elsewhere.is_empty() {
        tracing::warn!(
            name = own,
            ?elsewhere,
            "the name of this voter has addresses that this machine does not have: nobody reaches \
             this voter there"
        );
    }
    Ok(here)
}

/// The addresses of an observer, with any port: of each family that a voter may have, and on
/// loopback if all voters are there. There is at least one.
pub(super) async fn of_observer(voter_list: &VoterList) -> Vec<SocketAddr> {
    let voters = voter_list.voters().iter();
    let voters = ips_of(voters.map(|voter| &*voter.addr));
    let voters = timeout(OBSERVER_LOOKUP_TIMEOUT, voters).await;
    let voters = voters.unwrap_or_else(|_| ANY.to_vec());
    let mut ips = toward(&voters);
    if ips.len() > 1 && ips.iter().any(|ip| is_of_this_machine(*ip)) {
        ips.retain(|ip| is_of_this_machine(*ip));
    }
    ips.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect()
}

async fn ips_of(addrs: impl Iterator<Item = &str>) -> Vec<IpAddr> {
    let mut ips = Vec::new();
    for found in join_all(addrs.map(lookup)).await {
        match found {
            Ok(found) => ips.extend(found.iter().map(SocketAddr::ip)),
            // The name may resolve later, to any address.
            Err(_) => ips.extend(ANY),
        }
    }
    ips
}

const ANY: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    IpAddr::V6(Ipv6Addr::UNSPECIFIED),
];

/// From where all of these can be reached.
fn toward(voters: &[IpAddr]) -> Vec<IpAddr> {
    let local = if voters.iter().all(IpAddr::is_loopback) {
        [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
    } else {
        ANY
    };
    let is_needed = |ip: &IpAddr| voters.iter().any(|voter| voter.is_ipv4() == ip.is_ipv4());
    local.into_iter().filter(is_needed).collect()
}

/// In the same order: the resolver may name an address twice.
fn distinct(found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut distinct = Vec::new();
    for addr in found {
        if !distinct.contains(&addr) {
            distinct.push(addr);
        }
    }
    distinct
}

fn is_of_this_machine(ip: IpAddr) -> bool {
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

    fn chosen(found: &str) -> Vec<SocketAddr> {
        let is_here = |ip: IpAddr| ip.is_loopback() || ip.to_string().starts_with("10.");
        choose("voter-a:7400", Ok(addrs(found)), is_here).unwrap()
    }

    #[test]
    fn a_voter_binds_all_addresses_of_its_name_that_the_machine_has() {
        for (found, bound) in [
            ("[::1]:7400 127.0.0.1:7400", "[::1]:7400 127.0.0.1:7400"),
            (
                "[::1]:7400 127.0.0.1:7400 127.0.0.1:7400",
                "[::1]:7400 127.0.0.1:7400",
            ),
            ("[2001:db8::1]:7400 10.0.0.1:7400", "10.0.0.1:7400"),
            // None is here: the error of the first one says so.
            ("[2001:db8::1]:7400 192.0.2.1:7400", "[2001:db8::1]:7400"),
            ("192.0.2.1:7400", "192.0.2.1:7400"),
            ("[::1]:0 127.0.0.1:0", "[::1]:0"),
        ] {
            assert_eq!(chosen(found), addrs(bound), "{found}");
        }
    }

    #[test]
    fn a_name_that_only_this_machine_knows_is_bound_everywhere() {
        let hidden = |own: &str, chosen: &str, others: &[&str]| {
            let others: Vec<IpAddr> = others.iter().map(|ip| ip.parse().unwrap()).collect();
            is_hidden(own, &addrs(chosen), &others)
        };
        assert!(hidden(
            "node-a:7400",
            "127.0.1.1:7400",
            &["10.0.0.2", "10.0.0.3"]
        ));
        assert!(!hidden("node-a:7400", "10.0.0.1:7400", &["10.0.0.2"]));
        // All are on this machine, or an operator wants it so.
        assert!(!hidden("localhost:7400", "127.0.0.1:7400", &["127.0.0.1"]));
        assert!(!hidden("127.0.0.1:7400", "127.0.0.1:7400", &["10.0.0.2"]));
        assert!(!hidden("node-a:7400", "127.0.1.1:7400", &[]));
    }

    /// Such a host may boot before its DNS answers.
    #[tokio::test]
    async fn voter_that_cannot_be_found_yet_may_be_anywhere() {
        let ips = ips_of(["127.0.0.1:7400", "no address"].into_iter()).await;
        assert!(is_hidden("node-a:7400", &addrs("127.0.1.1:7400"), &ips));
    }

    #[test]
    fn a_wildcard_stands_for_both_families() {
        let bound = of_bind("0.0.0.0:7400".parse().unwrap());
        assert_eq!(bound[0], "0.0.0.0:7400".parse().unwrap());
        let has_v6 = UdpSocket::bind("[::]:0").is_ok();
        assert_eq!(bound.len(), 1 + usize::from(has_v6));
        assert_eq!(of_bind("[::]:7400".parse().unwrap()), bound);
        for one in ["10.0.0.1:7400", "0.0.0.0:0"] {
            assert_eq!(of_bind(one.parse().unwrap()), addrs(one));
        }
    }

    #[test]
    fn a_name_without_an_address_is_an_error_that_names_it() {
        let refused = io::Error::other("no such host");
        for found in [Ok(Vec::new()), Err(refused)] {
            let error = choose("voter-a:7400", found, |_| true).unwrap_err();
            assert!(
                matches!(&error, NetworkError::Resolve { addr, .. } if addr == "voter-a:7400"),
                "{error}"
            );
        }
    }

    #[test]
    fn an_observer_has_a_socket_of_each_family_that_voters_have() {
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
            assert_eq!(toward(&ips(voters)), ips(local), "{voters}");
        }
    }
}
