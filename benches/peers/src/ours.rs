//! The raft-once operations that the workloads measure.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use raft_once::{Network, Once, OnceMap};
use serde::{Deserialize, Serialize};

use crate::plan::{numbered_key, random_key};

/// The names of the voters.
pub const VOTERS: [&str; 3] = ["a", "b", "c"];

/// Opens the cell with this number.
pub fn cell(network: &Network, number: u64) -> Once<String> {
    Once::writer(network, format!("cell-{number}"))
}

/// Opens a fresh cell and decides it.
pub async fn claim(network: &Network, number: u64, value: String) -> Result<()> {
    let claim = cell(network, number).claim(value).await?;
    ensure!(claim.is_won(), "a new cell was already claimed");
    Ok(())
}

/// A type of the user's own. Unlike a `String`, it is stored with its field names, and the voters
/// check that no other type has its store ID.
#[derive(Clone, Serialize, Deserialize)]
struct Assignment {
    number: u64,
    attempt: u32,
    is_final: bool,
    owner: String,
}

/// Opens a fresh cell of a struct and decides it.
async fn claim_struct(network: &Network, number: u64, owner: String) -> Result<()> {
    let assignment = Assignment {
        number,
        attempt: 1,
        is_final: true,
        owner,
    };

    let cell = Once::writer(network, format!("cell-{number}"));
    let claim = cell.claim(assignment).await?;
    ensure!(claim.is_won(), "a new cell was already claimed");
    Ok(())
}

pub fn map(network: &Network) -> OnceMap<u64, String> {
    OnceMap::writer(network, "slots")
}

pub fn expiring_map(network: &Network, ttl: Duration) -> OnceMap<String, String> {
    OnceMap::expiring(network, "expiring", ttl)
}

/// Decides a fresh slot.
pub async fn claim_slot(map: &OnceMap<u64, String>, number: u64, value: String) -> Result<()> {
    let claim = map.claim(number, value).await?;
    ensure!(claim.is_won(), "a new slot was already claimed");
    Ok(())
}

/// What a claim writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Store {
    /// A cell of its own.
    Cells,
    /// A cell of its own, whose value is wrapped in a struct.
    StructCells,
    /// A cell of its own, through `get_or_init_exclusive`.
    Exclusive,
    /// An entry of a map with ascending `u64` keys.
    IntegerMap,
    /// An entry of a map with the keys of [`numbered_key`].
    StringMap,
    /// An entry of a map with the keys of [`random_key`].
    RandomMap,
    /// An entry of an expiring map with this TTL and the keys of [`random_key`].
    ExpiringMap(Duration),
    /// An entry of such a map, through `reserve` and `commit`.
    Reserved(Duration),
}

impl Store {
    pub fn open(self, network: &Network) -> Writer {
        match self {
            Self::Cells => Writer::Cells(network.clone()),
            Self::StructCells => Writer::StructCells(network.clone()),
            Self::Exclusive => Writer::Exclusive(network.clone()),
            Self::IntegerMap => Writer::Integers(map(network)),
            Self::StringMap => Writer::Strings(OnceMap::writer(network, "keys"), numbered_key),
            Self::RandomMap => Writer::Strings(OnceMap::writer(network, "keys"), random_key),
            Self::ExpiringMap(ttl) => Writer::Strings(expiring_map(network, ttl), random_key),
            Self::Reserved(ttl) => Writer::Reserved(expiring_map(network, ttl)),
        }
    }
}

/// Encodes the store as one word, for a request to a voter.
impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cells => f.write_str("cells"),
            Self::StructCells => f.write_str("structs"),
            Self::Exclusive => f.write_str("exclusive"),
            Self::IntegerMap => f.write_str("integers"),
            Self::StringMap => f.write_str("strings"),
            Self::RandomMap => f.write_str("random"),
            Self::ExpiringMap(ttl) => write!(f, "expiring={}", ttl.as_millis()),
            Self::Reserved(ttl) => write!(f, "reserved={}", ttl.as_millis()),
        }
    }
}

impl FromStr for Store {
    type Err = anyhow::Error;

    fn from_str(word: &str) -> Result<Self> {
        Ok(match word {
            "cells" => Self::Cells,
            "structs" => Self::StructCells,
            "exclusive" => Self::Exclusive,
            "integers" => Self::IntegerMap,
            "strings" => Self::StringMap,
            "random" => Self::RandomMap,
            _ => {
                let (kind, ttl_ms) = word.split_once('=').context("unknown store")?;
                let ttl = Duration::from_millis(ttl_ms.parse()?);
                match kind {
                    "expiring" => Self::ExpiringMap(ttl),
                    "reserved" => Self::Reserved(ttl),
                    _ => bail!("unknown store"),
                }
            }
        })
    }
}

/// A [`Store`] that is open on one node.
#[derive(Clone)]
pub enum Writer {
    Cells(Network),
    StructCells(Network),
    Exclusive(Network),
    Integers(OnceMap<u64, String>),
    Strings(OnceMap<String, String>, fn(u64) -> String),
    Reserved(OnceMap<String, String>),
}

impl Writer {
    /// Claims the cell or entry with this number, and fails unless it was empty.
    pub async fn claim(&self, number: u64, value: String) -> Result<()> {
        match self {
            Self::Cells(network) => claim(network, number, value).await,
            Self::StructCells(network) => claim_struct(network, number, value).await,
            Self::Exclusive(network) => {
                let (cell, init) = (cell(network, number), || async { value.clone() });
                let stored = cell.get_or_init_exclusive(init).await?;
                ensure!(*stored == value, "a new cell was already decided");
                Ok(())
            }
            Self::Integers(map) => claim_slot(map, number, value).await,
            Self::Strings(map, key) => {
                let claim = map.claim(key(number), value).await?;
                ensure!(claim.is_won(), "a new map entry was already claimed");
                Ok(())
            }
            Self::Reserved(map) => {
                let reserved = map.reserve(random_key(number)).await?;
                let raft_once::Reserve::Granted(reservation) = reserved else {
                    bail!("a new map entry was already decided");
                };
                let stored = reservation.commit(value.clone()).await?;
                ensure!(stored == value, "another value won a reserved entry");
                Ok(())
            }
        }
    }
}

/// Returns the term in which this node is the Raft leader, or 0 if it is not.
pub fn leads_in_term(network: &Network) -> u64 {
    let status = network.status();
    if status.leader == Some(status.node_id) {
        status.term
    } else {
        0
    }
}
