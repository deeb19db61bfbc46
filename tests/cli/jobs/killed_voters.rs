//! Many jobs that are due in the same second, on three voters that are killed at random.
//!
//! `RAFT_ONCE_JOBS_KILL_S` sets the duration in seconds. `RAFT_ONCE_JOBS_KILL_SEED` replays a
//! schedule of kills, although the interleaving still depends on the machine.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_once::job::{Execution, JobId, Jobs, JobsError, Slot, State, Status, Tick};
use raft_once::{Network, Ticket};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::support::once::Cluster;
use crate::support::wait::HANG_TIMEOUT;

/// The interval at which all jobs are due.
const EVERY_MS: u64 = 10_000;
const SECONDS: u64 = 30;
/// From this duration on, the test creates more jobs and requires a kill to hit one.
const LONG_S: u64 = 120;

/// The target's longest delay before a response.
const RESPONSE_DELAY_MS_MAX: u64 = 60;
/// One kill in four comes this soon after a tick, while calls are in flight.
const BUSY_MS: u64 = 700;
const DOWN_MS_MAX: u64 = 3_000;

/// The time allowed for a node to start, and for a quorum to elect a leader and commit a claim. A
/// missed tick is a bug only if a quorum was up for this long.
const SETTLED_MS: u64 = 10_000;
/// A tick that is later than this is not run any more (docs/jobs.md#late-ticks).
const LATE_MS_MAX: u64 = 60_000;

fn now_ms() -> u64 {
    ms(SystemTime::now())
}

fn ms(at: SystemTime) -> u64 {
    at.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is a number")),
    )
}

/// The calls with one idempotency key.
#[derive(Debug, Default, Clone, Copy)]
struct Calls {
    begun: u32,
    /// Calls whose client was still connected for the response.
    completed: u32,
}

/// Counts calls by their idempotency key.
#[derive(Clone)]
struct Target {
    addr: SocketAddr,
    calls: Arc<Mutex<BTreeMap<String, Calls>>>,
}

impl Target {
    async fn start(mut rng: StdRng) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Self {
            addr: listener.local_addr().unwrap(),
            calls: Arc::default(),
        };
        let serving = target.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let late = Duration::from_millis(rng.random_range(1..RESPONSE_DELAY_MS_MAX));
                let target = serving.clone();
                tokio::spawn(async move { target.respond(stream, late).await });
            }
        });
        target
    }

    async fn respond(&self, mut stream: TcpStream, late: Duration) {
        let mut head = Vec::new();
        let mut chunk = [0; 1024];
        while !head.ends_with(b"\r\n\r\n") {
            match stream.read(&mut chunk).await {
                // The worker was killed before it sent a request.
                Ok(0) | Err(_) => return,
                Ok(count) => head.extend(&chunk[..count]),
            }
        }
        let head = String::from_utf8(head).unwrap();
        let mut lines = head.lines();
        let key = lines.find_map(|line| line.strip_prefix("idempotency-key: "));
        let key = without_cluster_id(key.expect("a key"));
        self.count(&key, |calls| calls.begun += 1);
        // The request is complete, so this read returns only if the client disconnects.
        let gone = tokio::time::timeout(late, stream.read(&mut chunk)).await;
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        if gone.is_err() && stream.write_all(response).await.is_ok() {
            self.count(&key, |calls| calls.completed += 1);
        }
    }

    fn count(&self, key: &str, count: impl FnOnce(&mut Calls)) {
        let mut calls = self.calls.lock().unwrap();
        count(calls.entry(key.to_string()).or_default());
    }

    fn calls(&self, key: &str) -> Calls {
        let calls = self.calls.lock().unwrap();
        calls.get(key).copied().unwrap_or_default()
    }
}

/// Removes the cluster's ID from a key, which leaves `17-2024-01-01T12:00:00`.
fn without_cluster_id(key: &str) -> String {
    let (id, rest) = key.split_once('-').unwrap();
    let (_, slot) = rest.split_once('-').unwrap();
    format!("{id}-{slot}")
}

