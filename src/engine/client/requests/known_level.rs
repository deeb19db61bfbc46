//! What this node knows of its cluster's feature level. A voter has applied it, whereas an observer
//! must ask the leader.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::response::FromResponse;
use crate::engine::client::Client;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{Levels, MembersRequest, RequestBody};
use crate::sync::lock;

/// How long an observer relies on the leader's answer. A cluster can stay at its level for months,
/// and each request costs the leader a round of heartbeats.
const ANSWER_TTL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct KnownLevel {
    level: AtomicU32,
    answered_at: Mutex<Option<Instant>>,
}

impl KnownLevel {
    /// Returns whether the cluster is known to have reached `level`, which it then keeps.
    ///
    /// A new cluster counts as having the level of its founders, which it reaches a moment after
    /// its first election. The client retries a command that comes earlier.
    pub(crate) fn is_at_least(client: &Client, level: u32) -> bool {
        let answered = client.known_level.level.load(Ordering::Relaxed);
        let founded = || {
            client
                .links
                .local
                .identity()
                .borrow()
                .network?
                .founding_level()
        };
        client.links.required_level().max(answered) >= level || founded() >= Some(level)
    }

    /// Brings an observer up to date. On a voter, any linearizable read does that.
    pub(crate) async fn refresh(
        client: &Arc<Client>,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let known = &client.known_level;
        let is_recent = lock(&known.answered_at).is_some_and(|at| at.elapsed() < ANSWER_TTL);
        if client.is_voter() || is_recent {
            return Ok(());
        }

        let request = RequestBody::Members(MembersRequest::Levels);
        let levels = Levels::from_response(client.request(request, deadline).await?)?;
        known.level.fetch_max(levels.network, Ordering::Relaxed);
        *lock(&known.answered_at) = Some(Instant::now());
        Ok(())
    }
}
