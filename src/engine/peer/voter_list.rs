//! Validation of the voter list that a node is configured with.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};

/// The longest voter or cluster name, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 64;

/// The longest host name that DNS allows, in bytes.
const HOST_BYTES_MAX: usize = 253;

/// The name of a cluster for which the environment or the command line gives none.
pub(crate) const DEFAULT_NETWORK: &str = "once";

/// The most voters in a cluster.
pub(crate) const VOTERS_MAX: usize = 5;

/// Why a voter list or a network name is invalid.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VoterListError {
    /// The list is empty.
    #[error("the list of voters is empty; name 1, 3 or 5 voters")]
    Empty,
    /// The list has two or four voters.
    #[error(
        "a list of {voters} voters tolerates no more failures than one of {}, and every write \
         waits for one more disk; name 1, 3 or 5 voters",
        voters - 1
    )]
    Even {
        /// How many voters the list has.
        voters: usize,
    },
    /// The list has more than five voters.
    #[error(
        "a list of {voters} voters is too large: every write would wait for the disks of {} \
         voters; name 1, 3 or 5 voters and let the other nodes be observers",
        voters / 2 + 1
    )]
    TooLarge {
        /// How many voters the list has.
        voters: usize,
    },
    /// A voter has an empty name.
    #[error("a voter has an empty name; give it one, and never change it")]
    EmptyName,
    /// A voter's name is too long.
    #[error("the voter name {name:?} is longer than {bytes_max} bytes")]
    LongName {
        /// The name.
        name: String,
        /// The limit, in bytes.
        bytes_max: usize,
    },
    /// Two voters have the same name.
    #[error("two voters are called {name:?}; give each a unique name")]
    SameName {
        /// The name.
        name: String,
    },
    /// Two voters have the same address.
    #[error("the voters {first:?} and {second:?} have the same address {address:?}")]
    SameAddress {
        /// One of the voters.
        first: String,
        /// The other one.
        second: String,
        /// The address.
        address: String,
    },
    /// A voter's address is not a host and a port.
    #[error("the address {address:?} of voter {name:?} {reason}; write host:port or [ipv6]:port")]
    Address {
        /// The voter's name.
        name: String,
        /// Its address.
        address: String,
        /// What is wrong with the address.
        reason: &'static str,
    },
    /// The network name is empty or too long.
    #[error("the network name {name:?} must have 1 to {bytes_max} bytes")]
    NetworkName {
        /// The name.
        name: String,
        /// The limit, in bytes.
        bytes_max: usize,
    },
}

debug_is_display!(VoterListError);

pub(crate) fn check_network_name(name: &str) -> Result<(), VoterListError> {
    let has_valid_length = (1..=NAME_BYTES_MAX).contains(&name.len());
    has_valid_length.ok_or_else(|| VoterListError::NetworkName {
        name: name.to_owned(),
        bytes_max: NAME_BYTES_MAX,
    })
}

/// One entry of a voter list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedVoter {
    pub(crate) name: String,
    /// `host:port`. A host name is resolved on every dial.
    pub(crate) addr: String,
}

/// A validated voter list.
///
/// Invariant: 1, 3 or 5 voters, sorted by name, with distinct names and addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VoterList {
    voters: Vec<ListedVoter>,
}

