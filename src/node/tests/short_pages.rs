//! A page of a few tasks or jobs transfers only those.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::Instant;

use super::tuned::TunedCluster;
use crate::task::Tasks;

const ITEMS: usize = 200;
const LIMIT: usize = 3;

/// Returns a cluster and one of its followers.
async fn start() -> (TunedCluster, char) {
    let cluster = TunedCluster::with("abc", |_, node| node).await;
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

#[tokio::test(start_paused = true)]
async fn page_of_tasks_transfers_only_its_tasks() {
    let (cluster, follower) = start().await;
    let tasks = &Tasks::new(cluster.node(follower), "tests");
    let create = |n| async move { tasks.task(format!("{n:03}")).create().await };
    try_join_all((0..ITEMS).map(create)).await.unwrap();

    let (all, list_time) = timed(&cluster, tasks.list()).await;
    let (page, page_time) = timed(&cluster, tasks.page("010", LIMIT)).await;
    let expected = all.unwrap()[10..][..LIMIT].to_vec();
    assert_eq!(page, Ok((expected, Some("013".into()))));
    assert!(page_time < list_time / 2, "{page_time:?} of {list_time:?}");
}

#[cfg(feature = "jobs")]
#[tokio::test(start_paused = true)]
async fn page_of_jobs_transfers_only_its_jobs() {
    use crate::job::{JobId, Jobs, Status};

    const JOB: &str = r#"{"schedule": "0 0 0 1 1 *", "api": "https://example.com/",
        "type": "AT_MOST_ONCE", "isRecurring": true}"#;

    let (cluster, follower) = start().await;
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
    assert!(page_time < list_time / 2, "{page_time:?} of {list_time:?}");
}
