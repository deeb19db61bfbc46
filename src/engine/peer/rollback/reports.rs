//! Keeps each peer's copy of this voter's record number up to date on an idle link.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::peer::link::Link;

/// How often an otherwise idle link reports that this voter's log has grown.
const SYNC_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a report waits for its response before the next one may be sent.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Pings the peer whenever this voter's log has grown and no other frame has reported it.
///
/// Followers rarely send each other anything. Without these reports, a follower would remember an
/// outdated number, and could form a quorum with a rolled-back disk.
pub(crate) async fn run_sync_reports(link: Arc<Link>) {
    let report = async {
        loop {
            tokio::time::sleep(SYNC_REPORT_INTERVAL).await;
            if link.sync_tracker.has_unreported() {
                // The transport closes an unresponsive link, so the result can be ignored.
                link.ping_within(REPORT_TIMEOUT).await;
            }
        }
    };

    tokio::select! {
        _ = link.connection.closed() => {}
        () = report => {}
    }
}
