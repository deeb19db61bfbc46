//! Tests the worker's job tracking, scheduling and log output.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::Network;
use crate::clock::Clock as WallClock;
use crate::engine::state_machine::job::{Action, ExecutionRow};
use crate::engine::state_machine::task::{ClaimId, Failure, Outcome};
use crate::job::tick::idempotency_key;
use crate::job::{Jobs, State};
use crate::limits::JobRules;

const ONCE: &str = r#"{"schedule": "0 0 0 1 1 *", "isRecurring": false,
    "api": "http://x/", "type": "AT_MOST_ONCE"}"#;

/// Returns a worker that tracks the jobs of a namespace but has started nothing.
async fn worker(jobs: &Jobs) -> Worker {
    let runner = ActionRunner::new(&JobRules::new().local_calls());
    let time = LeaderTime::fetch(jobs.client()).await.unwrap();
    let mut worker = Worker::new(jobs.client().clone(), runner, time, Instant::now());
    let changes = wait_for_changes(jobs.client().clone(), Version::ZERO).await;
    let (_, changed) = changes.unwrap();
    changed.into_iter().for_each(|job| worker.track(job));
    worker
}

fn completed_step(worker: &Worker, id: JobId, outcome: StepOutcome) -> CompletedStep {
    let base_version = worker.tracked[&id].job.changed;
    CompletedStep {
        id,
        base_version,
        outcome,
    }
}

#[tokio::test]
async fn delayed_claim_keeps_its_id() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let id = jobs.create(ONCE).await.unwrap().id();
    jobs.run_now(id).await.unwrap();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    let first = worker.tracked[&id].claim.unwrap();
    worker.on_step_completed(completed_step(
        &worker,
        id,
        StepOutcome::RetryAfter(Duration::ZERO),
    ));
    worker.start_due();
    let second = worker.tracked[&id].claim.unwrap();
    assert!(worker.tracked[&id].is_busy && first.id == second.id);
    network.shutdown().await;
}

/// Simulates a machine that resumes from suspend.
#[tokio::test]
async fn clock_jump_blocks_jobs_until_next_heartbeat() {
    let ahead_ms = Arc::<AtomicU64>::default();
    let offset = ahead_ms.clone();
    let clock =
        WallClock::new(move || WallClock::default().now_ms() + ahead_ms.load(Ordering::Relaxed));
    let builder = Network::builder("demo").voters([("a", "127.0.0.1:0")]);
    let network = builder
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
    offset.store(3_600_000, Ordering::Relaxed);
    worker.start_due();
    assert!(worker.steps.is_empty());
    worker.time = LeaderTime::fetch(jobs.client()).await.unwrap();
    worker.start_due();
    assert_eq!(worker.steps.len(), 1);
    network.shutdown().await;
}

#[tokio::test]
async fn refused_step_backs_off() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let id = jobs.create(ONCE).await.unwrap().id();
    let mut worker = worker(&jobs).await;
    let unchanged = worker.tracked[&id].job.clone();
    let retry_in_ms = |worker: &Worker| {
        worker.tracked[&id]
            .due_ms
            .unwrap()
            .saturating_sub(worker.time.now_ms())
    };
    worker.on_step_completed(completed_step(
        &worker,
        id,
        StepOutcome::Job(Some(unchanged.clone())),
    ));
    assert!(retry_in_ms(&worker) > REFUSED_BACKOFF_MS / 2);
    // A step that was based on an older version is retried immediately.
    let before = Version::new(unchanged.changed.as_u64() - 1);
    let outcome = StepOutcome::Job(Some(unchanged));
    worker.on_step_completed(CompletedStep {
        id,
        base_version: before,
        outcome,
    });
    assert_eq!(retry_in_ms(&worker), 0);
    // A delay computed from an older version is ignored too.
    worker.set_due(id, None);
    let outcome = StepOutcome::RetryAfter(Duration::from_secs(5));
    worker.on_step_completed(CompletedStep {
        id,
        base_version: before,
        outcome,
    });
    assert_eq!(retry_in_ms(&worker), 0);
    network.shutdown().await;
}

#[tokio::test]
async fn idle_and_deleted_jobs_are_untracked() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let mut ids = Vec::new();
    for _ in 0..3 {
        ids.push(jobs.create(ONCE).await.unwrap().id());
    }
    jobs.pause(ids[0]).await.unwrap();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    assert!(worker.tracked.keys().eq(&ids[1..]));
    // A change makes the worker track the job again.
    jobs.resume(ids[0]).await.unwrap();
    jobs.delete(ids[1]).await.unwrap();
    let changes = wait_for_changes(jobs.client().clone(), Version::ZERO).await;
    let (_, changed) = changes.unwrap();
    changed.into_iter().for_each(|job| worker.track(job));
    worker.start_due();
    assert_eq!(worker.tracked.len(), 3);
    // At its next tick, the worker learns that a job is gone.
    worker.on_step_completed(completed_step(&worker, ids[1], StepOutcome::Job(None)));
    assert!(worker.tracked.keys().eq([&ids[0], &ids[2]]));
    worker.untrack_idle();
    assert!(worker.tracked.is_empty() && worker.due.is_empty());
    network.shutdown().await;
}

