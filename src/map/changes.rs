//! The change feed of a map: decided slots in commit order.
//!
//! The stream pulls pages with a version cursor, so it needs no buffer on the voters and neither
//! skips nor repeats a decision. Once it has caught up, it waits for its pages at the node's
//! [`Dispatcher`].

use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt, TryStreamExt, iter, try_unfold};

use super::dispatcher::{Dispatcher, Page, read_page};
use super::key::{MapKey, decode_key};
use crate::engine::node_state::RequestError;
use crate::engine::state_machine::{Decided, Range};
use crate::error::OnceError;
use crate::id::Version;
use crate::once::{Decision, Decoder, SlotMap};
use crate::subscription::{KeyWatcher, Subscription, impl_stream};

/// A decided slot, as yielded by [`Changes`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<K, V> {
    /// The key of the slot.
    pub key: K,
    /// The value of the slot. It never changes.
    pub value: V,
    /// The version of this decision, which increases with each change. Pass it to
    /// [`changes_since`](crate::OnceMap::changes_since) to resume after this change.
    pub version: Version,
    /// Which node decided the slot, and when.
    pub decision: Decision,
}

/// A stream of decided slots in commit order, without gaps or duplicates. Returned by
/// [`OnceMap::changes`](crate::OnceMap::changes).
///
/// Pages are fetched only while the stream is polled, so a slow consumer falls behind without
/// delaying others. A node's streams of one map share their reads, so a write costs nothing for
/// those whose range does not contain its key. The stream waits while this node is offline.
///
/// # Errors
///
/// Yields [`OnceError::Decode`] for a slot of other types, and continues. Ends after
/// [`OnceError::TypeConflict`], [`OnceError::Refused`], [`OnceError::Denied`] or
/// [`OnceError::NetworkDown`].
pub struct Changes<K, V>(BoxStream<'static, Result<Change<K, V>, OnceError>>);

impl_stream!(Changes<K, V>: Result<Change<K, V>, OnceError>);

struct ChangePages {
    subscription: Arc<Subscription>,
    dispatcher: Arc<Dispatcher>,
    /// All decisions in `range` up to this version have been fetched.
    cursor: Version,
    range: Range,
}

impl<K, V> Changes<K, V>
where
    K: MapKey + 'static,
    V: 'static,
{
    pub(super) fn new(map: &SlotMap, since: Version, range: Range, decoder: Decoder<V>) -> Self {
        let pages = ChangePages {
            subscription: map.subscription.clone(),
            dispatcher: Dispatcher::of(&map.subscription),
            cursor: since,
            range,
        };

        let changes = try_unfold(
            (pages, map.types.clone()),
            |(mut pages, types)| async move {
                let network = pages.subscription.network().clone();
                let page = types.unless_conflict(&network, pages.next()).await?;
                let named = page.into_iter().map(move |slot| {
                    let winner_name = network.name_of(slot.1.proposer());
                    Ok((slot, winner_name))
                });
                Ok::<_, OnceError>(Some((iter(named), (pages, types))))
            },
        );

        // Decode outside the `try_unfold`, so that its future holds no `K` or `V` and a decode
        // error does not end the stream.
        let decoded = changes
            .try_flatten()
            .map(move |next: Result<_, OnceError>| {
                let (slot, winner_name) = next?;
                decode_change(&slot, winner_name, &decoder)
            });
        Self(decoded.boxed())
    }
}

fn decode_change<K: MapKey, V>(
    (slot, record): &Decided,
    winner_name: Option<String>,
    decoder: &Decoder<V>,
) -> Result<Change<K, V>, OnceError> {
    Ok(Change {
        key: decode_key(slot).map_err(|error| decoder.locate(error))?,
        value: decoder.decode(record)?,
        version: record.version,
        decision: Decision::new(record, winner_name),
    })
}

impl ChangePages {
    /// Waits for the next page that has a decided slot.
    async fn next(&mut self) -> Result<Vec<Decided>, RequestError> {
        let subscription = self.subscription.clone();
        let view = subscription.view();
        let mut watcher = KeyWatcher::new(&*subscription, None);

        // The stream has caught up once its cursor reaches this version. The view's version shows
        // how far the map has come only while the view is online.
        let mut target = None;
        loop {
            target = target.or_else(|| view.is_online().then(|| view.cached_version()));
            let page = if target.is_some_and(|target| self.cursor >= target) {
                self.dispatcher.next_page(&self.range, self.cursor).await
            } else {
                read_page(&subscription, self.range.clone(), self.cursor).await
            };

            match page {
                Ok(page) if page.upto > self.cursor => {
                    let slots = self.accept(page);
                    if !slots.is_empty() {
                        return Ok(slots);
                    }
                }
                Ok(_) => target = Some(self.cursor),
                Err(error) => watcher.wait_for_change(Err(error)).await?,
            }
        }
    }

    /// Returns the decisions of `page` that are after the cursor, and advances the cursor.
    fn accept(&mut self, Page { mut slots, upto }: Page) -> Vec<Decided> {
        slots.retain(|(_, record)| record.version > self.cursor);

        // Later reads on this node must include every slot that the stream yields.
        if let Some((_, last)) = slots.last() {
            self.subscription.observe_version(last.version, None);
        }
        self.cursor = upto;
        slots
    }
}
