//! The decided cells of a network, whatever their types are.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::stream::{BoxStream, StreamExt, unfold};
use tokio::time::Instant;

use super::ReadError;
use crate::engine::client::{CellsResponse, FromResponse};
use crate::engine::protocol::{AsOf, PlaceState, StateQuery};
use crate::engine::state_machine::{CellName, NamedCell, Place};
use crate::id::{GroupId, NodeId, StoreId, Version};
use crate::node::Network;
use crate::subscription::stream_of;

/// A cell that is decided: see [`DecidedCells`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DecidedCell {
    /// Its store id. One that is longer than 256 bytes stands here by its digits.
    pub id: String,
    /// The type of its value, as Rust names it.
    pub type_name: String,
    /// Its group ID, which belongs to this store ID and type alone.
    pub group: GroupId,
    /// The size of its value.
    pub bytes: u64,
    /// Whose value has won.
    pub proposer: NodeId,
    /// When that was offered, by the clock of the proposer.
    pub proposed_at: SystemTime,
    /// When it was decided, as a number that grows.
    pub version: Version,
}

/// A stream of the decided cells of a network.
///
/// After [`ReadError::Offline`] it goes on where it was. After any other error it ends.
pub struct DecidedCells(BoxStream<'static, Result<DecidedCell, ReadError>>);

stream_of!(DecidedCells: Result<DecidedCell, ReadError>);

struct CellPages {
    network: Network,
    prefix: String,
    page: VecDeque<NamedCell>,
    /// Where the next page begins, if there is one.
    next: Option<Vec<u8>>,
}

impl DecidedCells {
    /// All decided cells whose store id begins so, by id and type: with `""` all of the network.
    /// There may be millions, so they come page by page. Keys of maps are not among them.
    ///
    /// ```
    /// use raft_once::{DecidedCells, Network, Once};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let network = Network::new("demo").await?;
    /// Once::<u64>::writer(&network, "orders/1").write(42).await?;
    /// let mut cells = DecidedCells::new(&network, "orders/");
    /// while let Some(cell) = cells.next().await {
    ///     let cell = cell?;
    ///     assert_eq!((&*cell.id, &*cell.type_name), ("orders/1", "u64"));
    /// }
    /// # network.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn new(network: &Network, prefix: impl Into<String>) -> Self {
        let prefix = prefix.into();
        let pages = CellPages {
            network: network.clone(),
            next: Some(prefix.clone().into_bytes()),
            prefix,
            page: VecDeque::new(),
        };
        let cells = unfold(Some(pages), |pages| async move {
            let mut pages = pages?;
            match pages.next_cell().await {
                Ok(cell) => Some((Ok(cell?), Some(pages))),
                Err(ReadError::Offline) => Some((Err(ReadError::Offline), Some(pages))),
                Err(error) => Some((Err(error), None)),
            }
        });
        Self(cells.boxed())
    }
}

async fn ask<R: FromResponse>(network: &Network, query: StateQuery) -> Result<R, ReadError> {
    let deadline = Instant::now() + network.write_timeout();
    let answer = network.client().read(AsOf::Now, query, deadline);
    let answer = network.down().run_until_cancelled(answer).await;
    Ok(R::from_response(answer.ok_or(ReadError::NetworkDown)??)?)
}

impl CellPages {
    async fn next_cell(&mut self) -> Result<Option<DecidedCell>, ReadError> {
        loop {
            if let Some(cell) = self.page.pop_front() {
                let has_prefix = cell.name.store().starts_with(&self.prefix);
                return Ok(has_prefix.then(|| cell.into()));
            }
            let Some(from) = self.next.clone() else {
                return Ok(None);
            };
            let CellsResponse { cells, next } =
                ask(&self.network, StateQuery::Cells { from }).await?;
            self.page = cells.into();
            self.next = next;
        }
    }
}

impl DecidedCell {
    /// The [`id`](Self::id) of the cells with this store id.
    pub fn id_of(store: &StoreId) -> String {
        CellName::recorded_id(store)
    }

    /// The value as it is stored, for programs that do not have its type.
    ///
    /// # Errors
    ///
    /// [`ReadError::Offline`], [`ReadError::Denied`], [`ReadError::NetworkDown`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: this only reads.
    pub async fn encoded_value(&self, network: &Network) -> Result<Vec<u8>, ReadError> {
        let query = StateQuery::Place(Place::of_group(self.group));
        let standing: PlaceState = ask(network, query).await?;
        // A decided cell stays decided.
        let record = standing.record.ok_or(ReadError::Offline)?;
        Ok(record.proposal.value.to_vec())
    }
}

impl From<NamedCell> for DecidedCell {
    fn from(cell: NamedCell) -> Self {
        let proposed_at = Duration::from_millis(cell.proposed_at_ms);
        Self {
            id: cell.name.store().into(),
            type_name: cell.name.type_name().into(),
            group: cell.name.group(),
            bytes: cell.bytes,
            proposer: cell.proposer,
            proposed_at: UNIX_EPOCH.checked_add(proposed_at).unwrap_or(UNIX_EPOCH),
            version: cell.version,
        }
    }
}
