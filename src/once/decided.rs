//! Paginated listing of a cluster's decided cells, regardless of their types.

use std::collections::VecDeque;
use std::time::SystemTime;

use futures::stream::{BoxStream, StreamExt, unfold};

use crate::clock::system_time;
use crate::engine::client::{CellsResponse, FromResponse, read_key};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, StateQuery};
use crate::engine::state_machine::{CellName, NamedCell, WatchKey};
use crate::error::OnceError;
use crate::id::{GroupId, NodeId, StoreId, Version};
use crate::node::Network;
use crate::subscription::{fail_cooperatively, impl_stream};

/// The metadata of a decided cell, as yielded by [`DecidedCells`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DecidedCell {
    /// The store ID. An ID longer than 256 bytes is shown as hex digits: see
    /// [`id_of`](Self::id_of).
    pub id: String,
    /// The name of the value type.
    pub type_name: String,
    /// The group ID, which is unique to this store ID and type.
    pub group: GroupId,
    /// The size of the encoded value in bytes.
    pub bytes: u64,
    /// The node whose proposal won.
    pub proposer: NodeId,
    /// When the value was proposed, by the proposer's wall clock.
    pub proposed_at: SystemTime,
    /// The version at which the cell was decided.
    pub version: Version,
}

/// A stream of a cluster's decided cells.
///
/// After a [retryable](OnceError::is_retryable) error, polling again resumes at the same position.
/// Any other error ends the stream.
pub struct DecidedCells(BoxStream<'static, Result<DecidedCell, OnceError>>);

impl_stream!(DecidedCells: Result<DecidedCell, OnceError>);

struct CellPages {
    network: Network,
    prefix: String,
    page: VecDeque<NamedCell>,
    /// The cursor of the next page, or `None` after the last page.
    cursor: Option<Vec<u8>>,
}

impl DecidedCells {
    /// Lists the decided cells whose store ID starts with `prefix`, ordered by ID and type. An
    /// empty prefix matches all cells. There may be millions, so they are fetched page by page. Map
    /// entries are not included.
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
            cursor: Some(prefix.clone().into_bytes()),
            prefix,
            page: VecDeque::new(),
        };

        let cells = unfold(Some(pages), |pages| async move {
            let mut pages = pages?;
            let next = pages.next_cell().await.transpose()?;
            let may_resume = next.as_ref().err().is_none_or(OnceError::is_retryable);
            Some((next, may_resume.then_some(pages)))
        });
        Self(cells.fuse().boxed())
    }
}

/// Runs a read, unless the node stops first.
async fn read<R>(
    network: &Network,
    request: impl Future<Output = Result<R, RequestError>>,
) -> Result<R, OnceError> {
    match network.stop_token().run_until_cancelled(request).await {
        Some(response) => Ok(response?),
        None => fail_cooperatively(OnceError::NetworkDown).await,
    }
}

impl CellPages {
    async fn next_cell(&mut self) -> Result<Option<DecidedCell>, OnceError> {
        loop {
            if let Some(cell) = self.page.pop_front() {
                // Cells are ordered by store ID, so the first one without the prefix ends the list.
                if !cell.name.store().starts_with(&self.prefix) {
                    return Ok(None);
                }
                return Ok(Some(cell.into()));
            }

            let Some(from) = self.cursor.clone() else {
                return Ok(None);
            };
            let (network, query) = (&self.network, StateQuery::Cells { from });
            let page = network.client().read(AsOf::Now, query, network.deadline());
            let CellsResponse { cells, next } =
                CellsResponse::from_response(read(network, page).await?)?;
            self.page = cells.into();
            self.cursor = next;
        }
    }
}

impl DecidedCell {
    /// Returns the [`id`](Self::id) under which cells with this store ID are listed.
    pub fn id_of(store: &StoreId) -> String {
        CellName::recorded_id(store)
    }

    /// Fetches the encoded value, for programs that do not have its type.
    ///
    /// # Errors
    ///
    /// Fails if no voter that has the value responds within the write timeout: see [`OnceError`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe because it only reads.
    pub async fn encoded_value(&self, network: &Network) -> Result<Vec<u8>, OnceError> {
        let key = WatchKey::for_group(self.group);
        let request = read_key(network.client(), &key, None, AsOf::Now, network.deadline());
        let state = read(network, request).await?;

        // Decisions are permanent, so a linearizable read must find the record.
        let record = state.record.ok_or(RequestError::NO_RESPONSE)?;
        Ok(record.proposal.value.to_vec())
    }
}

impl From<NamedCell> for DecidedCell {
    fn from(cell: NamedCell) -> Self {
        Self {
            id: cell.name.store().into(),
            type_name: cell.name.type_name().into(),
            group: cell.name.group(),
            bytes: cell.bytes,
            proposer: cell.proposer,
            proposed_at: system_time(cell.proposed_at_ms),
            version: cell.version,
        }
    }
}
