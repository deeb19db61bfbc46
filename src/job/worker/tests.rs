//! What a worker keeps, and what it tells.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::Network;
use crate::clock::Clock as WallClock;
use crate::engine::state_machine::job::{Action, ExecutionRow};
use crate::engine::state_machine::task::{ClaimId, Failure, Outcome};
use crate::job::tick::key;
use crate::job::{Jobs, State};
use crate::limits::JobRules;

const ONCE: &str = r#"{"schedule": "0 0 0 1 1 *", "api": "http://x/", "type": "AT_MOST_ONCE"}"#;

/// A worker that knows the jobs of a namespace, and has begun nothing.
async fn worker(jobs: &Jobs) -> Worker {
    let caller = Caller::new(&JobRules::new().local_calls());
    let time = LeaderTime::ask(jobs.leader()).await;
    let mut worker = Worker::new(jobs.leader().clone(), caller, time, Instant::now());
    let changes = changes(jobs.leader().clone(), Version::ZERO).await;
    let (_, changed) = changes.unwrap();
    changed.into_iter().for_each(|job| worker.learn(job));
    worker
}

fn done(worker: &Worker, id: JobId, what: Progress) -> StepDone {
    let seen = worker.known[&id].job.changed;
    StepDone { id, seen, what }
}

#[tokio::test]
async fn a_claim_that_has_to_wait_keeps_its_id() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let id = jobs.create(ONCE).await.unwrap().id();
    jobs.run_now(id).await.unwrap();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    let first = worker.known[&id].claim.unwrap();
    worker.take(done(&worker, id, Progress::Later(Duration::ZERO)));
    worker.start_due();
    let second = worker.known[&id].claim.unwrap();
    assert!(worker.known[&id].is_busy && first.id == second.id);
    network.shutdown().await;
}

/// As after a sleep of the machine.
#[tokio::test]
async fn after_a_jump_of_the_clock_no_job_starts_until_the_leader_tells_the_time() {
    let ahead_ms = Arc::<AtomicU64>::default();
    let set = ahead_ms.clone();
    let clock =
        WallClock::new(move || WallClock::default().now_ms() + ahead_ms.load(Ordering::Relaxed));
    let alone = Network::builder("demo").voters([("a", "127.0.0.1:0")]);
    let network = alone
        .name("a")
        .in_memory()
        .clock(clock)
        .start()
        .await
        .unwrap();
    let jobs = Jobs::new(&network, "tests");
    let id = jobs.create(ONCE).await.unwrap().id();
    jobs.run_now(id).await.unwrap();
    let mut worker = worker(&jobs).await;
    set.store(3_600_000, Ordering::Relaxed);
    worker.start_due();
    assert!(worker.doing.is_empty());
    worker.time = LeaderTime::ask(jobs.leader()).await;
    worker.start_due();
    assert_eq!(worker.doing.len(), 1);
    network.shutdown().await;
}

#[tokio::test]
async fn what_is_refused_is_not_tried_again_at_once() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let id = jobs.create(ONCE).await.unwrap().id();
    let mut worker = worker(&jobs).await;
    let same = worker.known[&id].job.clone();
    let again_in = |worker: &Worker| {
        worker.known[&id]
            .due_ms
            .unwrap()
            .saturating_sub(worker.time.now_ms())
    };
    worker.take(done(&worker, id, Progress::Job(Some(same.clone()))));
    assert!(again_in(&worker) > REFUSED_MS / 2);
    // But what was seen before it changed.
    let before = Version::new(same.changed.as_u64() - 1);
    let what = Progress::Job(Some(same));
    worker.take(StepDone {
        id,
        seen: before,
        what,
    });
    assert_eq!(again_in(&worker), 0);
    // Nor does a pause hold up what has changed since.
    worker.set_due(id, None);
    let what = Progress::Later(Duration::from_secs(5));
    worker.take(StepDone {
        id,
        seen: before,
        what,
    });
    assert_eq!(again_in(&worker), 0);
    network.shutdown().await;
}

