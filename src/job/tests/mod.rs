//! End-to-end tests of workers against a local server that records its calls. They run in real
//! time, with jobs due every second.

mod blocked;
mod change;
mod cluster;
mod crash;
mod hanging;
mod shutdown;
mod stop;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::{Execution, JobId, Jobs, Slot, State, Status};
use crate::engine::transport::sim::SimNet;
use crate::limits::JobRules;
use crate::node::Network;
use crate::node::tests::machines::settings;

/// The idempotency keys received for each path, in order.
type Calls = Arc<Mutex<BTreeMap<String, Vec<String>>>>;

struct Server {
    addr: SocketAddr,
    calls: Calls,
    _serving: JoinSet<()>,
}

impl Server {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let calls = Calls::default();
        let mut serving = JoinSet::new();
        let server_calls = calls.clone();
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve_connection(stream, server_calls.clone()));
            }
        });
        Self {
            addr,
            calls,
            _serving: serving,
        }
    }

    fn keys(&self, path: &str) -> Vec<String> {
        let calls = self.calls.lock().unwrap();
        calls.get(path).cloned().unwrap_or_default()
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.addr)
    }
}

async fn serve_connection(mut stream: TcpStream, calls: Calls) {
    let mut head = Vec::new();
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        let mut chunk = [0; 1024];
        match stream.read(&mut chunk).await {
            Ok(0) | Err(_) => return,
            Ok(count) => head.extend(&chunk[..count]),
        }
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    let path = head.split(' ').nth(1).unwrap_or("").to_string();
    let key = head
        .lines()
        .find_map(|line| line.strip_prefix("idempotency-key: "));
    let call_count = {
        let mut calls = calls.lock().unwrap();
        let keys = calls.entry(path.clone()).or_default();
        keys.push(key.unwrap_or("").to_string());
        keys.len()
    };
    let response = match path.as_str() {
        "/slow" => return std::future::pending().await,
        "/gone" => return,
        "/fail" => "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n",
        "/twice" if call_count < 3 => "HTTP/1.1 500 Oh\r\ncontent-length: 0\r\n\r\n",
        "/loop" => "HTTP/1.1 307 Again\r\nlocation: /loop\r\ncontent-length: 0\r\n\r\n",
        "/big" => {
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
            // More than the socket buffers can hold.
            for _ in 0..4_000 {
                if stream.write_all(&[b'x'; 8192]).await.is_err() {
                    return;
                }
            }
            calls
                .lock()
                .unwrap()
                .insert("/big, all of it".into(), Vec::new());
            return;
        }
        _ => "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok",
    };
    let _ = stream.write_all(response.as_bytes()).await;
}

async fn create(jobs: &Jobs, job: Value) -> JobId {
    jobs.create(&job.to_string()).await.unwrap().id()
}

/// Returns a short timeout only for an action that hangs, so that a slow machine cannot time out
/// the others.
fn timeout(is_stuck: bool) -> &'static str {
    if is_stuck { "300ms" } else { "10m" }
}

fn job(api: String, kind: &str) -> Value {
    let timeout = timeout(api.ends_with("/slow"));
    let mut job = json!({"schedule": "* * * * * *", "isRecurring": false,
        "api": api, "type": kind, "timeout": timeout});
    if kind == "AT_LEAST_ONCE" {
        job["retryDelay"] = "10ms".into();
    }
    job
}

