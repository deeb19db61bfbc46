//! A uniform handle on either a cell or one slot of a map. The history treats both as cells.

use crate::testing::Outcome;
use crate::{Claim, Error, Network, Once, OnceConfig, OnceError, OnceMap, Pending};

/// One in this many cells is a map slot.
const SLOT_STRIDE: u32 = 3;

#[derive(Clone)]
pub(super) enum Handle {
    Cell(Once<u64>),
    Slot(OnceMap<u32, u64>, u32),
}

pub(super) fn is_slot(cell: u32) -> bool {
    cell % SLOT_STRIDE == SLOT_STRIDE - 1
}

pub(super) fn open_map(network: &Network) -> OnceMap<u32, u64> {
    OnceMap::writer_with_config(network, "map", OnceConfig::new().type_name("u64"))
}

pub(super) fn open(network: &Network, cell: u32) -> Handle {
    if is_slot(cell) {
        return Handle::Slot(open_map(network), cell);
    }
    let config = OnceConfig::new().type_name("u64");
    Handle::Cell(Once::writer_with_config(
        network,
        format!("cell-{cell}"),
        config,
    ))
}

impl Handle {
    fn version(&self) -> u64 {
        match self {
            Self::Cell(cell) => cell.version().as_u64(),
            Self::Slot(map, _) => map.version().as_u64(),
        }
    }

    /// Builds the outcome of a read from its value and the handle's version. A map's version says
    /// nothing about an empty slot, so zero is used there.
    pub(super) fn observation(&self, value: Option<u64>) -> Outcome {
        let version = match (self, value) {
            (Self::Slot(..), None) => 0,
            _ => self.version(),
        };
        Outcome::Saw { value, version }
    }

    /// Reads the value without requiring linearizability.
    pub(super) async fn read(&self) -> Result<Option<u64>, OnceError> {
        match self {
            Self::Cell(cell) => Ok(cell.read()),
            Self::Slot(map, slot) => map.get_local(slot).await,
        }
    }

    pub(super) async fn read_linearizable(&self) -> Result<Option<u64>, OnceError> {
        match self {
            Self::Cell(cell) => cell.read_linearizable().await,
            Self::Slot(map, slot) => map.get(slot).await,
        }
    }

    pub(super) async fn wait(&self) -> Result<u64, OnceError> {
        match self {
            Self::Cell(cell) => cell.await_value().await,
            Self::Slot(map, slot) => map.wait(slot).await,
        }
    }

    pub(super) async fn write(&self, value: u64) -> Result<u64, Error<u64>> {
        let version = match self {
            Self::Cell(cell) => cell.write(value).await,
            Self::Slot(map, slot) => map.write(*slot, value).await,
        };
        version.map(|version| version.as_u64())
    }

    pub(super) async fn claim(&self, value: u64) -> Result<Claim<u64>, OnceError> {
        match self {
            Self::Cell(cell) => cell.claim(value).await,
            Self::Slot(map, slot) => map.claim(*slot, value).await,
        }
    }

    pub(super) async fn claim_pending(
        &self,
        pending: &mut Pending<u64>,
    ) -> Result<Claim<u64>, OnceError> {
        match self {
            Self::Cell(cell) => cell.claim_pending(pending).await,
            Self::Slot(map, slot) => map.claim_pending(*slot, pending).await,
        }
    }

    pub(super) async fn get_or_init(&self, value: u64) -> Result<u64, OnceError> {
        match self {
            Self::Cell(cell) => cell.get_or_init(|| async move { value }).await.copied(),
            Self::Slot(map, slot) => map.get_or_init(*slot, || async move { value }).await,
        }
    }
}