#[tokio::test]
async fn jobs_that_have_nothing_to_do_or_are_gone_are_not_kept() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let mut made = Vec::new();
    for _ in 0..3 {
        made.push(jobs.create(ONCE).await.unwrap().id());
    }
    jobs.pause(made[0]).await.unwrap();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    assert!(worker.known.keys().eq(&made[1..]));
    // A change brings it back.
    jobs.resume(made[0]).await.unwrap();
    jobs.delete(made[1]).await.unwrap();
    let changes = changes(jobs.leader().clone(), Version::ZERO).await;
    let (_, changed) = changes.unwrap();
    changed.into_iter().for_each(|job| worker.learn(job));
    worker.start_due();
    assert_eq!(worker.known.len(), 3);
    // At its next tick, the worker learns that a job is gone.
    worker.take(done(&worker, made[1], Progress::Job(None)));
    assert!(worker.known.keys().eq([&made[0], &made[2]]));
    worker.forget_idle();
    assert!(worker.known.is_empty() && worker.due.is_empty());
    network.shutdown().await;
}

const EACH_DAY: &str = r#"{"schedule": "0 0 0 * * *", "api": "http://x/", "type": "AT_MOST_ONCE", "isRecurring": true}"#;

/// Before, the old time stayed in the queue, and the worker looked at it for ever.
#[tokio::test]
async fn a_new_schedule_takes_the_place_of_the_old_one() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let (job, _) = jobs.apply("job", EACH_DAY).await.unwrap();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    let at_midnight = worker.due.clone();
    let new = EACH_DAY.replace("0 0 0", "30 59 23");
    jobs.apply("job", &new).await.unwrap();
    let changes = changes(jobs.leader().clone(), Version::ZERO).await;
    let (_, changed) = changes.unwrap();
    changed.into_iter().for_each(|job| worker.learn(job));
    worker.start_due();
    assert_eq!(worker.due.len(), 1);
    assert!(worker.due != at_midnight && worker.known[&job.id()].due_ms.is_some());
    network.shutdown().await;
}

#[tokio::test]
async fn a_command_that_is_not_allowed_here_is_neither_claimed_nor_run() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let (job, _) = jobs.apply("job", EACH_DAY).await.unwrap();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    let mut spec = worker.known[&job.id()].job.as_ref().clone();
    let forbidden = vec!["/bin/false".to_string()];
    spec.changed = Version::new(spec.changed.as_u64() + 1);
    Arc::make_mut(&mut spec.spec).base.action = Action::Command(forbidden);
    let ended = Caller::new(&JobRules::new())
        .run(&spec.spec, "key", 1)
        .await;
    assert!(ended.reason().contains("not allow"), "{}", ended.reason());
    worker.learn(spec.into());
    assert!(worker.known.is_empty() && worker.due.is_empty());
    network.shutdown().await;
}

#[tokio::test]
async fn retry_is_never_too_late_if_the_first_attempt_was_in_time() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let job = r#"{"schedule": "0 0 0 * * *", "api": "http://x/", "type": "AT_LEAST_ONCE",
        "startWithin": "10s"}"#;
    let id = jobs.create(job).await.unwrap().id();
    let worker = worker(&jobs).await;
    let known = &worker.known[&id];
    let tick = known.schedule.next(known.job.last).unwrap();
    let due_ms = known.schedule.due(tick).unwrap().as_millisecond() as u64;
    let start_by_ms = |attempt| known.start_by_ms(Slot::Tick(tick), attempt, due_ms);
    assert_eq!(start_by_ms(1), due_ms + 10_000);
    assert_eq!(start_by_ms(2), u64::MAX);
    network.shutdown().await;
}

