//! Decided slots in the order of their keys.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt, unfold};
use serde::de::DeserializeOwned;

use super::key::{MapKey, key_of};
use super::value_of;
use crate::engine::client::SlotsResponse;
use crate::engine::protocol::{AsOf, StateQuery};
use crate::engine::state_machine::{Decided, Range};
use crate::once::ReadError;
use crate::subscription::{PlaceHandle, stream_of};

/// Decided slots in the order of their keys: see [`OnceMap::iter`](crate::OnceMap::iter).
pub struct Entries<K, V>(BoxStream<'static, Result<(K, V), ReadError>>);

stream_of!(Entries<K, V>: Result<(K, V), ReadError>);

struct EntryPages {
    hold: Arc<PlaceHandle>,
    page: VecDeque<Decided>,
    next: Option<Range>,
}

impl<K, V> Entries<K, V>
where
    K: MapKey + Send + 'static,
    V: DeserializeOwned + Send + 'static,
{
    pub(super) fn new(hold: Arc<PlaceHandle>, range: Range) -> Self {
        let pages = EntryPages {
            hold,
            page: VecDeque::new(),
            next: Some(range),
        };
        let entries = unfold(pages, |mut pages| async move {
            let next = pages.next().await?;
            Some((next.and_then(|slot| entry(&slot)), pages))
        });
        Self(entries.boxed())
    }
}

fn entry<K: MapKey, V: DeserializeOwned>((slot, record): &Decided) -> Result<(K, V), ReadError> {
    let key = key_of(slot).map_err(ReadError::Decode)?;
    Ok((key, value_of(record)?))
}

impl EntryPages {
    async fn next(&mut self) -> Option<Result<Decided, ReadError>> {
        loop {
            if let Some(slot) = self.page.pop_front() {
                return Some(Ok(slot));
            }
            let range = self.next.take()?;
            let group = self.hold.group();
            // The voter that answers may have been away, and another one may answer next.
            let page = StateQuery::Page { group, range };
            match self.hold.read(AsOf::Now, page).await {
                Ok(SlotsResponse { slots, next }) => {
                    self.page = slots.into();
                    self.next = next;
                }
                Err(error) => return Some(Err(error.into())),
            }
        }
    }
}
