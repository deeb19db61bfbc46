//! The list of voters that a node is started with.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV6};

/// The longest name of a voter or a network, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 64;

/// The longest host name that the domain name system knows, in bytes.
const HOST_BYTES_MAX: usize = 253;

/// The most voters of one network.
pub(crate) const VOTERS_MAX: usize = 5;

/// Why a list of voters, or the name of a network, cannot be used.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VoterListError {
    /// The list is empty.
    #[error("the list of voters is empty; name 1, 3 or 5 voters")]
    Empty,
    /// The list has two or four voters.
    #[error(
        "a list of {voters} voters tolerates no more failures than one of {}, and every write waits \
         for one more disk; name 1, 3 or 5 voters",
        voters - 1
    )]
    Even {
        /// How many voters the list has.
        voters: usize,
    },
    /// The list has more than five voters.
    #[error(
        "a list of {voters} voters is too large: every write would wait for the disks of {} voters; \
         name 1, 3 or 5 voters and let the other nodes be observers",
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
    #[error("two voters are called {name:?}; make the names differ")]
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
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The name of the network is empty or too long.
    #[error("the network name {name:?} must have 1 to {bytes_max} bytes")]
    NetworkName {
        /// The name.
        name: String,
        /// The limit, in bytes.
        bytes_max: usize,
    },
}

debug_is_display!(VoterListError);

/// Checks the name of a network.
pub(crate) fn check_network_name(name: &str) -> Result<(), VoterListError> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Ok(());
    }
    Err(VoterListError::NetworkName {
        name: name.to_owned(),
        bytes_max: NAME_BYTES_MAX,
    })
}

/// A voter as a list names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedVoter {
    pub(crate) name: String,
    /// `host:port`. A host name is resolved at each connect.
    pub(crate) addr: String,
}

/// A list of voters, as it is given at a start.
///
/// Invariant: 1, 3 or 5 voters, sorted by name, with distinct names and addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VoterList {
    voters: Vec<ListedVoter>,
}

impl VoterList {
    /// The list of these (name, address) pairs. Their order does not matter.
    pub(crate) fn new(voters: Vec<(String, String)>) -> Result<Self, VoterListError> {
        let count = voters.len();
        match count {
            0 => return Err(VoterListError::Empty),
            1 | 3 | 5 => {}
            2 | 4 => return Err(VoterListError::Even { voters: count }),
            _ => return Err(VoterListError::TooLarge { voters: count }),
        }
        let voters = voters.into_iter();
        let voters = voters.map(|(name, addr)| ListedVoter { name, addr });
        let mut voters: Vec<_> = voters.collect();
        let mut places = Vec::new();
        for (at, voter) in voters.iter().enumerate() {
            check_voter_name(&voter.name)?;
            let place = place_of(voter)?;
            for (other, other_place) in voters[..at].iter().zip(&places) {
                check_distinct(other, voter, *other_place == place)?;
            }
            places.push(place);
        }
        voters.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Self { voters })
    }

    /// Voter `name` bound this address: it replaces port 0, which nobody could dial.
    pub(crate) fn bound(&mut self, name: &str, addr: std::net::SocketAddr) {
        if let Some(voter) = self.voters.iter_mut().find(|voter| voter.name == name)
            && voter.addr.ends_with(":0")
        {
            voter.addr = addr.to_string();
        }
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<&ListedVoter> {
        self.voters.iter().find(|voter| voter.name == name)
    }

    /// The voters, sorted by name.
    pub(crate) fn voters(&self) -> &[ListedVoter] {
        &self.voters
    }

    /// The names of the voters in alphabetical order.
    pub(crate) fn names(&self) -> BTreeSet<&str> {
        self.voters.iter().map(|voter| &*voter.name).collect()
    }
}

/// Checks the name of a voter.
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
    same_place: bool,
) -> Result<(), VoterListError> {
    if first.name == second.name {
        let name = first.name.clone();
        return Err(VoterListError::SameName { name });
    }
    if same_place {
        return Err(VoterListError::SameAddress {
            first: first.name.clone(),
            second: second.name.clone(),
            address: second.addr.clone(),
        });
    }
    Ok(())
}

/// The voter's address in one spelling: lower case, the shortest form of an IPv6 address, no
/// leading zeros in the port.
fn place_of(voter: &ListedVoter) -> Result<(String, u16), VoterListError> {
    place(&voter.addr).map_err(|reason| VoterListError::Address {
        name: voter.name.clone(),
        address: voter.addr.clone(),
        reason,
    })
}

fn place(addr: &str) -> Result<(String, u16), &'static str> {
    let (host, port) = addr.rsplit_once(':').ok_or("has no port")?;
    if port.is_empty() {
        return Err("has no port");
    }
    if host.is_empty() {
        return Err("has no host");
    }
    // `parse` alone would take "+80".
    let is_number = port.bytes().all(|b| b.is_ascii_digit());
    let port = port.parse::<u16>().ok().filter(|_| is_number);
    let port = port.ok_or("has a port that is not a number from 0 to 65535")?;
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

/// Syntax only: a host name is resolved at each connect, not here.
fn check_host(host: &str) -> Result<(), &'static str> {
    if host.len() > HOST_BYTES_MAX {
        return Err("has a host name longer than 253 bytes");
    }
    let known = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if !host.bytes().all(known) {
        return Err("has a character that no host name has");
    }
    let labels = host.strip_suffix('.').unwrap_or(host);
    if labels.split('.').any(str::is_empty) {
        return Err("has a host name with an empty part");
    }
    // No top-level domain is a number: a host that ends in one is meant to be an IPv4 address.
    let last = labels.rsplit('.').next().unwrap_or(labels);
    if last.bytes().all(|b| b.is_ascii_digit()) && host.parse::<Ipv4Addr>().is_err() {
        return Err("is not an IPv4 address");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
