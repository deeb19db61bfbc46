//! One node that follows places at this voter: its own program, or another node over a stream.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::registry::Feed;
use crate::codec::AtMost;
use crate::engine::protocol::{News, PLACES_A_FRAME, PlaceNews};
use crate::engine::server::leader_contact::LeaderContact;
use crate::engine::server::{ATTEMPT, QUORUM_TIMEOUT, Server, reads};
use crate::engine::state_machine::Place;
use crate::engine::storage::{StateReader, StorageFailed};

/// How long to wait before the next try to confirm that this voter is up to date.
const CONFIRM_AGAIN: Duration = Duration::from_millis(50);

/// A voter that has applied too little so often in a row is behind for longer. A follower learns
/// more from another voter.
const LAGS_MAX: u32 = 3;

/// A frame takes no further place once it has so many bytes of values.
pub(crate) const PAGE_BYTES: usize = 1024 * 1024;

pub(crate) struct FollowerSession {
    server: Arc<Server>,
    feed: Arc<Feed>,
    /// Places that found no room since the last news.
    refused: usize,
    /// What the follower was told last of this voter's state.
    told: Option<LeaderContact>,
    confirming: Option<Confirming>,
    /// How often in a row this voter had not applied enough.
    lags: u32,
}

/// A question to the leader. It outlives a dropped [`FollowerSession::next`]: else news would never arrive
/// while handles come and go faster than the leader answers.
struct Confirming {
    places: Vec<Place>,
    doubts: u64,
    /// `None` if no leader has said how much there is to apply.
    is_up_to_date: BoxFuture<'static, Option<bool>>,
}

impl FollowerSession {
    /// An observer may follow up to `places_max` places.
    pub(crate) fn new(server: Arc<Server>, places_max: Option<usize>) -> Self {
        Self {
            server,
            feed: Feed::new(places_max),
            refused: 0,
            told: None,
            confirming: None,
            lags: 0,
        }
    }

    pub(crate) fn add(&mut self, places: Vec<Place>) {
        let refused = self.server.watches.add(&self.feed, places);
        self.server.counts.refused_subscriptions.add(refused as u64);
        self.refused += refused;
    }

    pub(crate) fn remove(&self, places: Vec<Place>) {
        self.server.watches.remove(&self.feed, places);
    }

    /// The next news, as soon as there is any. `None` if this voter is behind: ask another one.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: what was taken is returned without another pause.
    pub(crate) async fn next(&mut self) -> Option<News> {
        let mut touch = self.server.touch();
        loop {
            let now = *touch.borrow_and_update();
            if self.told.is_some_and(|told| told.is_connected) && !now.is_connected {
                self.feed.doubt();
            }
            // Tell the follower first that there is no leader, so that it may look elsewhere.
            // Without a connection, this voter would not say so again.
            let may_confirm = now.leader.is_some() && now.is_connected;
            if !may_confirm {
                self.confirming = None;
            }
            let mut page = NewsPage::default();
            let is_confirmed = if self.told == Some(now) && may_confirm {
                self.confirm(&mut page).await.is_some()
            } else {
                true
            };
            if self.lags >= LAGS_MAX {
                return None;
            }
            // A voter that cannot read its state is about to stop.
            let _ = self.add_changes(&mut page);
            if !page.places.is_empty() || self.refused > 0 || self.told != Some(now) {
                let told = self.told.replace(now);
                let voters = if told.is_some_and(|told| told.members_at == now.members_at) {
                    Vec::new()
                } else {
                    self.server.voters()
                };
                return Some(News {
                    leader: now.leader,
                    is_connected: now.is_connected,
                    refused: std::mem::take(&mut self.refused) as u64,
                    voters: AtMost::new(voters),
                    places: AtMost::new(page.places),
                });
            }
            tokio::select! {
                () = self.feed.changed() => {}
                // The server's own task keeps it up to date for as long as the server lives.
                _ = touch.changed() => {}
                () = sleep(CONFIRM_AGAIN), if !is_confirmed => {}
            }
        }
    }

    /// Adds places that are not current, once a leader has confirmed up to where to apply the log.
    /// `None` if no leader did.
    async fn confirm(&mut self, page: &mut NewsPage) -> Option<()> {
        let confirming = match &mut self.confirming {
            Some(confirming) => confirming,
            none => {
                let (places, doubts) = self.feed.doubtful(PLACES_A_FRAME);
                if places.is_empty() {
                    return Some(());
                }
                let server = self.server.clone();
                let to_read = places.clone();
                let is_up_to_date = async move {
                    let index = timeout(QUORUM_TIMEOUT, server.read_index()).await.ok()??;
                    let applied = timeout(ATTEMPT, server.applied(index)).await;
                    server.disk_reads.prefetch_places(to_read).await;
                    Some(matches!(applied, Ok(Some(()))))
                };
                none.insert(Confirming {
                    places,
                    doubts,
                    is_up_to_date: is_up_to_date.boxed(),
                })
            }
        };
        let is_up_to_date = (&mut confirming.is_up_to_date).await;
        let Confirming {
            places: doubtful,
            doubts,
            ..
        } = self.confirming.take()?;
        if !is_up_to_date? {
            self.lags += 1;
            return None;
        }
        self.lags = 0;
        let rows = self.server.state.read().ok()?;
        let mut places = doubtful.iter();
        while !page.is_full()
            && let Some(place) = places.next()
        {
            page.add(&rows, place.clone(), true).ok()?;
        }
        self.feed.confirm(&doubtful[..page.places.len()], doubts);
        Some(())
    }

    fn add_changes(&self, page: &mut NewsPage) -> Result<(), StorageFailed> {
        let changed = self.feed.take(PLACES_A_FRAME - page.places.len());
        if changed.is_empty() {
            return Ok(());
        }
        // Open the reader after the changes were taken. An older reader would miss them.
        let rows = self.server.state.read()?;
        let mut changed = changed.into_iter();
        while !page.is_full()
            && let Some(place) = changed.next()
        {
            page.add(&rows, place, false)?;
        }
        changed.for_each(|place| self.feed.mark_changed(place));
        Ok(())
    }
}

/// The news of one frame.
#[derive(Default)]
struct NewsPage {
    places: Vec<PlaceNews>,
    bytes: usize,
}

impl NewsPage {
    fn is_full(&self) -> bool {
        self.places.len() == PLACES_A_FRAME || self.bytes >= PAGE_BYTES
    }

    fn add(
        &mut self,
        rows: &StateReader,
        place: Place,
        is_current: bool,
    ) -> Result<(), StorageFailed> {
        let standing = reads::standing(rows, &place)?;
        let record = standing.record.as_ref();
        self.bytes += record.map_or(0, |record| record.proposal.value.len());
        self.places.push(PlaceNews {
            place,
            standing,
            is_current,
        });
        Ok(())
    }
}

impl Drop for FollowerSession {
    fn drop(&mut self) {
        self.server.watches.remove_all(&self.feed);
    }
}
