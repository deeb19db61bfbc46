//! Takes a voter out of service once its disk has turned out to be an old copy or to have diverged.
//!
//! The verdict is stored in the identity file, so it survives restarts even if the voters that
//! could repeat it are gone.

use std::sync::Arc;
use std::time::Duration;

use super::voter_store::Store;
use crate::engine::peer::Retirement;
use crate::engine::server::Server;

/// How long a diverged voter stays before it stops. This is long enough for every reachable voter
/// to dial again, even one whose last attempt is timing out.
const DIVERGED_LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// A copy that is its own quorum accepts writes until a witness connects, also in earlier runs.
pub(super) const SOLE_VOTER_WARNING: &str = "It may have accepted writes alone";

/// Logs `reason`, stores the verdict, and stops Raft and all reads. The links are closed already.
pub(super) async fn retire(cause: Retirement, reason: &str, store: &Arc<Store>, server: &Server) {
    tracing::error!("{reason}");

    // A failure to save poisons the log, which stops the voter.
    let task_store = store.clone();
    let save = store.blocking.run(move || match task_store.retirement() {
        Some(_) => Ok(()),
        None => task_store.save_retirement(cause),
    });
    let stop = async {
        if let Some(raft) = server.raft() {
            raft.stop().await;
        }
    };
    let _ = tokio::join!(save, stop);

    let state = store.state.clone();
    let _ = store.blocking.run(move || state.close()).await;
}

/// Keeps the node running, so that its handshake can report to the other voters why it is missing.
/// The reason with which it closed its links is not enough, because a voter may have had no link at
/// that moment, or the packet may be lost.
pub(super) async fn stay_for_peers(cause: Retirement) {
    match cause {
        Retirement::OldCopy => std::future::pending().await,
        Retirement::Diverged => tokio::time::sleep(DIVERGED_LINGER_TIMEOUT).await,
    }
}