#[tokio::test]
async fn tick_that_was_claimed_too_late_is_not_retried() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let job = r#"{"schedule": "* * * * * *", "api": "http://x/", "type": "AT_LEAST_ONCE",
        "startWithin": "10s"}"#;
    let id = jobs.create(job).await.unwrap().id();
    let worker = worker(&jobs).await;
    let known = &worker.known[&id];
    let claim = ExecutionClaim {
        id: jobs.leader().new_claim_id(),
        slot: Slot::Tick(known.schedule.next(known.job.last).unwrap()),
        attempt: 1,
        start_by_ms: 0,
    };
    let executor = worker.executor(known.job.clone());
    executor.run(Todo::Claim(claim)).await;
    let history = jobs.get(id).await.unwrap().unwrap().history();
    assert_eq!(history[0].state, State::Failed);
    network.shutdown().await;
}

#[tokio::test]
async fn when_the_clock_is_set_back_all_is_looked_at_again() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let id = jobs.create(ONCE).await.unwrap().id();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    let due = worker.known[&id].due_ms;
    worker.set_due(id, Some(u64::MAX));
    worker.looked_ms += 10 * LOOK_MS_MAX;
    worker.start_due();
    assert_eq!(worker.known[&id].due_ms, due);
    network.shutdown().await;
}

