//! A page of a few tasks or jobs transfers only those, if every voter can serve it.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::tuned::TunedCluster;
use crate::engine::state_machine::level::{FLOOR, LEVEL};
use crate::node::NetworkBuilder;
use crate::task::Tasks;

const ITEMS: usize = 200;
const LIMIT: usize = 3;

/// Returns a cluster at this feature level, and one of its followers.
async fn cluster_at(level: u32) -> (TunedCluster, char) {
    let at_level = |_, mut node: NetworkBuilder| {
        node.level = level;
        node
    };
    let cluster = TunedCluster::with("abc", at_level).await;
    let (_, followers) = cluster.roles().await;
    (cluster, followers[0])
}

/// Returns the result of `call`, and its duration on links so slow that its bytes determine that.
async fn timed<T>(cluster: &TunedCluster, call: impl Future<Output = T>) -> (T, Duration) {
    cluster.set_delay(Duration::ZERO);
    cluster.net().set_bytes_per_ms(100);

    let started_at = Instant::now();
    (call.await, started_at.elapsed())
}

/// Returns the duration of a short page of tasks, divided by that of the whole list.
async fn share_of_task_list(level: u32) -> f64 {
    let (cluster, follower) = cluster_at(level).await;
    let tasks = &Tasks::new(cluster.node(follower), "tests");
    let create = |n| async move { tasks.task(format!("{n:03}")).create().await };
    try_join_all((0..ITEMS).map(create)).await.unwrap();

    let (all, list_time) = timed(&cluster, tasks.list()).await;
    let (page, page_time) = timed(&cluster, tasks.page("010", LIMIT)).await;
    let expected = all.unwrap()[10..][..LIMIT].to_vec();
    assert_eq!(page, Ok((expected, Some("013".into()))));
    page_time.div_duration_f64(list_time)
}

#[tokio::test(start_paused = true)]
async fn page_of_tasks_transfers_only_its_tasks() {
    let share = share_of_task_list(LEVEL).await;
    assert!(share < 0.5, "{share}");
}

#[tokio::test(start_paused = true)]
async fn older_voters_are_asked_for_a_full_page_of_tasks() {
    let share = share_of_task_list(FLOOR).await;
    assert!(share > 0.8, "{share}");
}

#[cfg(feature = "jobs")]
mod jobs {
    use super::*;
    use crate::job::{JobId, Jobs, Status};

    const JOB: &str = r#"{"schedule": "0 0 0 1 1 *", "api": "https://example.com/",
        "type": "AT_MOST_ONCE", "isRecurring": true}"#;

    /// Returns the duration of a short page of jobs, divided by that of the whole list.
    async fn share_of_job_list(level: u32) -> f64 {
        let (cluster, follower) = cluster_at(level).await;
        let jobs = Jobs::new(cluster.node(follower), "tests");
        try_join_all((0..ITEMS).map(|_| jobs.create(JOB)))
            .await
            .unwrap();
        let ids = |jobs: Vec<Status>| -> Vec<JobId> { jobs.iter().map(Status::id).collect() };

        let (all, list_time) = timed(&cluster, jobs.list()).await;
        let all = ids(all.unwrap());
        let (page, page_time) = timed(&cluster, jobs.page(all[10], LIMIT)).await;
        let (page, next) = page.unwrap();
        assert_eq!((&ids(page)[..], next), (&all[10..][..LIMIT], Some(all[13])));
        page_time.div_duration_f64(list_time)
    }

    #[tokio::test(start_paused = true)]
    async fn page_of_jobs_transfers_only_its_jobs() {
        let share = share_of_job_list(LEVEL).await;
        assert!(share < 0.5, "{share}");
    }

    #[tokio::test(start_paused = true)]
    async fn older_voters_are_asked_for_a_full_page_of_jobs() {
        let share = share_of_job_list(FLOOR).await;
        assert!(share > 0.8, "{share}");
    }
}
