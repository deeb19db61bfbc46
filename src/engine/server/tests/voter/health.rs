//! Tests a voter's report on its own progress.

use super::*;
use crate::engine::server::health::{HealthReport, HealthRequest, health_report};
use crate::node::tests::tuned::TunedCluster;

async fn report(server: &Server, committed: u64) -> HealthReport {
    let probe = false;
    let request = HealthRequest { committed, probe };
    health_report(server, request).await
}

#[tokio::test(start_paused = true)]
async fn voter_is_behind_only_if_it_lacks_a_committed_entry() {
    let voter = Voter::start(&new_net(), 'a', "a").await;
    voter.store(&set(slot_key(1), 1));
    for (committed, is_behind) in [(0, false), (1, false), (2, true)] {
        let health = report(&voter.server, committed).await;
        assert_eq!((health.applied, health.is_behind), (1, is_behind));
    }
}

#[tokio::test(start_paused = true)]
async fn starting_voter_reports_its_applied_index_and_is_behind_any_commit() {
    let voter = Voter::start(&new_net(), 'a', "a").await;
    voter.store(&set(slot_key(1), 1));
    let starting = Server::new(
        voter.server.links.clone(),
        voter.server.state.clone(),
        BlockingPool::inline(),
        Limits::default(),
        Arc::default(),
        Clock::default(),
        JobRules::default(),
    );
    for (committed, is_behind) in [(0, false), (1, true)] {
        let health = report(&starting, committed).await;
        assert_eq!((health.applied, health.is_behind), (1, is_behind));
    }
}

#[tokio::test(start_paused = true)]
async fn log_entries_count_as_progress_without_a_snapshot() {
    let voters = TunedCluster::voters("a").await;
    let received = async || report(voters.server('a'), 0).await.received_bytes;
    let before = received().await;
    voters.commit('a', set(slot_key(1), 10_000)).await;
    assert!(received().await >= before + 10_000);
}
