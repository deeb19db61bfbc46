//! The cost of jobs: three `once serve --jobs` processes call a server in this process, which
//! counts the calls and responds immediately. All share the machine.
//!
//! `cargo bench --features cli --bench jobs [-- CASE...]`. `idle` is 10,000 jobs that are not due,
//! a number is that many jobs due every second for 30 s, and `spread` is 10,000 jobs of which a
//! tenth is due each second. `crowded` is 200 commands that succeed or fail on one tick, beside
//! 5,000 idle processes.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use harness::samples::Samples;
use harness::servers::{Servers, start_once};
use harness::{VOTERS, print_latencies, proc, temp_dir};
use raft_once::job::{JobId, Jobs, JobsError, State, Status, Tick};
use raft_once::{Network, Ticket};
use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinSet;

mod harness;

const NAMESPACE: &str = "bench";
const JOBS_IDLE: usize = 10_000;
const CREATES_IN_FLIGHT: usize = 256;
const SETTLE: Duration = Duration::from_secs(15);
const IDLE: Duration = Duration::from_secs(10);
const WINDOW: Duration = Duration::from_secs(30);
/// How long to wait for the calls of the last ticks.
const GRACE: Duration = Duration::from_secs(5);
/// Each call uses a new connection, and TIME_WAIT limits one address to about 28,000 of those.
const LISTENERS: usize = 8;
const IDLE_PROCESSES: usize = 5_000;
const COMMANDS: usize = 200;
const COMMANDS_TIMEOUT: Duration = Duration::from_secs(120);

/// The arrival times of the calls for each job and tick, in microseconds since the Unix epoch.
type Calls = Arc<Mutex<BTreeMap<(u64, Tick), Vec<u64>>>>;

struct Target {
    addrs: Vec<SocketAddr>,
    calls: Calls,
}

impl Target {
    fn start() -> Self {
        let calls = Calls::default();
        let addrs = (0..LISTENERS).map(|_| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let addr = listener.local_addr().expect("bound");
            let calls = calls.clone();
            // One thread suffices, because a request arrives right after its connection.
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let _ = respond(stream, &calls);
                }
            });
            addr
        });
        Self {
            addrs: addrs.collect(),
            calls,
        }
    }
}

