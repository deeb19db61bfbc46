//! Streams a consistent backup of the whole state, page by page. A backup contains everything that
//! was committed before it was requested.

use std::time::Duration;

use tokio::time::timeout;

use super::Server;
use crate::codec::{Decode, Encode, versioned};
use crate::engine::peer::{FrameStream, Identity};
use crate::engine::storage::{LogPosition, PageRequest, StatePage, StateReader, StorageError};
use crate::id::NetworkId;

const VERSION: u8 = 1;

/// The maximum number of concurrent backups. Each may use as much disk space as the state.
pub(super) const BACKUPS_MAX: usize = 2;

/// A page ends with the row that reaches this size.
const PAGE_BYTES: usize = 1024 * 1024;

/// How long the receiver may take to read one piece, and this voter to catch up before the first.
const PIECE_TIMEOUT: Duration = Duration::from_secs(60);

/// One frame of a backup, which consists of a `Head`, any number of `Page`s and an `End`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum BackupPiece {
    Head(BackupHead),
    Page(StatePage),
    /// Ends the backup and states its number of pages.
    End {
        pages: u64,
    },
    /// The voter cannot complete the backup. Never stored in a file.
    Refused {
        reason: String,
    },
}

/// The first piece of a backup, which identifies its cluster and its position in the log.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct BackupHead {
    pub(crate) network_name: String,
    pub(crate) network: Option<NetworkId>,
    /// The last log entry that the backup includes.
    pub(crate) at: LogPosition,
    /// The voter's wall time, in milliseconds since the Unix epoch.
    pub(crate) created_at_ms: u64,
}

versioned!(VERSION: BackupPiece);

/// Yields the pieces of a backup from a consistent view of the state.
pub(crate) struct BackupPages {
    reader: StateReader,
    /// `None` once it has been returned.
    head: Option<BackupHead>,
    /// `None` after the end.
    page_request: Option<PageRequest>,
    pages: u64,
}

impl BackupPages {
    /// Starts a backup of `reader`. Returns `None` if nothing has ever been written.
    pub(crate) fn new(
        reader: StateReader,
        identity: &Identity,
        created_at_ms: u64,
    ) -> Option<Self> {
        let at = reader.applied().at?;
        Some(Self {
            reader,
            head: Some(BackupHead {
                network_name: identity.network_name.clone(),
                network: identity.network,
                at,
                created_at_ms,
            }),
            page_request: Some(PageRequest::default()),
            pages: 0,
        })
    }

    /// Returns the next piece, or `None` after `End`.
    pub(crate) fn next(&mut self) -> Result<Option<BackupPiece>, StorageError> {
        if let Some(head) = self.head.take() {
            return Ok(Some(BackupPiece::Head(head)));
        }
        let Some(page_request) = &self.page_request else {
            return Ok(None);
        };

        let page = self.reader.next_page(page_request, PAGE_BYTES)?;
        self.page_request = page.as_ref().map(StatePage::next_request);
        Ok(Some(match page {
            Some(page) => {
                self.pages += 1;
                BackupPiece::Page(page)
            }
            None => BackupPiece::End { pages: self.pages },
        }))
    }
}

/// Streams a backup to a peer. An interrupted backup cannot be resumed, so the peer starts over.
pub(super) async fn serve(server: &Server, stream: FrameStream) {
    if send(server, stream).await.is_none() {
        tracing::debug!("a backup did not complete");
    }
}

/// Starts a backup that includes everything committed before the call. Returns `None` if this voter
/// has no state or no quorum responds.
pub(crate) async fn start_backup(server: &Server) -> Option<Result<BackupPages, StorageError>> {
    timeout(PIECE_TIMEOUT, server.read_barrier()).await.ok()??;

    // Reading a corrupt page would stop this voter before it could send the receiver the error.
    if let Err(corruption) = server.raft()?.verify_rows().await {
        return Some(Err(corruption));
    }

    let reader = server.raft()?.read_stored().await?;
    let identity = server.links.local.identity().borrow().clone();
    BackupPages::new(reader, &identity, server.clock.now_ms()).map(Ok)
}

/// Sends all pieces of a backup, or as many as can be read and then the reason for the failure.
/// Returns `None` if the stream was left unfinished.
async fn send(server: &Server, mut stream: FrameStream) -> Option<()> {
    let _permit = server.backup_permits.try_acquire().ok()?;

    let mut spooled = match start_backup(server).await? {
        Ok(mut backup) => {
            // Spool to disk: a slow receiver would hold the read transaction open, and redb could
            // not reuse the space of changed rows.
            let next = move || Ok::<_, StorageError>(backup.next()?.map(|piece| piece.encode()));
            Ok(server.raft()?.spool(next))
        }
        Err(error) => Err(error.to_string()),
    };

    for index in 0.. {
        let frame = match &mut spooled {
            Ok(frames) => frames.frame(index).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.clone()),
        };
        let (piece, is_refused) = match frame {
            Ok(None) => break,
            Ok(Some(piece)) => (piece, false),
            Err(reason) => {
                tracing::error!(error = %reason, "cannot send a backup");
                (BackupPiece::Refused { reason }.encode(), true)
            }
        };

        let sent = timeout(PIECE_TIMEOUT, stream.send(piece)).await;
        sent.ok()?.ok()?;
        if is_refused {
            break;
        }
    }

    stream.finish();
    Some(())
}