/// When each node was up, by the wall clock.
struct Uptimes {
    /// By node: when each process started, and when it was killed.
    by_node: [Vec<(u64, Option<u64>)>; 3],
}

impl Uptimes {
    /// Counts the nodes that had settled by `from_ms` and stayed up until `to_ms`.
    fn up(&self, from_ms: u64, to_ms: u64) -> usize {
        let covers = |(started, killed): &(u64, Option<u64>)| {
            started + SETTLED_MS <= from_ms && killed.is_none_or(|killed| killed >= to_ms)
        };
        let nodes = self.by_node.iter();
        nodes.filter(|uptimes| uptimes.iter().any(covers)).count()
    }

    /// Returns whether a tick may be missed, because it was too late or no quorum stayed up to
    /// claim it.
    fn may_miss(&self, due_ms: u64, missed_ms: u64) -> bool {
        missed_ms - due_ms > LATE_MS_MAX || self.up(due_ms, due_ms + SETTLED_MS) < 2
    }
}

/// Kills and starts nodes by a plan that is drawn from the seed.
fn kill_and_start(
    cluster: &mut Cluster,
    uptimes: &mut Uptimes,
    mut rng: StdRng,
    seconds: u64,
) -> usize {
    let mut plan = Vec::new();
    for due_ms in (0..seconds * 1_000).step_by(EVERY_MS as usize) {
        for within_ms in [BUSY_MS, EVERY_MS, EVERY_MS, EVERY_MS] {
            let at_ms = due_ms + rng.random_range(0..within_ms);
            let node = rng.random_range(0..3);
            plan.push((at_ms, node, true));
            plan.push((at_ms + rng.random_range(0..DOWN_MS_MAX), node, false));
        }
    }
    plan.sort_unstable();
    let begin_ms = now_ms().next_multiple_of(EVERY_MS);
    let mut kills = 0;
    for (at_ms, node, is_kill) in plan {
        let sleep_ms = (begin_ms + at_ms).saturating_sub(now_ms());
        std::thread::sleep(Duration::from_millis(sleep_ms));
        let is_up = uptimes.by_node[node].last().unwrap().1.is_none();
        // Two plans for one node may overlap.
        match (is_kill, is_up) {
            (true, true) => {
                // The process can act until it is reaped.
                cluster.kill(node);
                uptimes.by_node[node].last_mut().unwrap().1 = Some(now_ms());
                kills += 1;
            }
            (false, false) => {
                uptimes.by_node[node].push((now_ms(), None));
                cluster.serve(node);
            }
            _ => {}
        }
    }
    kills
}

type History = BTreeMap<(JobId, Slot), Execution>;

/// Copies the current executions into `history`, because jobs keep only their latest ones.
async fn record_history(jobs: &Jobs, history: &Mutex<History>) -> Option<Vec<Status>> {
    let all = jobs.list().await.ok()?;
    let mut history = history.lock().unwrap();
    for execution in all.iter().flat_map(Status::history) {
        history.insert((execution.job, execution.slot), execution);
    }
    Some(all)
}

