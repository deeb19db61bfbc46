//! Paginated range scans over the decided slots of a map.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt, unfold};
use serde::de::DeserializeOwned;

use super::decode;
use super::key::{MapKey, decode_key};
use crate::engine::client::SlotsResponse;
use crate::engine::protocol::{AsOf, StateQuery};
use crate::engine::state_machine::{Decided, Range};
use crate::error::OnceError;
use crate::subscription::{Subscription, impl_stream};

/// A stream of decided slots in key order. Returned by [`OnceMap::iter`](crate::OnceMap::iter).
pub struct Entries<K, V>(BoxStream<'static, Result<(K, V), OnceError>>);

impl_stream!(Entries<K, V>: Result<(K, V), OnceError>);

struct EntryPages {
    subscription: Arc<Subscription>,
    page: VecDeque<Decided>,
    /// The keys that have not been fetched, or `None` after the last page or an error.
    remaining: Option<Range>,
}

impl<K, V> Entries<K, V>
where
    K: MapKey + Send + 'static,
    V: DeserializeOwned + Send + 'static,
{
    pub(super) fn new(subscription: Arc<Subscription>, range: Range) -> Self {
        let pages = EntryPages {
            subscription,
            page: VecDeque::new(),
            remaining: Some(range),
        };
        let entries = unfold(pages, |mut pages| async move {
            let next = pages.next().await?;
            Some((next.and_then(|slot| decode_entry(&slot)), pages))
        });
        Self(entries.boxed())
    }
}

fn decode_entry<K: MapKey, V: DeserializeOwned>(
    (slot, record): &Decided,
) -> Result<(K, V), OnceError> {
    let key = decode_key(slot)?;
    Ok((key, decode(record)?))
}

impl EntryPages {
    async fn next(&mut self) -> Option<Result<Decided, OnceError>> {
        loop {
            if let Some(slot) = self.page.pop_front() {
                return Some(Ok(slot));
            }

            let range = self.remaining.take()?;
            let group = self.subscription.group();
            // Read every page linearizably, because each may be served by a different, lagging
            // voter.
            let query = StateQuery::Page { group, range };
            match self.subscription.read(AsOf::Now, query).await {
                Ok(SlotsResponse { slots, next }) => {
                    self.page = slots.into();
                    self.remaining = next;
                }
                Err(error) => return Some(Err(error.into())),
            }
        }
    }
}