impl VoterList {
    /// Validates these (name, address) pairs, which may be in any order.
    pub(crate) fn new(voters: Vec<(String, String)>) -> Result<Self, VoterListError> {
        let count = voters.len();
        match count {
            0 => return Err(VoterListError::Empty),
            1 | 3 | 5 => {}
            2 | 4 => return Err(VoterListError::Even { voters: count }),
            _ => return Err(VoterListError::TooLarge { voters: count }),
        }

        let mut voters: Vec<_> = voters
            .into_iter()
            .map(|(name, addr)| ListedVoter { name, addr })
            .collect();

        // Addresses are compared in canonical form, so that two spellings of one address match.
        let mut addrs = Vec::new();
        for (index, voter) in voters.iter().enumerate() {
            check_voter_name(&voter.name)?;
            let addr = canonical_addr(voter)?;
            for (other, other_addr) in voters[..index].iter().zip(&addrs) {
                check_distinct(other, voter, *other_addr == addr)?;
            }
            addrs.push(addr);
        }

        voters.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Self { voters })
    }

    /// Replaces port 0, which cannot be dialed, with the address that voter `name` actually bound.
    pub(crate) fn set_bound_addr(&mut self, name: &str, addr: SocketAddr) {
        if let Some(voter) = self.voters.iter_mut().find(|voter| voter.name == name)
            && voter.addr.ends_with(":0")
        {
            voter.addr = addr.to_string();
        }
    }

    /// Returns whether every voter is listed at `localhost` or a loopback address. Another name
    /// does not count even if it resolves to one, as a Debian host's own name does.
    pub(crate) fn is_on_loopback(&self) -> bool {
        let is_loopback = |voter: &ListedVoter| match voter.addr.parse::<SocketAddr>() {
            Ok(addr) => addr.ip().is_loopback(),
            Err(_) => parse_addr(&voter.addr).is_ok_and(|(host, _)| host == "localhost"),
        };
        self.voters.iter().all(is_loopback)
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<&ListedVoter> {
        self.voters.iter().find(|voter| voter.name == name)
    }

    /// Returns the voters, sorted by name.
    pub(crate) fn voters(&self) -> &[ListedVoter] {
        &self.voters
    }

    pub(crate) fn names(&self) -> BTreeSet<&str> {
        self.voters.iter().map(|voter| &*voter.name).collect()
    }
}

pub(crate) fn check_voter_name(name: &str) -> Result<(), VoterListError> {
    if name.is_empty() {
        return Err(VoterListError::EmptyName);
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(VoterListError::LongName {
            name: name.to_owned(),
            bytes_max: NAME_BYTES_MAX,
        });
    }
    Ok(())
}

fn check_distinct(
    first: &ListedVoter,
    second: &ListedVoter,
    same_addr: bool,
) -> Result<(), VoterListError> {
    if first.name == second.name {
        let name = first.name.clone();
        return Err(VoterListError::SameName { name });
    }
    if same_addr {
        return Err(VoterListError::SameAddress {
            first: first.name.clone(),
            second: second.name.clone(),
            address: second.addr.clone(),
        });
    }
    Ok(())
}

/// Returns the voter's address in canonical form: lowercase, the shortest IPv6 notation, and a
/// numeric port.
fn canonical_addr(voter: &ListedVoter) -> Result<(String, u16), VoterListError> {
    parse_addr(&voter.addr).map_err(|reason| VoterListError::Address {
        name: voter.name.clone(),
        address: voter.addr.clone(),
        reason,
    })
}

/// Splits `host:port` into its canonical parts. An error completes the sentence "The address ...".
fn parse_addr(addr: &str) -> Result<(String, u16), &'static str> {
    let (host, port) = addr.rsplit_once(':').ok_or("has no port")?;
    if port.is_empty() {
        return Err("has no port");
    }
    if host.is_empty() {
        return Err("has no host");
    }

    // `parse` alone would accept "+80".
    let has_only_digits = port.bytes().all(|byte| byte.is_ascii_digit());
    let port = match port.parse::<u16>() {
        Ok(number) if has_only_digits => number,
        _ => return Err("has a port that is not a number from 0 to 65535"),
    };

    if host.starts_with('[') {
        let v6: SocketAddrV6 = format!("{host}:0")
            .parse()
            .map_err(|_| "is not an IPv6 address in its brackets")?;
        return Ok((v6.to_string(), port));
    }

    if host.contains(':') {
        return Err("has an IPv6 address without brackets or two ports");
    }
    check_host(host)?;
    Ok((host.to_ascii_lowercase(), port))
}

/// Checks syntax only. Host names are resolved when dialing.
fn check_host(host: &str) -> Result<(), &'static str> {
    if host.len() > HOST_BYTES_MAX {
        return Err("has a host name longer than 253 bytes");
    }

    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if !host.bytes().all(is_allowed) {
        return Err("has a character that no host name has");
    }

    let labels = host.strip_suffix('.').unwrap_or(host);
    if labels.split('.').any(str::is_empty) {
        return Err("has a host name with an empty part");
    }

    // No top-level domain is numeric, so a host that ends in a number must be an IPv4 address.
    let last_label = labels.rsplit('.').next().unwrap_or(labels);
    let ends_in_number = last_label.bytes().all(|byte| byte.is_ascii_digit());
    if ends_in_number && host.parse::<Ipv4Addr>().is_err() {
        return Err("is not an IPv4 address");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