/// Waits until `condition` holds forevery job.
async fn until(
    what: &str,
    jobs: &Jobs,
    history: &Mutex<History>,
    condition: impl Fn(&Status) -> bool,
) {
    let wait = async {
        loop {
            if let Some(all) = record_history(jobs, history).await
                && all.iter().all(&condition)
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    if tokio::time::timeout(HANG_TIMEOUT, wait).await.is_err() {
        let all = record_history(jobs, history).await.unwrap_or_default();
        let late = all.iter().find(|status| !condition(status));
        panic!("timed out waiting until {what}: {late:?}");
    }
}

fn due_ms(tick: Tick) -> u64 {
    let civil: jiff::civil::DateTime = tick.to_string().parse().unwrap();
    let due = jiff::tz::TimeZone::UTC.to_timestamp(civil).unwrap();
    due.as_millisecond() as u64
}

fn tick_of(slot: Slot) -> Tick {
    match slot {
        Slot::Tick(tick) => tick,
        other => panic!("unexpected manual run {other}"),
    }
}

fn last_due_ms(status: &Status) -> u64 {
    let history = status.history();
    history.last().map_or(0, |last| due_ms(tick_of(last.slot)))
}

fn is_open(status: &Status) -> bool {
    let open = [State::Running, State::Retrying];
    status
        .history()
        .iter()
        .any(|execution| open.contains(&execution.state))
}

/// Creates `per_kind` jobs of each kind. Returns which run at most once, and the time of
/// completion.
async fn create(jobs: &Jobs, per_kind: usize, target: SocketAddr) -> (BTreeMap<JobId, bool>, u64) {
    let mut creating = JoinSet::new();
    for n in 0..2 * per_kind {
        let is_at_most_once = n % 2 == 0;
        let mut job = json!({
            "schedule": "*/10 * * * * *",
            "api": format!("http://{target}/{n}"),
            "type": "AT_MOST_ONCE",
            "isRecurring": true,
        });
        if !is_at_most_once {
            job["type"] = "AT_LEAST_ONCE".into();
            // Each killed worker costs one retry.
            job["maxRetryCount"] = 1_000.into();
        }
        let jobs = jobs.clone();
        creating.spawn(async move {
            let (key, job) = (n.to_string(), job.to_string());
            loop {
                match jobs.create_once(&key, &job).await {
                    Ok(created) => return (created.id(), is_at_most_once),
                    // A busy machine may not respond in time.
                    Err(error) => assert!(matches!(error, JobsError::Offline(_)), "{error}"),
                }
            }
        });
    }
    let created = tokio::time::timeout(HANG_TIMEOUT, creating.join_all()).await;
    let created = created.expect("the voters respond in time");
    (created.into_iter().collect(), now_ms())
}

#[derive(Debug, Default)]
struct Totals {
    calls: u32,
    calls_interrupted: u32,
    calls_repeated: u32,
    succeeded: u32,
    missed: u32,
    abandoned: u32,
    retried: u32,
}

/// The ticks that an execution stands for: more than one only if they were missed.
fn all_due_ms(execution: &Execution) -> impl Iterator<Item = u64> {
    let last_ms = due_ms(tick_of(execution.slot));
    (0..u64::from(execution.missed.max(1))).map(move |n| last_ms - n * EVERY_MS)
}

/// Checks one execution against the calls that the target received for it.
fn check_execution(
    execution: &Execution,
    is_at_most_once: bool,
    calls: Calls,
    uptimes: &Uptimes,
    totals: &mut Totals,
) {
    let what = || format!("{execution:?}, at most once: {is_at_most_once}, {calls:?}");
    if is_at_most_once {
        assert!(calls.begun <= 1, "called twice: {}", what());
    }
    match execution.state {
        State::Succeeded => {
            assert!(calls.completed >= 1, "succeeded without a call: {}", what());
            totals.succeeded += 1;
        }
        State::Missed => {
            assert_eq!(calls.begun, 0, "called and missed: {}", what());
            for due_ms in all_due_ms(execution) {
                // Of the ticks that wait for the end of another one, the last runs.
                let is_replaced = !is_at_most_once && ms(execution.at) >= due_ms + EVERY_MS;
                let may_miss = is_replaced || uptimes.may_miss(due_ms, ms(execution.at));
                assert!(may_miss, "missed despite a quorum: {}", what());
                totals.missed += 1;
            }
        }
        State::Abandoned if is_at_most_once => totals.abandoned += 1,
        // There was no quorum for a minute, which happens on a very slow machine.
        State::Failed if is_at_most_once && calls.begun == 0 => totals.missed += 1,
        _ => panic!("the target is healthy: {}", what()),
    }
    totals.retried += u32::from(execution.retries > 0);
}

#[apply(test_case!)]
#[expect(clippy::too_many_lines, reason = "a flat list of cases")]
fn no_tick_runs_twice_or_is_lost_while_voters_are_killed() {
    let seconds = number("RAFT_ONCE_JOBS_KILL_S").unwrap_or(SECONDS);
    let seed = number("RAFT_ONCE_JOBS_KILL_SEED").unwrap_or_else(rand::random);
    eprintln!("RAFT_ONCE_JOBS_KILL_SEED={seed} RAFT_ONCE_JOBS_KILL_S={seconds}");
    let started_ms = now_ms();
    let mut cluster = Cluster::start();
    let mut uptimes = Uptimes {
        by_node: [(); 3].map(|()| vec![(started_ms, None)]),
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let ticket = std::fs::read_to_string(cluster.lab.path("ticket")).unwrap();
    let ticket: Ticket = ticket.trim().parse().unwrap();
    let network = runtime.block_on(Network::join(&ticket)).unwrap();
    let jobs = Jobs::new(&network, "default");
    let target = runtime.block_on(Target::start(StdRng::seed_from_u64(seed + 1)));
    let creating_ms = now_ms();
    let per_kind = if seconds >= LONG_S { 100 } else { 30 };
    let (created, created_ms) = runtime.block_on(create(&jobs, per_kind, target.addr));

    let history = Arc::new(Mutex::new(History::new()));
    let recorder = runtime.spawn({
        let (jobs, history) = (jobs.clone(), history.clone());
        async move {
            loop {
                record_history(&jobs, &history).await;
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
        }
    });
    let kills = kill_and_start(
        &mut cluster,
        &mut uptimes,
        StdRng::seed_from_u64(seed),
        seconds,
    );
    recorder.abort();
    cluster.wait_for_quorum();
    // Without kills, every job catches up.
    let healed_ms = now_ms() + SETTLED_MS;
    runtime.block_on(async {
        until("all have caught up", &jobs, &history, |status| {
            last_due_ms(status) > healed_ms
        })
        .await;
        let mut pausing = JoinSet::new();
        for id in created.keys().copied() {
            let jobs = jobs.clone();
            pausing.spawn(async move {
                // A busy machine may not respond in time.
                while let Err(error) = jobs.pause(id).await {
                    assert!(matches!(error, JobsError::Offline(_)), "{error}");
                }
            });
        }
        pausing.join_all().await;
        until("nothing is open", &jobs, &history, |status| {
            !is_open(status)
        })
        .await;
        network.shutdown().await;
    });

    let history = history.lock().unwrap();
    let calls = target.calls.lock().unwrap().clone();
    let mut totals = Totals::default();
    let mut by_id: BTreeMap<JobId, Vec<u64>> = BTreeMap::new();
    for ((id, slot), execution) in history.iter() {
        let calls = target.calls(&format!("{id}-{slot}"));
        check_execution(execution, created[id], calls, &uptimes, &mut totals);
        let ticks = by_id.entry(*id).or_default();
        ticks.extend(all_due_ms(execution));
        ticks.sort();
    }
    // Every call belongs to a recorded execution.
    let recorded: Vec<_> = history
        .keys()
        .map(|(id, slot)| format!("{id}-{slot}"))
        .collect();
    for key in calls.keys() {
        assert!(recorded.contains(key), "{key} was called: {:?}", calls[key]);
    }
    // The history has no gap, from the first tick on.
    for id in created.keys() {
        let ticks = &by_id[id];
        let first_ms =
            creating_ms.next_multiple_of(EVERY_MS)..=created_ms.next_multiple_of(EVERY_MS);
        assert!(first_ms.contains(&ticks[0]), "job {id}: {ticks:?}");
        for two in ticks.windows(2) {
            assert_eq!(two[1] - two[0], EVERY_MS, "job {id}: {ticks:?}");
        }
    }
    for calls in calls.values() {
        totals.calls += calls.begun;
        totals.calls_interrupted += calls.begun - calls.completed;
        totals.calls_repeated += calls.begun.saturating_sub(1);
    }
    eprintln!("{kills} kills, {} ticks: {totals:?}", history.len());
    // The checks prove nothing unless there were enough kills and calls.
    assert!(kills as u64 > seconds / 10, "{kills} kills");
    assert!(totals.calls as usize >= 2 * created.len(), "{totals:?}");
    if seconds >= LONG_S {
        assert!(
            totals.abandoned + totals.retried > 0,
            "no kill has hit: {totals:?}"
        );
    }
}
