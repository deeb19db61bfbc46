//! Paginated range scans over the decided slots of a map.

use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt, TryStreamExt, iter, try_unfold};

use super::key::{MapKey, decode_key};
use crate::engine::client::SlotsResponse;
use crate::engine::protocol::{AsOf, StateQuery};
use crate::engine::state_machine::{Decided, Range};
use crate::error::OnceError;
use crate::once::{Decoder, Intent, SlotMap};
use crate::subscription::impl_stream;

/// A stream of decided slots in key order. Returned by [`OnceMap::iter`](crate::OnceMap::iter).
pub struct Entries<K, V>(BoxStream<'static, Result<(K, V), OnceError>>);

impl_stream!(Entries<K, V>: Result<(K, V), OnceError>);

impl<K, V> Entries<K, V>
where
    K: MapKey + Send + 'static,
    V: Send + 'static,
{
    pub(super) fn new(map: Arc<SlotMap>, range: Range, decoder: Decoder<V>) -> Self {
        // The state has the keys that have not been fetched, or `None` after the last page.
        let pages = try_unfold((map, Some(range)), |(map, remaining)| async move {
            let Some(keys) = remaining else {
                return Ok::<_, OnceError>(None);
            };
            let SlotsResponse { slots, next } = fetch_page(&map, keys).await?;
            Ok(Some((slots, (map, next))))
        });

        let slots = pages
            .map_ok(|slots| iter(slots).map(Ok::<_, OnceError>))
            .try_flatten();
        Self(
            slots
                .map(move |slot| decode_entry(&slot?, &decoder))
                .boxed(),
        )
    }
}

fn decode_entry<K: MapKey, V>(
    (slot, record): &Decided,
    decoder: &Decoder<V>,
) -> Result<(K, V), OnceError> {
    let key = decode_key(slot).map_err(|error| decoder.locate(error))?;
    Ok((key, decoder.decode(record)?))
}

async fn fetch_page(map: &SlotMap, range: Range) -> Result<SlotsResponse, OnceError> {
    map.check_types(Intent::Read).await?;

    // Read every page linearizably, because each may be served by a different, lagging voter.
    let group = map.subscription.group();
    let query = StateQuery::Page { group, range };
    Ok(map.subscription.read(AsOf::Now, query).await?)
}
