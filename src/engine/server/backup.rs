//! A backup: the whole state at one moment, piece by piece.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Server;
use crate::codec::{Decode, Encode, versioned};
use crate::engine::peer::{FrameStream, Identity, Peer};
use crate::engine::state_machine::level;
use crate::engine::storage::{LogPosition, StatePage, StateReader, StorageFailed, WantedPage};
use crate::id::NetworkId;

const VERSION: u8 = 1;

/// How many backups a voter makes at once: each may take as much of its disk as the state.
const BACKUPS_MAX: usize = 2;

/// A page ends with the row that brings it to so many bytes.
const PAGE_BYTES: usize = 1024 * 1024;

/// How long the receiver may take for one piece.
const PIECE_WITHIN: Duration = Duration::from_secs(60);

/// What a backup is made of, in this order: a head, pages, an end.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum BackupPiece {
    Head(BackupHead),
    Page(StatePage),
    /// How many pages there are.
    End {
        pages: u64,
    },
    /// This voter cannot send the rest. It is never in a file. Nodes of level 1 do not know it.
    Refused {
        reason: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct BackupHead {
    pub(crate) network_name: String,
    pub(crate) network: Option<NetworkId>,
    /// The last entry of the log that is in it.
    pub(crate) at: LogPosition,
    /// By the clock of the voter, in milliseconds since 1970.
    pub(crate) made_at_ms: u64,
}

versioned!(VERSION: BackupPiece);

/// A state, in pieces.
pub(crate) struct BackupPages {
    reader: StateReader,
    /// `None` before the head.
    wanted: Option<WantedPage>,
    pages: u64,
    has_ended: bool,
    head: BackupHead,
}

impl BackupPages {
    /// `None` if nothing was ever written.
    pub(crate) fn new(
        reader: StateReader,
        identity: &Identity,
        made_at_ms: u64,
    ) -> Result<Option<Self>, StorageFailed> {
        let at = reader.applied().at;
        Ok(at.map(|at| Self {
            reader,
            wanted: None,
            pages: 0,
            has_ended: false,
            head: BackupHead {
                network_name: identity.network_name.clone(),
                network: identity.network,
                at,
                made_at_ms,
            },
        }))
    }

    /// The next piece; `None` after the end.
    pub(crate) fn next(&mut self) -> Result<Option<BackupPiece>, StorageFailed> {
        if self.has_ended {
            return Ok(None);
        }
        let Some(wanted) = self.wanted.take() else {
            self.wanted = Some(WantedPage::default());
            return Ok(Some(BackupPiece::Head(self.head.clone())));
        };
        match self.reader.next_page(&wanted, PAGE_BYTES)? {
            Some(page) => {
                self.pages += 1;
                self.wanted = Some(page.following());
                Ok(Some(BackupPiece::Page(page)))
            }
            None => {
                self.has_ended = true;
                Ok(Some(BackupPiece::End { pages: self.pages }))
            }
        }
    }
}

/// The backups that a voter makes now.
pub(super) struct Backups(Arc<Semaphore>);

impl Default for Backups {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BACKUPS_MAX)))
    }
}

impl Backups {
    pub(super) fn is_any(&self) -> bool {
        self.0.available_permits() < BACKUPS_MAX
    }
}

/// Sends a backup with all that was committed before. If it breaks off, the other side begins anew.
pub(super) async fn serve(server: &Server, to: &Peer, stream: FrameStream) {
    if send(server, to, stream).await.is_none() {
        tracing::debug!("a backup was not finished");
    }
}

/// The state of this voter, with all that was committed before. `None`: it has none, or no majority
/// answers.
pub(super) async fn pages(server: &Server) -> Option<BackupPages> {
    timeout(PIECE_WITHIN, server.up_to_date()).await.ok()??;
    let reader = server.raft()?.read_stored().await?;
    let identity = server.links.identity().borrow().clone();
    BackupPages::new(reader, &identity, server.clock.now_ms()).ok()?
}

async fn send(server: &Server, to: &Peer, mut stream: FrameStream) -> Option<()> {
    let _place = server.backups.0.clone().try_acquire_owned().ok()?;
    let mut backup = pages(server).await?;
    // The receiver may be slow: meanwhile redb could not use the space of changed rows again.
    let next = move || Ok::<_, StorageFailed>(backup.next()?.map(|piece| piece.encode()));
    let mut spooled = server.raft()?.spool(next);
    for n in 0.. {
        let frame = match &mut spooled {
            Ok(frames) => frames.frame(n).await,
            Err(error) => Err(error.clone()),
        };
        let (piece, is_refused) = match frame {
            Ok(None) => break,
            Ok(Some(piece)) => (piece, false),
            Err(error) => {
                tracing::error!(%error, "no backup is sent");
                // Before that, nodes do not know this answer.
                (to.level > level::FIRST).then_some(())?;
                let reason = error.to_string();
                (BackupPiece::Refused { reason }.encode(), true)
            }
        };
        let sent = timeout(PIECE_WITHIN, stream.send(piece)).await;
        sent.ok()?.ok()?;
        if is_refused {
            break;
        }
    }
    stream.finish();
    Some(())
}