#[tokio::test]
async fn a_defect_is_told_and_ends_nothing_else() {
    let id = JobId::default();
    let came = unless_it_panics(id, async { panic!("a defect of a test") }).await;
    assert!(matches!(came, Progress::Later(pause) if !pause.is_zero()));
    // Nor does one in what is run.
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let id = jobs.create(ONCE).await.unwrap().id();
    jobs.run_now(id).await.unwrap();
    let caller = Caller::instead(Arc::new(|_, _| {
        Box::pin(async { panic!("a defect of a test") })
    }));
    let working = tokio::spawn({
        let jobs = jobs.clone();
        async move {
            work(
                jobs.leader(),
                caller,
                Instant::now(),
                std::future::pending(),
            )
            .await
        }
    });
    let error = loop {
        let history = jobs.get(id).await.unwrap().unwrap().history();
        if let Some(error) = history.into_iter().find_map(|one| one.error) {
            break error;
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(error, "the worker panicked");
    network.shutdown().await;
    assert!(working.await.unwrap().is_err());
}

#[tokio::test]
async fn keys_are_those_of_one_cluster() {
    let mut keys = Vec::new();
    for namespace in ["a", "b"] {
        let network = Network::new("demo").await.unwrap();
        let jobs = Jobs::new(&network, namespace);
        let id = jobs.create(ONCE).await.unwrap().id();
        let job = worker(&jobs).await.known[&id].job.clone();
        let tick = Slot::Tick("2024-01-01T12:00:00".parse().unwrap());
        let text = key(&job, tick);
        let parts: Vec<_> = text.splitn(3, '-').collect();
        assert_eq!(
            (parts[0], parts[2]),
            (id.to_string().as_str(), "2024-01-01T12:00:00")
        );
        let mut moved = (*job).clone();
        Arc::make_mut(&mut moved.spec).base.zone = "America/New_York".into();
        assert_eq!(key(&moved, tick), format!("{text}-America/New_York"));
        assert!(parts[1].len() == 32 && parts[1].bytes().all(|byte| byte.is_ascii_hexdigit()));
        keys.push(text);
        network.shutdown().await;
    }
    assert_ne!(keys[0], keys[1]);
}

/// What was logged.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn the_lines_of_the_log_are_those_of_the_document() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let mut ids = Vec::new();
    for more in [
        r#""type": "AT_MOST_ONCE", "isRecurring": true"#,
        r#""type": "AT_MOST_ONCE""#,
        r#""type": "AT_LEAST_ONCE", "maxRetryCount": 1, "isRecurring": true"#,
    ] {
        let json = format!(r#"{{"schedule": "0 0 12 * * *", "api": "http://x/", {more}}}"#);
        ids.push(jobs.create(&json).await.unwrap().id());
    }
    let worker = worker(&jobs).await;
    let lines = Lines::default();
    let written = lines.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_writer(move || written.clone())
        .with_ansi(false)
        .without_time()
        .with_target(false)
        .finish();
    let failure = || Outcome::Failed(Failure::Error("HTTP 503 Service Unavailable".into()));
    tracing::subscriber::with_default(subscriber, || {
        for (id, attempt, outcome) in [
            (ids[0], 1, failure()),
            (ids[1], 1, failure()),
            (ids[1], 1, Outcome::SUCCESS),
            (ids[2], 1, failure()),
            (ids[2], 2, failure()),
        ] {
            let execution = ExecutionRow {
                slot: Slot::Tick("2024-01-01T12:00:00".parse().unwrap()),
                attempt,
                claim: ClaimId([1; 16]),
                worker: "a".into(),
                at_ms: 0,
                version: Version::ZERO,
                end: None,
            };
            worker
                .executor(worker.known[&id].job.clone())
                .log(&execution, &outcome.into());
        }
    });
    let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    let [a, b, c] = [ids[0], ids[1], ids[2]];
    assert_eq!(
        text.lines().map(str::trim).collect::<Vec<_>>(),
        [
            format!(
                "ERROR Job {a} (AT_MOST_ONCE) failed, no retry attempted error=HTTP 503 Service Unavailable"
            ),
            format!(
                "ERROR Job {b} (AT_MOST_ONCE) failed, no retry attempted error=HTTP 503 Service Unavailable"
            ),
            format!("INFO Non-recurring job {b} failed, schedule deleted"),
            format!("INFO Job {b} (AT_MOST_ONCE) succeeded"),
            format!("INFO Non-recurring job {b} executed, schedule deleted"),
            format!(
                "WARN Job {c} (AT_LEAST_ONCE) failed, attempt 1, to be retried: HTTP 503 Service Unavailable"
            ),
            format!(
                "ERROR Job {c} (AT_LEAST_ONCE) failed, attempt 2, given up: HTTP 503 Service Unavailable"
            ),
        ]
    );
    network.shutdown().await;
}

#[tokio::test]
async fn graceful_stop_waits_for_the_alert_of_a_missed_tick() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let ahead_ms = Arc::<AtomicU64>::default();
    let offset = ahead_ms.clone();
    let clock =
        WallClock::new(move || WallClock::default().now_ms() + offset.load(Ordering::Relaxed));
    let voter = Network::builder("demo").voters([("a", "127.0.0.1:0")]);
    let voter = voter.name("a").in_memory().clock(clock);
    let network = voter.start().await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    jobs.create(EACH_DAY).await.unwrap();
    ahead_ms.store(3 * 86_400_000, Ordering::Relaxed);
    let mut worker = worker(&jobs).await;
    let webhook = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", webhook.local_addr().unwrap());
    let caller = Caller::new(&JobRules::new().local_calls().on_failure(url));
    let mut notifier = Notifier::new(jobs.leader().clone(), caller);
    notifier.ignores_queue = true;
    worker.notifier = Arc::new(notifier);
    worker.start_due();
    assert_eq!(worker.doing.len(), 1);
    worker.is_stopping = true;
    let stop = std::pin::pin!(std::future::pending());
    let mut running = std::pin::pin!(worker.run(stop));
    let receiving = async {
        let (mut stream, _) = webhook.accept().await.unwrap();
        // The JSON body ends the request.
        while stream.read_u8().await.unwrap() != b'}' {}
        stream
    };
    let mut stream = tokio::select! {
        _ = &mut running => panic!("the worker stopped before its alert was delivered"),
        stream = receiving => stream,
    };
    stream
        .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        .await
        .unwrap();
    assert!(running.await.is_ok());
    network.shutdown().await;
}