const EACH_DAY: &str = r#"{"schedule": "0 0 0 * * *", "api": "http://x/", "type": "AT_MOST_ONCE", "isRecurring": true}"#;

/// A stale entry in the timer queue would be evaluated forever.
#[tokio::test]
async fn new_schedule_replaces_old_timer() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let (job, _) = jobs.apply("job", EACH_DAY).await.unwrap();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    let at_midnight = worker.due.clone();
    let new = EACH_DAY.replace("0 0 0", "30 59 23");
    jobs.apply("job", &new).await.unwrap();
    let changes = wait_for_changes(jobs.client().clone(), Version::ZERO).await;
    let (_, changed) = changes.unwrap();
    changed.into_iter().for_each(|job| worker.track(job));
    worker.start_due();
    assert_eq!(worker.due.len(), 1);
    assert!(worker.due != at_midnight && worker.tracked[&job.id()].due_ms.is_some());
    network.shutdown().await;
}

#[tokio::test]
async fn disallowed_command_is_neither_claimed_nor_run() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let (job, _) = jobs.apply("job", EACH_DAY).await.unwrap();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    let mut spec = worker.tracked[&job.id()].job.as_ref().clone();
    let forbidden = vec!["/bin/false".to_string()];
    spec.changed = Version::new(spec.changed.as_u64() + 1);
    Arc::make_mut(&mut spec.spec).base.action = Action::Command(forbidden);
    let result = ActionRunner::new(&JobRules::new())
        .run(&spec.spec, "key", 1, None, std::future::pending())
        .await;
    assert!(result.reason().contains("not allow"), "{}", result.reason());
    worker.track(spec.into());
    assert!(worker.tracked.is_empty() && worker.due.is_empty());
    network.shutdown().await;
}

#[tokio::test]
async fn retry_has_no_start_deadline() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let job = r#"{"schedule": "0 0 0 * * *", "isRecurring": false,
        "api": "http://x/", "type": "AT_LEAST_ONCE",
        "startWithin": "10s"}"#;
    let id = jobs.create(job).await.unwrap().id();
    let worker = worker(&jobs).await;
    let tracked = &worker.tracked[&id];
    let tick = tracked.schedule.next(tracked.job.last_tick).unwrap();
    let due_ms = tracked.schedule.due(tick).unwrap().as_millisecond() as u64;
    let start_by_ms = |attempt| tracked.start_by_ms(Slot::Tick(tick), attempt, due_ms);
    assert_eq!(start_by_ms(1), due_ms + 10_000);
    assert_eq!(start_by_ms(2), u64::MAX);
    network.shutdown().await;
}

#[tokio::test]
async fn tick_claimed_too_late_is_not_retried() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let job = r#"{"schedule": "* * * * * *", "isRecurring": false,
        "api": "http://x/", "type": "AT_LEAST_ONCE",
        "startWithin": "10s"}"#;
    let id = jobs.create(job).await.unwrap().id();
    let worker = worker(&jobs).await;
    let tracked = &worker.tracked[&id];
    let claim = ExecutionClaim {
        id: jobs.client().new_claim_id(),
        slot: Slot::Tick(tracked.schedule.next(tracked.job.last_tick).unwrap()),
        attempt: 1,
        start_by_ms: 0,
    };
    let executor = worker.executor(tracked.job.clone());
    executor.run(WorkerStep::Claim(claim)).await;
    let history = jobs.get(id).await.unwrap().unwrap().history();
    assert_eq!(history[0].state, State::Failed);
    network.shutdown().await;
}

#[tokio::test]
async fn clock_set_back_reschedules_all_jobs() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let id = jobs.create(ONCE).await.unwrap().id();
    let mut worker = worker(&jobs).await;
    worker.start_due();
    let due = worker.tracked[&id].due_ms;
    worker.set_due(id, Some(u64::MAX));
    worker.last_poll_ms += 10 * POLL_INTERVAL_MS;
    worker.start_due();
    assert_eq!(worker.tracked[&id].due_ms, due);
    network.shutdown().await;
}