/// Polls a job until `predicate` holds, and returns its status.
async fn wait_for_status(jobs: &Jobs, id: JobId, predicate: impl Fn(&Status) -> bool) -> Status {
    let wait = async {
        loop {
            if let Ok(Some(status)) = jobs.get(id).await
                && predicate(&status)
            {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(60), wait).await;
    result.expect("the condition holds within a minute")
}

/// Returns whether the job has run and has no open execution.
fn has_ended(status: &Status) -> bool {
    let open = [State::Running, State::Retrying];
    let history = status.history();
    !history.is_empty()
        && history
            .iter()
            .all(|execution| !open.contains(&execution.state))
}

fn has_succeeded(execution: &Execution) -> bool {
    execution.state == State::Succeeded
}

async fn wait_for_last_execution(jobs: &Jobs, id: JobId) -> Execution {
    let status = wait_for_status(jobs, id, has_ended).await;
    status.history().pop().unwrap()
}

#[tokio::test]
async fn non_recurring_job_is_called_once_for_any_outcome() {
    let (network, server) = (
        node(JobRules::new().local_calls()).await,
        Server::start().await,
    );
    let jobs = Jobs::new(&network, "tests");
    let worker_task = tokio::spawn({
        let jobs = jobs.clone();
        async move { jobs.work().await }
    });
    let mut created = Vec::new();
    for path in ["/ok", "/fail", "/slow", "/gone", "/big"] {
        created.push((
            path,
            create(&jobs, job(server.url(path), "AT_MOST_ONCE")).await,
        ));
    }
    for (path, id) in &created {
        let last = wait_for_last_execution(&jobs, *id).await;
        let (state, error) = (last.state, last.error.unwrap_or_default());
        match *path {
            "/ok" => assert_eq!((state, &*error), (State::Succeeded, ""), "{path}"),
            "/big" => {
                assert_eq!((state, &*error), (State::Succeeded, ""), "{path}");
                // Some servers abort their work when the client disconnects.
                let calls = server.calls.lock().unwrap();
                assert!(calls.contains_key("/big, all of it"));
            }
            "/fail" => assert_eq!(error, "HTTP 503 Service Unavailable"),
            "/slow" => assert_eq!(error, "timed out after 300ms"),
            _ => assert_eq!(state, State::Failed, "{path}: {error}"),
        }
        let json = jobs.get(*id).await.unwrap().unwrap().to_json();
        assert_eq!(
            (&json["state"], &json["last"]["id"]),
            (&json!("OVER"), &json!(id.as_u64()))
        );
        assert_eq!(json["last"]["retryCount"], 0);
    }
    // Let another tick pass, which must not call the finished jobs again.
    let later_job = create(&jobs, job(server.url("/again"), "AT_MOST_ONCE")).await;
    wait_for_last_execution(&jobs, later_job).await;
    for (path, id) in &created {
        let status = jobs.get(*id).await.unwrap().unwrap();
        let Slot::Tick(tick) = status.history()[0].slot else {
            panic!("{status:?}");
        };
        let keys = server.keys(path);
        let [key] = &keys[..] else {
            panic!("{path} is called {} times", keys.len());
        };
        let is_expected_key =
            key.starts_with(&format!("{id}-")) && key.ends_with(&format!("-{tick}"));
        assert!(is_expected_key, "{path}: {key}");
        assert_eq!(status.history().len(), 1);
    }
    let metrics = network.status().metrics;
    assert_eq!(
        (
            metrics.job_executions_succeeded,
            metrics.job_executions_failed
        ),
        (3, 3)
    );
    network.shutdown().await;
    assert!(worker_task.await.unwrap().is_err());
}

#[tokio::test]
async fn redirect_loop_and_refused_connection_fail() {
    let (network, server) = (
        node(JobRules::new().local_calls()).await,
        Server::start().await,
    );
    let jobs = Jobs::new(&network, "tests");
    let worker = jobs.clone();
    let worker_task = tokio::spawn(async move { worker.work().await });
    let looping = create(&jobs, job(server.url("/loop"), "AT_MOST_ONCE")).await;
    let unreachable = create(&jobs, job("http://127.0.0.1:1/".into(), "AT_MOST_ONCE")).await;
    let last = wait_for_last_execution(&jobs, looping).await;
    assert!(last.error.unwrap().contains("redirects"));
    assert!(server.keys("/loop").len() <= 6);
    assert!(
        wait_for_last_execution(&jobs, unreachable)
            .await
            .error
            .unwrap()
            .contains("cannot connect")
    );
    network.shutdown().await;
    assert!(worker_task.await.unwrap().is_err());
}

/// Starts a single in-memory voter.
async fn node(rules: JobRules) -> Network {
    let builder = Network::builder("demo").voters([("a", "127.0.0.1:0")]);
    let builder = builder.name("a").in_memory();
    let started = builder.job_rules(rules).start();
    started.await.unwrap()
}

#[tokio::test]
async fn command_runs_and_records_exit_code() {
    let network = node(JobRules::new().all_commands()).await;
    let jobs = Jobs::new(&network, "tests");
    let worker = jobs.clone();
    let worker_task = tokio::spawn(async move { worker.work().await });
    for (script, error) in [
        ("test -n \"$ONCE_IDEMPOTENCY_KEY\"", None),
        ("exit 3", Some("exit code 3")),
        ("kill -9 $$", Some("ended by signal 9 (SIGKILL)")),
        ("sleep 60", Some("timed out after 300ms")),
    ] {
        let job = json!({"schedule": "* * * * * *", "isRecurring": false,
            "command": ["sh", "-c", script], "type": "AT_MOST_ONCE",
            "timeout": timeout(script.starts_with("sleep"))});
        let id = create(&jobs, job).await;
        assert_eq!(
            wait_for_last_execution(&jobs, id).await.error.as_deref(),
            error,
            "{script}"
        );
    }
    network.shutdown().await;
    assert!(worker_task.await.unwrap().is_err());
}

#[tokio::test]
async fn at_least_once_job_retries_until_success() {
    let (network, server) = (
        node(JobRules::new().local_calls()).await,
        Server::start().await,
    );
    let jobs = Jobs::new(&network, "tests");
    let worker = jobs.clone();
    let worker_task = tokio::spawn(async move { worker.work().await });
    let id = create(&jobs, job(server.url("/twice"), "AT_LEAST_ONCE")).await;
    let last = wait_for_last_execution(&jobs, id).await;
    assert_eq!((last.state, last.retries), (State::Succeeded, 2));
    let keys = server.keys("/twice");
    assert!(
        keys.len() == 3 && keys.iter().all(|key| *key == keys[0]),
        "{keys:?}"
    );
    // A manual run makes one more call.
    jobs.run_now(id).await.unwrap();
    let status = wait_for_status(&jobs, id, |status| {
        status.history().len() == 2 && has_ended(status)
    })
    .await;
    assert!(matches!(status.history()[1].slot, Slot::Now(_)));
    assert_eq!(server.keys("/twice").len(), 4);
    network.shutdown().await;
    assert!(worker_task.await.unwrap().is_err());
}

#[tokio::test]
async fn one_of_three_workers_calls_each_tick() {
    let (net, server) = (SimNet::new(5), Server::start().await);
    let mut nodes = Vec::new();
    for name in cluster::VOTERS {
        let builder = settings("abc").name(name).in_memory().simulated(&net);
        let builder = builder.job_rules(JobRules::new().local_calls());
        nodes.push(builder.start().await.unwrap());
    }
    let mut workers = JoinSet::new();
    for node in &nodes {
        let jobs = Jobs::new(node, "tests");
        workers.spawn(async move { jobs.work().await });
    }
    let jobs = Jobs::new(&nodes[0], "tests");
    let mut created = Vec::new();
    for n in 0..20 {
        let mut job = job(server.url(&format!("/{n}")), "AT_MOST_ONCE");
        job["isRecurring"] = true.into();
        created.push(create(&jobs, job).await);
    }
    for id in &created {
        let predicate = |status: &Status| {
            let history = status.history();
            history.len() >= 4 && history.iter().any(has_succeeded)
        };
        wait_for_status(&jobs, *id, predicate).await;
        jobs.pause(*id).await.unwrap();
    }
    for (n, id) in created.iter().enumerate() {
        let status = wait_for_status(&jobs, *id, has_ended).await;
        let history = status.history();
        let keys = server.keys(&format!("/{n}"));
        for execution in &history {
            // A slow machine may miss ticks, which must not be called.
            let is_missed = execution.state == State::Missed;
            assert!(is_missed || has_succeeded(execution), "{execution:?}");
            let tick = format!("-{}", execution.slot);
            let calls = keys.iter().filter(|key| key.ends_with(&tick)).count();
            assert_eq!(calls, usize::from(!is_missed), "{execution:?}: {keys:?}");
        }
        let mut ticks: Vec<_> = history.iter().map(|execution| execution.slot).collect();
        ticks.sort();
        ticks.dedup();
        assert_eq!(ticks.len(), history.len());
        let mut unique_keys = keys.clone();
        unique_keys.sort();
        unique_keys.dedup();
        assert_eq!(unique_keys.len(), keys.len(), "{keys:?}");
    }
    for node in nodes {
        node.shutdown().await;
    }
    while let Some(result) = workers.join_next().await {
        assert!(result.unwrap().is_err(), "a worker runs until shutdown");
    }
}

#[tokio::test(start_paused = true)]
async fn worker_fails_if_its_ticket_may_not_run_jobs() {
    let cluster = cluster::start_cluster(1).await;
    let node = Network::join_simulated(cluster.node('a').ticket(), &cluster.net).await;
    let jobs = Jobs::new(&node.unwrap(), "default");
    let result = tokio::time::timeout(Duration::from_secs(10), jobs.work()).await;
    assert!(
        matches!(result, Ok(Err(crate::job::JobsError::Denied(_)))),
        "{result:?}"
    );
}
