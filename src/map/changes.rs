//! Decided slots in the order in which they were decided.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt, try_unfold};
use serde::de::DeserializeOwned;

use super::key::{MapKey, key_of};
use super::value_of;
use crate::engine::client::NoAnswer;
use crate::engine::protocol::{Response, StateQuery};
use crate::engine::state_machine::{Decided, Range};
use crate::id::Version;
use crate::once::{Decision, ReadError};
use crate::subscription::{PlaceHandle, PlaceWatcher, stream_of};

/// A slot that was decided.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<K, V> {
    /// The key of the slot.
    pub key: K,
    /// The value of the slot. It never changes.
    pub value: V,
    /// The version of this decision. It grows with each change. Give it to
    /// [`changes_since`](crate::OnceMap::changes_since) to go on from here.
    pub version: Version,
    /// Who decided it, and when.
    pub decision: Decision,
}

/// A stream of decided slots, in the order of the decisions. It misses none and repeats none: see
/// [`OnceMap::changes`](crate::OnceMap::changes).
///
/// The stream reads one page at a time, while you poll it. A slow program gets the decisions later,
/// and delays nobody else. While this node is offline, the stream waits.
///
/// # Errors
///
/// For a slot with other types, the stream yields [`ReadError::Decode`] and goes on. It ends after
/// [`ReadError::NetworkDown`], when the network is shut down, and after [`ReadError::Denied`].
pub struct Changes<K, V>(BoxStream<'static, Result<Change<K, V>, ReadError>>);

stream_of!(Changes<K, V>: Result<Change<K, V>, ReadError>);

struct ChangePages {
    hold: Arc<PlaceHandle>,
    /// Everything in the range up to here is in pages that were read.
    read: Version,
    range: Range,
    page: VecDeque<Decided>,
}

impl<K, V> Changes<K, V>
where
    K: MapKey + 'static,
    V: DeserializeOwned + 'static,
{
    pub(super) fn new(hold: Arc<PlaceHandle>, since: Version, range: Range) -> Self {
        let pages = ChangePages {
            hold,
            read: since,
            range,
            page: VecDeque::new(),
        };
        let changes = try_unfold(pages, |mut pages| async move {
            let next = pages.next().await?;
            Ok::<_, ReadError>(Some((next, pages)))
        });
        // Decoded outside: what is awaited holds neither keys nor values, and a slot of other types
        // does not end the stream.
        let decoded = changes.map(|next| next.and_then(|(slot, name)| change(&slot, name)));
        Self(decoded.boxed())
    }
}

fn change<K: MapKey, V: DeserializeOwned>(
    (slot, record): &Decided,
    winner_name: Option<String>,
) -> Result<Change<K, V>, ReadError> {
    Ok(Change {
        key: key_of(slot).map_err(ReadError::Decode)?,
        value: value_of(record)?,
        version: record.version,
        decision: Decision::new(record, winner_name),
    })
}

impl ChangePages {
    /// The next slot, and who has won it by name.
    async fn next(&mut self) -> Result<(Decided, Option<String>), NoAnswer> {
        let hold = self.hold.clone();
        let mut watcher = PlaceWatcher::new(&*hold, None);
        loop {
            if let Some(slot) = self.page.pop_front() {
                let winner = hold.network().name_of(slot.1.proposer());
                return Ok((slot, winner));
            }
            if let Some((upto, slots)) = watcher.found(self.read().await).await? {
                if let Some((_, last)) = slots.last() {
                    hold.observe_version(last.version, None);
                }
                self.read = upto;
                self.page = slots.into();
            }
        }
    }

    async fn read(&self) -> Result<ControlFlow<(Version, Vec<Decided>), Version>, NoAnswer> {
        let query = StateQuery::Changes {
            group: self.hold.group(),
            after: self.read,
            range: self.range.clone(),
        };
        Ok(match self.hold.read_seen(query).await? {
            Response::Changes { slots, upto } if upto > self.read => {
                ControlFlow::Break((upto, slots))
            }
            _ => ControlFlow::Continue(self.read),
        })
    }
}
