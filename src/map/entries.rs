//! Paginated range scans over the decided slots of a map.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt, unfold};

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

struct EntryPages {
    map: Arc<SlotMap>,
    page: VecDeque<Decided>,
    /// The keys that have not been fetched, or `None` after the last page or an error.
    remaining: Option<Range>,
}

impl<K, V> Entries<K, V>
where
    K: MapKey + Send + 'static,
    V: Send + 'static,
{
    pub(super) fn new(map: Arc<SlotMap>, range: Range, decoder: Decoder<V>) -> Self {
        let pages = EntryPages {
            map,
            page: VecDeque::new(),
            remaining: Some(range),
        };
        let slots = unfold(pages, |mut pages| async move {
            Some((pages.next().await?, pages))
        });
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

impl EntryPages {
    async fn next(&mut self) -> Option<Result<Decided, OnceError>> {
        loop {
            if let Some(slot) = self.page.pop_front() {
                return Some(Ok(slot));
            }

            let range = self.remaining.take()?;
            match self.fetch_page(range).await {
                Ok(SlotsResponse { slots, next }) => {
                    self.page = slots.into();
                    self.remaining = next;
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }

    async fn fetch_page(&self, range: Range) -> Result<SlotsResponse, OnceError> {
        self.map.check_types(Intent::Read).await?;

        // Read every page linearizably, because each may be served by a different, lagging voter.
        let subscription = &self.map.subscription;
        let group = subscription.group();
        let query = StateQuery::Page { group, range };
        Ok(subscription.read(AsOf::Now, query).await?)
    }
}