fn respond(mut stream: TcpStream, calls: &Calls) -> std::io::Result<()> {
    let at_us = us(SystemTime::now());
    let (mut head, mut length) = ([0; 2048], 0);
    while !head[..length].ends_with(b"\r\n\r\n") {
        match stream.read(&mut head[length..])? {
            0 => return Ok(()),
            count => length += count,
        }
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")?;
    let head = String::from_utf8_lossy(&head[..length]);
    let mut lines = head.lines();
    let key = lines.find_map(|line| line.strip_prefix("idempotency-key: "));
    // The key consists of the job, the cluster's identifier and the tick.
    let mut parts = key.expect("a key").splitn(3, '-');
    let (job, tick) = (parts.next().expect("a job"), parts.nth(1).expect("a tick"));
    let key = (job.parse().expect("a job"), tick.parse().expect("a tick"));
    let mut calls = calls.lock().expect("no thread panics");
    calls.entry(key).or_default().push(at_us);
    Ok(())
}

fn us(at: SystemTime) -> u64 {
    at.duration_since(UNIX_EPOCH)
        .expect("the clock is set")
        .as_micros() as u64
}

fn due_us(tick: Tick) -> u64 {
    let civil: jiff::civil::DateTime = tick.to_string().parse().expect("a civil time");
    let due = jiff::tz::TimeZone::UTC.to_timestamp(civil);
    due.expect("a moment").as_microsecond() as u64
}

/// A process's resource usage at one moment.
#[derive(Clone, Copy)]
struct Usage {
    at: Instant,
    cpu_time: Duration,
    resident_bytes: u64,
    written_bytes: u64,
}

impl Usage {
    fn of(id: u32) -> Self {
        // `wchar` is what the process passed to `write`; `write_bytes` would count whole folios.
        let io = std::fs::read_to_string(format!("/proc/{id}/io")).unwrap_or_default();
        let written = io
            .lines()
            .find_map(|line| line.strip_prefix("wchar: ")?.parse().ok());
        Self {
            at: Instant::now(),
            cpu_time: proc::cpu_time(id).expect("the process runs"),
            resident_bytes: proc::resident(id).expect("the process runs"),
            written_bytes: written.unwrap_or(0),
        }
    }

    /// Returns the CPU use since `before`, in percent of a core.
    fn cpu_percent(&self, before: &Self) -> f64 {
        100.0 * (self.cpu_time - before.cpu_time).div_duration_f64(self.at - before.at)
    }
}

struct Cluster {
    servers: Servers,
    ticket: Ticket,
    _directory: TempDir,
}

impl Cluster {
    fn start() -> Self {
        let directory = temp_dir();
        let (servers, ticket) = start_once(
            directory.path(),
            &[
                "--jobs",
                NAMESPACE,
                "--allow-local-calls",
                "--allow-commands",
            ],
        );
        Self {
            servers,
            ticket: read_ticket(&ticket),
            _directory: directory,
        }
    }

    fn usage(&self) -> Vec<Usage> {
        self.servers.ids().into_iter().map(Usage::of).collect()
    }

    /// Prints the voters' resource usage without any requests.
    async fn print_idle_usage(&self, what: &str) {
        tokio::time::sleep(SETTLE).await;
        let (before, packets) = (self.usage(), packets());
        tokio::time::sleep(IDLE).await;
        println!("{what}:");
        print_usage(&before, &self.usage());
        let per_second = (self::packets() - packets) as f64 / IDLE.as_secs_f64();
        println!("  {per_second:.0} UDP packets a second on this machine");
    }
}

fn read_ticket(path: &Path) -> Ticket {
    let text = std::fs::read_to_string(path).expect("a ticket");
    text.trim().parse().expect("a ticket")
}

fn print_usage(before: &[Usage], after: &[Usage]) {
    for ((name, before), after) in VOTERS.iter().zip(before).zip(after) {
        println!(
            "  node {name}: {:.1} % of a core, {:.1} MiB, {:.2} MiB/s written",
            after.cpu_percent(before),
            after.resident_bytes as f64 / 1024.0 / 1024.0,
            (after.written_bytes - before.written_bytes) as f64
                / (after.at - before.at).as_secs_f64()
                / 1024.0
                / 1024.0,
        );
    }
}

/// Returns the number of UDP packets that this machine has sent.
fn packets() -> u64 {
    let text = std::fs::read_to_string("/proc/net/snmp").unwrap_or_default();
    let mut udp = text.lines().filter(|line| line.starts_with("Udp: "));
    let fields = udp
        .nth(1)
        .and_then(|line| line.split(' ').nth(4)?.parse().ok());
    fields.unwrap_or(0)
}

/// Creates `count` jobs concurrently.
async fn create(jobs: &Jobs, count: usize, job: impl Fn(usize) -> serde_json::Value) -> Vec<JobId> {
    let (mut creating, mut made) = (JoinSet::new(), Vec::new());
    for n in 0..count {
        if creating.len() == CREATES_IN_FLIGHT
            && let Some(id) = creating.join_next().await
        {
            made.push(id.expect("the job is created"));
        }
        let (jobs, job) = (jobs.clone(), job(n).to_string());
        creating.spawn(async move {
            loop {
                match jobs.create(&job).await {
                    Ok(made) => return made.id(),
                    // The existing jobs already run and can saturate the cluster. A retry may
                    // create the job twice, which adds a little load.
                    Err(JobsError::Offline(_)) => {}
                    Err(error) => panic!("cannot create a job: {error}"),
                }
            }
        });
    }
    made.extend(creating.join_all().await);
    made
}

async fn idle(target: &Target) {
    let cluster = Cluster::start();
    cluster.print_idle_usage("no jobs").await;
    let network = Network::join(&cluster.ticket).await.expect("an observer");
    let jobs = Jobs::new(&network, NAMESPACE);
    let start = Instant::now();
    create(&jobs, JOBS_IDLE, |n| {
        json!({
            "schedule": "0 0 0 1 1 *", "type": "AT_MOST_ONCE", "isRecurring": true,
            "api": format!("http://{}/{n}", target.addrs[0]),
            "description": "once a year",
        })
    })
    .await;
    let seconds = start.elapsed().as_secs_f64();
    println!("{JOBS_IDLE} jobs created in {seconds:.2} s, {CREATES_IN_FLIGHT} at a time");
    network.shutdown().await;
    cluster
        .print_idle_usage(&format!("{JOBS_IDLE} yearly jobs"))
        .await;
}

async fn sustained(
    target: &Target,
    count: usize,
    per_second: usize,
    schedule: impl Fn(usize) -> String,
) {
    let cluster = Cluster::start();
    let network = Network::join(&cluster.ticket).await.expect("an observer");
    let jobs = Jobs::new(&network, NAMESPACE);
    create(&jobs, count, |n| {
        json!({
            "schedule": schedule(n), "type": "AT_MOST_ONCE", "isRecurring": true,
            "api": format!("http://{}/{n}", target.addrs[n % LISTENERS]),
        })
    })
    .await;
    tokio::time::sleep(GRACE).await;
    // The window starts in the middle of a second, so that no tick falls on its edge.
    let past_us = us(SystemTime::now()) % 1_000_000;
    tokio::time::sleep(Duration::from_micros((1_500_000 - past_us) % 1_000_000)).await;
    let from_us = us(SystemTime::now());
    let version = jobs.version().as_u64();
    let (before, own) = (cluster.usage(), Usage::of(std::process::id()));
    tokio::time::sleep(WINDOW).await;
    let (after, own_after) = (cluster.usage(), Usage::of(std::process::id()));
    let commands = jobs.version().as_u64() - version;
    let to_us = us(SystemTime::now());
    tokio::time::sleep(GRACE).await;
    let calls = std::mem::take(&mut *target.calls.lock().expect("no thread panics"));
    let due = per_second * WINDOW.as_secs() as usize;

    let window = from_us..to_us;
    let mut delays = Samples::default();
    for ((_, tick), calls) in &calls {
        assert_eq!(calls.len(), 1, "called twice");
        let due_us = due_us(*tick);
        if window.contains(&due_us) {
            delays.record(Duration::from_micros(calls[0].saturating_sub(due_us)));
        }
    }
    let made = calls.values().filter(|calls| window.contains(&calls[0]));
    let made = made.count();
    println!("{count} jobs, {per_second} ticks due each second:");
    println!(
        "  {:.0} calls a second; of {due} ticks {} were called within {GRACE:?}",
        made as f64 / WINDOW.as_secs_f64(),
        delays.count(),
    );
    print_latencies("  delay", &delays);
    print_usage(&before, &after);
    println!(
        "  this process: {:.1} % of a core",
        own_after.cpu_percent(&own)
    );
    let written = before.iter().zip(&after);
    let written: u64 = written
        .map(|(b, a)| a.written_bytes - b.written_bytes)
        .sum();
    let per_call = |amount: u64| amount as f64 / made.max(1) as f64;
    println!(
        "  per call: {:.0} bytes written by all, {:.2} commands in the log",
        per_call(written),
        per_call(commands)
    );
    // A job's history has only its latest executions.
    let mut states = BTreeMap::new();
    match jobs.list().await {
        Ok(all) => {
            for execution in all.iter().flat_map(Status::history) {
                *states.entry(State::as_str(execution.state)).or_insert(0) += 1;
            }
            println!("  history: {states:?}");
        }
        Err(error) => println!("  cannot read the history: {error}"),
    }
    network.shutdown().await;
}

/// Compares failures with successes on a host with many processes. Only a failure makes a worker
/// look for what the command has left.
async fn crowded(target: &Target) {
    let mut idle_processes = Servers(Vec::new());
    for _ in 0..IDLE_PROCESSES {
        let sleep = Command::new("sleep").arg("600").spawn();
        idle_processes.0.push(sleep.expect("sleep starts"));
    }

    for program in ["true", "false"] {
        commands_on_one_tick(target, program).await;
    }
}

/// Prints how long it takes to record the commands, and whether that disturbs a job that is due
/// every second.
async fn commands_on_one_tick(target: &Target, program: &str) {
    let cluster = Cluster::start();
    let network = Network::join(&cluster.ticket).await.expect("an observer");
    let jobs = Jobs::new(&network, NAMESPACE);

    let every_second = json!({
        "schedule": "* * * * * *", "type": "AT_MOST_ONCE", "isRecurring": true,
        "api": format!("http://{}/", target.addrs[0]),
    });
    let other = create(&jobs, 1, |_| every_second.clone()).await[0];
    let due = jiff::Timestamp::now() + 2 * GRACE;
    let schedule = due.strftime("%S %M %H * * *").to_string();
    let command = json!({
        "schedule": schedule, "type": "AT_MOST_ONCE", "isRecurring": true, "command": [program],
    });
    create(&jobs, COMMANDS, |_| command.clone()).await;

    let due = UNIX_EPOCH + Duration::from_secs(due.as_second() as u64);
    let until_due = due.duration_since(SystemTime::now());
    tokio::time::sleep(until_due.expect("the jobs exist before their tick")).await;
    let began = Instant::now();
    let before = cluster.usage();
    target.calls.lock().expect("no thread panics").clear();

    let mut states = BTreeMap::new();
    while states.values().sum::<usize>() < COMMANDS && began.elapsed() < COMMANDS_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let all = jobs.list().await.unwrap_or_default();
        let commands = all.iter().filter(|job| job.id() != other);

        states.clear();
        for execution in commands.flat_map(Status::history) {
            if execution.state != State::Running {
                *states.entry(State::as_str(execution.state)).or_insert(0) += 1;
            }
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    let after = cluster.usage();

    tokio::time::sleep(GRACE).await;
    let calls = std::mem::take(&mut *target.calls.lock().expect("no thread panics"));
    let mut moments: Vec<u64> = calls.into_values().flatten().collect();
    moments.extend([us(due), us(SystemTime::now())]);
    moments.sort_unstable();
    let gaps = moments.windows(2).map(|pair| pair[1] - pair[0]);
    let gap = Duration::from_micros(gaps.max().unwrap_or(0));

    println!("{COMMANDS} times `{program}` on one tick, beside {IDLE_PROCESSES} idle processes:");
    println!("  {states:?} after {seconds:.1} s");
    println!("  longest gap between calls of the job that is due every second: {gap:.1?}");
    print_usage(&before, &after);
    network.shutdown().await;
}

fn main() {
    let mut cases: Vec<_> = std::env::args().skip(1).collect();
    cases.retain(|arg| !arg.starts_with('-'));
    if cases.is_empty() {
        cases = ["idle", "250", "500", "1000", "2000", "spread", "crowded"]
            .map(Into::into)
            .into();
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let target = Target::start();
    runtime.block_on(async {
        for case in cases {
            match case.as_str() {
                "idle" => idle(&target).await,
                "crowded" => crowded(&target).await,
                "spread" => {
                    let spread = |n: usize| {
                        let seconds = (0..6).map(|ten| (ten * 10 + n % 10).to_string());
                        format!("{} * * * * *", seconds.collect::<Vec<_>>().join(","))
                    };
                    sustained(&target, JOBS_IDLE, JOBS_IDLE / 10, spread).await;
                }
                count => {
                    let count = count
                        .parse()
                        .expect("idle, spread, crowded, or how many jobs");
                    sustained(&target, count, count, |_| "* * * * * *".into()).await;
                }
            }
        }
    });
}
