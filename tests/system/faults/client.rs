//! The child's side: clients that use cells and record their history.
//!
//! A client writes one line before each call and one with its result, so the file has everything
//! that the process knew when it died. Times come from the machine's monotonic clock.

use std::fs::File;
use std::io::Write;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::BoxFuture;
use raft_once::testing::{Call, History, Outcome};
use raft_once::{Claim, Error, Network, Once, OnceError, Pending};

use super::leases;

/// The interval at which all nodes move on to a new cell.
const CELL_MS: u64 = 80;

/// The longest delay between a client's calls, unless the last call took longer.
const DELAY_MS_MAX: u64 = 12;

/// How long a client waits for a cell to be decided.
const WAIT_MS: u64 = 700;

/// How often a client claims with one proposal.
const CLAIMS_MAX: usize = 3;

/// The number of concurrent reads at the end of a run.
const FINAL_READS_MAX: usize = 32;

/// Nanoseconds of the clock that all processes of this machine share.
pub fn now_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// What all clients of this process share.
struct Shared {
    network: Network,
    file: File,
    /// The number of this process within the run.
    process: u32,
    /// When the run began.
    began_ns: u64,
    handles: AtomicU32,
    values: AtomicU32,
    is_stopped: AtomicBool,
}

static SHARED: OnceLock<Shared> = OnceLock::new();

/// Handles a command of the parent. Released test binaries receive the same commands, so their
/// names are fixed.
pub fn handle_command(network: Network, words: Vec<String>) -> BoxFuture<'static, Vec<String>> {
    Box::pin(async move {
        let number = |at: usize| words[at].parse::<u64>().expect("a number");
        let done = match words[0].as_str() {
            "clients" => {
                let shared = SHARED.get_or_init(|| Shared {
                    network,
                    file: File::create(&words[1]).expect("the directory is there"),
                    process: number(2) as u32,
                    began_ns: number(3),
                    handles: AtomicU32::new(0),
                    values: AtomicU32::new(0),
                    is_stopped: AtomicBool::new(false),
                });
                for _ in 0..number(4) {
                    tokio::spawn(shared.run());
                }
                let held = File::create(&words[5]).expect("the directory is there");
                tokio::spawn(leases::hold(shared.network.clone(), held));
                Ok(())
            }
            "look" => {
                let shared = SHARED.get().expect("there are clients");
                shared.is_stopped.store(true, Relaxed);
                let cells = futures::stream::iter(0..=shared.newest());
                cells
                    .for_each_concurrent(FINAL_READS_MAX, |cell| shared.final_read(cell))
                    .await;
                Ok(())
            }
            "fill" => {
                let cell = Once::writer(&network, &*words[1]);
                let written = cell.write(vec![7_u8; number(2) as usize]).await;
                written.map(drop).map_err(|error| error.to_string())
            }
            "refuse" => {
                if network.refuse_voter(&words[1], words[2] == "true") {
                    Ok(())
                } else {
                    Err("there is no such voter".into())
                }
            }
            other => Err(format!("{other} is unknown")),
        };
        match done {
            Ok(()) => vec!["ok".into()],
            Err(error) => vec!["error".into(), error],
        }
    })
}

impl Shared {
    /// A handle is a client of the history: what one handle knew, another need not know yet.
    fn open(&self, cell: u32) -> Handle<'_> {
        let number = self.handles.fetch_add(1, Relaxed);
        assert!(number < 1 << 20 && self.process < 1 << 12);
        Handle {
            shared: self,
            client: self.process << 20 | number,
            cell,
            once: Once::writer(&self.network, format!("cell-{cell}")),
        }
    }

    /// No other call proposes it.
    fn value(&self) -> u64 {
        u64::from(self.process) << 32 | u64::from(self.values.fetch_add(1, Relaxed))
    }

    fn newest(&self) -> u32 {
        ((now_ns() - self.began_ns) / (CELL_MS * 1_000_000)) as u32
    }

    async fn run(&self) {
        while !self.is_stopped.load(Relaxed) {
            // Mostly a new one.
            let newest = self.newest();
            let back = match rand::random_range(0..10) {
                0..7 => 3,
                7..9 => 60,
                _ => newest,
            };
            let handle = self.open(newest.saturating_sub(rand::random_range(0..=back)));
            for _ in 0..rand::random_range(1..6) {
                let began = Instant::now();
                handle.call(self.any_call()).await;
                // On a busy machine, this leaves CPU time for the nodes.
                let delay = Duration::from_millis(rand::random_range(0..=DELAY_MS_MAX));
                tokio::time::sleep(delay.max(began.elapsed())).await;
            }
        }
    }

    fn any_call(&self) -> Call {
        match rand::random_range(0..20) {
            0..4 => Call::Write(self.value()),
            4..8 => Call::Claim(self.value()),
            8..11 => Call::GetOrInit(self.value()),
            11..14 => Call::Read,
            14..18 => Call::ReadLinearizable,
            _ => Call::Wait,
        }
    }

    /// Retries a linearizable read until it has a result.
    async fn final_read(&self, cell: u32) {
        let handle = self.open(cell);
        while handle.call(Call::ReadLinearizable).await == Outcome::Unclear {}
    }
}