#[tokio::test]
async fn panic_is_reported_and_contained() {
    let id = JobId::default();
    let outcome = catch_step_panic(id, async { panic!("injected panic") }).await;
    assert!(matches!(outcome, StepOutcome::RetryAfter(delay) if !delay.is_zero()));
    // A panic in the action is contained too.
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let id = jobs.create(ONCE).await.unwrap().id();
    jobs.run_now(id).await.unwrap();
    let runner = ActionRunner::stub(Arc::new(|_, _| {
        Box::pin(async { panic!("injected panic") })
    }));
    let worker_task = tokio::spawn({
        let jobs = jobs.clone();
        async move {
            run_worker(
                jobs.client(),
                runner,
                Instant::now(),
                std::future::pending(),
            )
            .await
        }
    });
    let error = loop {
        let history = jobs.get(id).await.unwrap().unwrap().history();
        if let Some(error) = history.into_iter().find_map(|execution| execution.error) {
            break error;
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(error, "the worker panicked");
    network.shutdown().await;
    assert!(worker_task.await.unwrap().is_err());
}

#[tokio::test]
async fn idempotency_keys_are_unique_per_cluster() {
    let mut keys = Vec::new();
    for namespace in ["a", "b"] {
        let network = Network::new("demo").await.unwrap();
        let jobs = Jobs::new(&network, namespace);
        let id = jobs.create(ONCE).await.unwrap().id();
        let job = worker(&jobs).await.tracked[&id].job.clone();
        let tick = Slot::Tick("2024-01-01T12:00:00".parse().unwrap());
        let text = idempotency_key(&job, tick);
        let parts: Vec<_> = text.splitn(3, '-').collect();
        assert_eq!(
            (parts[0], parts[2]),
            (id.to_string().as_str(), "2024-01-01T12:00:00")
        );
        let mut moved = (*job).clone();
        Arc::make_mut(&mut moved.spec).base.zone = "America/New_York".into();
        assert_eq!(
            idempotency_key(&moved, tick),
            format!("{text}-America/New_York")
        );
        assert!(parts[1].len() == 32 && parts[1].bytes().all(|byte| byte.is_ascii_hexdigit()));
        keys.push(text);
        network.shutdown().await;
    }
    assert_ne!(keys[0], keys[1]);
}

#[tokio::test]
async fn full_worker_claims_nothing_and_reports_a_tick_that_waits_for_an_hour() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let job = EACH_DAY.replace("AT_MOST_ONCE", "AT_LEAST_ONCE");
    let id = jobs.create(&job).await.unwrap().id();
    jobs.set_on_failure(Some(r#"{"api": "http://x/"}"#))
        .await
        .unwrap();
    let mut worker = worker(&jobs).await;
    let outbox = Arc::<Mutex<Vec<String>>>::default();
    worker.runner.outbox = Some(outbox.clone());
    let notifier = Notifier::new(jobs.client().clone(), worker.runner.clone());
    worker.watchdog = Watchdog::new(notifier.into());
    for _ in 0..RUNNING_MAX {
        worker.running.spawn(std::future::pending());
    }
    assert!(worker.can_start());
    let TrackedJob { job, schedule, .. } = &worker.tracked[&id];
    let due_ms = schedule
        .due_ms(schedule.next(job.last_tick).unwrap())
        .unwrap();
    worker.evaluate(id, 0, due_ms + JITTER_MS_MAX);
    assert!(worker.steps.is_empty());
    let tracked = worker.tracked.get_mut(&id).unwrap();
    assert!(!tracked.check_blocked(&mut worker.watchdog, due_ms + 3_599_999));
    assert!(tracked.check_blocked(&mut worker.watchdog, due_ms + 3_600_000));
    let sent = async {
        while outbox.lock().unwrap().is_empty() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), sent).await.unwrap();
    assert!(outbox.lock().unwrap()[0].contains("blocked: `every worker is full`"));
    network.shutdown().await;
}

/// Captured log output.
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
async fn log_lines_match_reference() {
    let network = Network::new("demo").await.unwrap();
    let jobs = Jobs::new(&network, "tests");
    let mut ids = Vec::new();
    for extra_fields in [
        r#""type": "AT_MOST_ONCE", "isRecurring": true"#,
        r#""type": "AT_MOST_ONCE", "isRecurring": false"#,
        r#""type": "AT_LEAST_ONCE", "maxRetryCount": 1, "isRecurring": true"#,
    ] {
        let json = format!(r#"{{"schedule": "0 0 12 * * *", "api": "http://x/", {extra_fields}}}"#);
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
                .executor(worker.tracked[&id].job.clone())
                .log_result(&execution, &outcome.into());
        }
    });
    let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    let [a, b, c] = [ids[0], ids[1], ids[2]];
    assert_eq!(
        text.lines().map(str::trim).collect::<Vec<_>>(),
        [
            format!(
                "ERROR Job {a} (AT_MOST_ONCE) failed, no retry attempted error=HTTP 503 Service \
                 Unavailable"
            ),
            format!(
                "ERROR Job {b} (AT_MOST_ONCE) failed, no retry attempted error=HTTP 503 Service \
                 Unavailable"
            ),
            format!("INFO Non-recurring job {b} failed, schedule deleted"),
            format!("INFO Job {b} (AT_MOST_ONCE) succeeded"),
            format!("INFO Non-recurring job {b} executed, schedule deleted"),
            format!(
                "WARN Job {c} (AT_LEAST_ONCE) failed, attempt 1, to be retried: HTTP 503 Service \
                 Unavailable"
            ),
            format!(
                "ERROR Job {c} (AT_LEAST_ONCE) failed, attempt 2, given up: HTTP 503 Service \
                 Unavailable"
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
    let runner = ActionRunner::new(&JobRules::new().local_calls().on_failure(url));
    worker.notifier = Arc::new(Notifier::new(jobs.client().clone(), runner));
    worker.start_due();
    assert_eq!(worker.steps.len(), 1);
    let stop = std::pin::pin!(std::future::ready(()));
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
