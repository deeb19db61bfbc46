use axum::extract::FromRequestParts;
use futures::StreamExt;
use futures::stream::BoxStream;
use hyper::Request;
use raft_once::Network;
use raft_once::internal::fixtures::SimNet;
use raft_once::internal::{TaskClient, TaskMetadata, TaskSpec};

use super::super::tasks;
use super::*;
use crate::http::Api;

async fn api() -> KubeApi {
    let voter = Network::builder("test")
        .voters([("a", "127.0.0.1:100")])
        .name("a")
        .secret("a secret of the tests")
        .in_memory()
        .simulated(&SimNet::new(1));
    let network = voter.start().await.unwrap();
    assert!(network.ready().await);
    let api = KubeApi::new(&Api::new(&network, "shop", "ann"), 1_024);
    let feed_api = api.clone();
    tokio::spawn(async move { feed_api.run_feed().await });
    api
}

type Events = BoxStream<'static, Value>;

async fn watch(api: &KubeApi, query: &str) -> Events {
    let request = Request::get(format!("/?{query}")).body(()).unwrap();
    let (mut parts, ()) = request.into_parts();
    let options = QueryOptions::from_request_parts(&mut parts, &()).await;
    let watch = start(
        api,
        Some("shop".into()),
        &options.unwrap(),
        ResponseFormat::Objects,
    )
    .await;
    let lines = watch.unwrap().into_body().into_data_stream();
    let events = lines.map(|line| serde_json::from_slice::<Value>(&line.unwrap()).unwrap());
    events.boxed()
}

/// Returns the type and name of the next event, and the version from which a client would resume.
async fn next(events: &mut Events) -> (String, String) {
    let event = events.next().await.expect("the watch is still open");
    let metadata = &event["object"]["metadata"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let summary = format!("{} {}", text(&event["type"]), text(&metadata["name"]));
    (summary, text(&metadata["resourceVersion"]))
}

#[tokio::test(start_paused = true)]
async fn watch_resumed_after_deletion_misses_nothing() {
    let api = api().await;
    let tasks = tasks(&api, "shop");
    tasks.task("a").create().await.unwrap();
    tasks.task("b").create().await.unwrap();
    let mut events = watch(&api, "").await;
    assert_eq!(next(&mut events).await.0, "ADDED a");
    assert_eq!(next(&mut events).await.0, "ADDED b");
    // All of this happens before the client reads again.
    tasks.task("a").claim().await.unwrap();
    tasks.task("b").delete().await.unwrap();
    tasks.task("c").create().await.unwrap();
    assert_eq!(next(&mut events).await.0, "MODIFIED a");
    let (summary, version) = next(&mut events).await;
    assert_eq!(summary, "DELETED b");
    let mut events = watch(&api, &format!("resourceVersion={version}")).await;
    assert_eq!(next(&mut events).await.0, "ADDED c");

    tasks.task("c").reset().await.unwrap();
    let (summary, version) = next(&mut events).await;
    assert_eq!(summary, "DELETED c");
    let mut events = watch(&api, &format!("resourceVersion={version}")).await;
    assert_eq!(next(&mut events).await.0, "ADDED c");
}

#[tokio::test(start_paused = true)]
async fn label_removed_while_disconnected_appears_as_deletion() {
    let api = api().await;
    let tasks = tasks(&api, "shop");
    let labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
    let labels = TaskMetadata {
        labels,
        ..TaskMetadata::default()
    };
    let spec = TaskSpec::default();
    let task = TaskClient::new(tasks.clone(), "a".into(), spec);
    let created = task.create(labels).await.unwrap();
    let version = created.version;
    let mut unlabeled = created.clone();
    unlabeled.metadata = TaskMetadata::default();
    let changed = task.update(&created, &unlabeled).await;
    assert!(changed.unwrap().is_some());
    let query = |selector: &str| format!("{selector}&resourceVersion={version}");
    let mut events = watch(&api, &query("labelSelector=app=web")).await;
    assert_eq!(next(&mut events).await.0, "DELETED a");
    // A client that watches `b` gets no event for `a`.
    tasks.task("b").create().await.unwrap();
    let mut events = watch(&api, &query("fieldSelector=metadata.name=b")).await;
    assert_eq!(next(&mut events).await.0, "ADDED b");
}

#[tokio::test(start_paused = true)]
async fn watch_applies_namespace_selector() {
    let api = api().await;
    tasks(&api, "shop").task("a").create().await.unwrap();
    for (namespace, first) in [("shop", "ADDED a"), ("other", "BOOKMARK ")] {
        let query = format!("sendInitialEvents=true&fieldSelector=metadata.namespace={namespace}");
        assert_eq!(next(&mut watch(&api, &query).await).await.0, first);
    }
}

#[tokio::test(start_paused = true)]
async fn zero_timeout_means_no_timeout() {
    let api = api().await;
    let tasks = tasks(&api, "shop");
    tasks.task("a").create().await.unwrap();
    let mut events = watch(&api, "timeoutSeconds=0").await;
    assert_eq!(next(&mut events).await.0, "ADDED a");
    let task = tasks.task("b");
    let (event, created) = tokio::join!(next(&mut events), task.create());
    created.unwrap();
    assert_eq!(event.0, "ADDED b");
}

#[tokio::test(start_paused = true)]
async fn new_watch_omits_deleted_and_expired_tasks() {
    let api = api().await;
    let tasks = tasks(&api, "shop");
    let task = tasks.task("a");
    task.create().await.unwrap();
    task.delete().await.unwrap();

    let expired = tasks.task("b").ttl(Duration::ZERO);
    let _ = expired.run(|_| async { Ok::<_, !>(()) }).await.unwrap();
    let mut events = watch(&api, "sendInitialEvents=true").await;
    assert_eq!(next(&mut events).await.0, "BOOKMARK ");
}

#[tokio::test(start_paused = true)]
async fn resumed_watch_replays_deletions_or_expires() {
    let api = api().await;
    let tasks = tasks(&api, "shop");
    tasks.task("early").create().await.unwrap();
    let before_cache = tasks.task("a").create().await.unwrap().version;
    tasks.task("early").delete().await.unwrap();
    let mut live = watch(&api, "watch=True").await;
    assert_eq!(next(&mut live).await.0, "ADDED a");
    let version = tasks.task("b").create().await.unwrap().version;
    assert_eq!(next(&mut live).await.0, "ADDED b");
    tasks.task("a").delete().await.unwrap();
    assert_eq!(next(&mut live).await.0, "DELETED a");

    let mut resumed = watch(&api, &format!("resourceVersion={version}")).await;
    assert_eq!(next(&mut resumed).await.0, "DELETED a");
    let (group, start) = (GroupId::of_tasks("shop"), WatchStart::After(before_cache));
    let too_old = api.feed.subscribe(Some(group), start).await;
    assert_eq!(too_old.err(), Some(KubeError::too_old()));
}