struct Handle<'a> {
    shared: &'a Shared,
    client: u32,
    cell: u32,
    once: Once<u64>,
}

impl Handle<'_> {
    async fn call(&self, call: Call) -> Outcome {
        let mut history = History::new();
        let op = history.invoke_at(now_ns(), self.client, self.cell, call);
        self.record(history.line(op));
        let outcome = self.execute(call).await;
        history.finish_at(now_ns(), op, outcome);
        self.record(history.line(op));
        outcome
    }

    /// In one write, so that lines do not mix.
    fn record(&self, line: String) {
        let written = (&self.shared.file).write_all((line + "\n").as_bytes());
        written.expect("there is space for the history");
    }

    async fn execute(&self, call: Call) -> Outcome {
        match call {
            Call::Write(value) => match self.once.write(value).await {
                Ok(version) => Outcome::Acknowledged {
                    version: version.as_u64(),
                },
                Err(Error::Offline(_) | Error::NetworkDown) => Outcome::Unclear,
                Err(error) => unexpected(&error),
            },
            Call::Claim(value) => self.claim(value).await,
            Call::GetOrInit(value) => match self.once.get_or_init(async || value).await {
                Ok(value) => self.saw(Some(*value)),
                Err(error) if is_unconfirmed(&error) => Outcome::Unclear,
                Err(error) => unexpected(&error),
            },
            Call::Read => self.saw(self.once.read()),
            Call::ReadLinearizable => self.read(self.once.read_linearizable().await),
            Call::Wait => {
                let wait = Duration::from_millis(WAIT_MS);
                match tokio::time::timeout(wait, self.once.wait()).await {
                    Ok(read) => self.read(read.map(|value| Some(*value))),
                    Err(_) => Outcome::Unclear,
                }
            }
        }
    }

    async fn claim(&self, value: u64) -> Outcome {
        let mut pending = Pending::from(value);
        for _ in 0..CLAIMS_MAX {
            match self.once.claim_pending(&mut pending).await {
                Ok(Claim::Won(version)) => {
                    return Outcome::Won {
                        version: version.as_u64(),
                    };
                }
                Ok(Claim::Lost { winner, .. }) => return Outcome::Lost { winner },
                Err(error) if is_unconfirmed(&error) => {}
                Err(error) => unexpected(&error),
            }
        }
        Outcome::Unclear
    }

    fn read(&self, read: Result<Option<u64>, OnceError>) -> Outcome {
        match read {
            Ok(value) => self.saw(value),
            Err(error) if is_unconfirmed(&error) => Outcome::Unclear,
            Err(error) => unexpected(&error),
        }
    }

    fn saw(&self, value: Option<u64>) -> Outcome {
        Outcome::Saw {
            value,
            version: self.once.version().as_u64(),
        }
    }
}

/// Returns whether a fault explains `error`.
fn is_unconfirmed(error: &OnceError) -> bool {
    error.is_retryable() || *error == OnceError::NetworkDown
}

/// What [`unexpected`] logs, also in released test binaries.
pub const UNEXPECTED: &str = "a client got an error that no fault explains";

/// Exits on an error that no fault explains, which the parent detects.
fn unexpected(error: &dyn std::fmt::Display) -> ! {
    eprintln!("{UNEXPECTED}: {error}");
    std::process::exit(3);
}
