//! What the library's tests add to [`testing::Cluster`]: waits, faults by voter number, and guards
//! against panics and busy loops in the library.
//!
//! These cannot be methods of that type, whose API is public. [`Cluster`] takes over its nodes, so
//! that a test can also drop one, or add one that it has configured itself with [`voter`].

use std::collections::BTreeSet;
use std::future::Future;
use std::io::Write;
use std::net::SocketAddr;
use std::panic::PanicHookInfo;
use std::sync::Once as Hook;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use raft_once::admin::{NodeId, VoterStatus};
use raft_once::testing::{self, SimNet};
use raft_once::{Network, NetworkBuilder, Once, OnceReader, OnceWriter, TicketScope};

use super::wait::Polling;
pub use super::wait::within;

pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The secret of every [`testing::Cluster`].
pub const SECRET: &str = "the secret of every simulated cluster";
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time after which both ends notice that their connection is cut.
pub const IDLE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The simulated time that any one step may take while no fault is in its way.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(30);

pub fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Returns the address at which [`testing::Cluster`] starts voter `n`.
pub fn addr(n: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7400 + n as u16))
}

/// Returns the names and addresses of `count` voters.
pub fn voter_list(count: usize) -> Vec<(&'static str, String)> {
    (0..count)
        .map(|n| (NAMES[n], addr(n).to_string()))
        .collect()
}

/// Returns a builder for an in-memory voter, to which the test adds the voter list.
pub fn voter(net: &SimNet, name: &str) -> NetworkBuilder {
    exit_on_library_panic();
    Network::builder("test")
        .name(name)
        .secret(SECRET)
        .in_memory()
        .simulated(net)
}

pub struct Cluster {
    pub net: SimNet,
    pub voters: Vec<Network>,
}

impl Cluster {
    /// Starts `count` voters, and waits until all are connected and may vote.
    pub async fn start(seed: u64, count: usize) -> Self {
        exit_on_library_panic();
        exit_if_time_stalls();
        let net = SimNet::new(seed);
        let started = testing::Cluster::start_on(net.clone(), count);
        let started = within("the voters are ready", STEP_TIMEOUT, started).await;
        let voters = started.expect("the voters start").voters().to_vec();
        let this = Self { net, voters };
        this.all_connected().await;
        this
    }

    /// Starts an observer with an admin ticket from voter `n`, and waits until it is connected to
    /// all voters.
    pub async fn observer(&self, n: usize) -> Network {
        let ticket = self.voters[n].ticket_for(TicketScope::admin()).unwrap();
        let joined = Network::join_simulated(ticket, &self.net).await;
        let observer = joined.expect("a simulated observer joins");
        eventually("the observer is connected to all voters", || {
            observer.status().voters.iter().all(|voter| voter.linked)
        })
        .await;
        observer
    }

    /// Returns all voters, followed by a new observer.
    pub async fn with_observer(&self) -> Vec<Network> {
        let mut nodes = self.voters.clone();
        nodes.push(self.observer(0).await);
        nodes
    }

    /// Waits until all voters are connected to each other and may vote.
    pub async fn all_connected(&self) {
        eventually("all voters are connected and may vote", || {
            self.voters.iter().all(|node| {
                let status = node.status();
                status.waiting_for.is_empty() && status.voters.iter().all(|voter| voter.linked)
            })
        })
        .await;
    }

    /// Makes voter `leader` the Raft leader, by isolating each other leader until it is replaced.
    pub async fn elect(&self, leader: usize) {
        let wanted = self.voters[leader].node_id();
        loop {
            let current = self.leader().await;
            if current == wanted {
                return;
            }
            let is_leader = |node: &&Network| node.node_id() == current;
            let old = self.voters.iter().find(is_leader).expect("a voter leads");
            self.net.isolate(old.local_addr());
            let others = || self.voters.iter().filter(|node| node.node_id() != current);
            eventually("the others have another leader", || {
                others().all(|node| {
                    let leader = node.status().leader;
                    leader.is_some_and(|leader| leader != current)
                })
            })
            .await;
            self.heal().await;
        }
    }

    /// Waits until all voters report the same Raft leader, and returns it.
    pub async fn leader(&self) -> NodeId {
        let leaders = || -> BTreeSet<_> {
            self.voters
                .iter()
                .map(|node| node.status().leader)
                .collect()
        };
        eventually("all voters have one leader", || {
            leaders().len() == 1 && !leaders().contains(&None)
        })
        .await;
        leaders().pop_first().flatten().expect("a leader")
    }

    /// Heals all partitions, and waits until the voters have reconnected.
    pub async fn heal(&self) {
        self.net.heal_all();
        self.all_connected().await;
    }

    /// Cuts voters `a` and `b` from each other, both ways.
    pub fn cut(&self, a: usize, b: usize) {
        self.net.cut(addr(a), addr(b));
    }

    /// Cuts every node in `some` from every one in `others`.
    pub fn partition(&self, some: &[&Network], others: &[&Network]) {
        for one in some {
            for other in others {
                self.net.cut(one.local_addr(), other.local_addr());
            }
        }
    }

    /// Returns the status of voter `b` as voter `a` reports it.
    pub fn voter_status(&self, a: usize, b: usize) -> VoterStatus {
        voter_status(&self.voters[a], NAMES[b])
    }

    /// Waits until voters `a` and `b` both report that they are disconnected.
    pub async fn disconnected(&self, a: usize, b: usize) {
        eventually("both ends noticed the cut", || {
            !self.voter_status(a, b).linked && !self.voter_status(b, a).linked
        })
        .await;
    }

    pub async fn shutdown(&self) {
        for node in &self.voters {
            node.shutdown().await;
        }
    }
}

/// Returns the status of voter `name` as `node` reports it.
pub fn voter_status(node: &Network, name: &str) -> VoterStatus {
    let voters = node.status().voters;
    let voter = voters.into_iter().find(|voter| voter.name == name);
    voter.expect("a voter in the voter list")
}

/// Opens the cell `id` on every node.
pub fn writers(nodes: &[Network], id: &str) -> Vec<OnceWriter<u32>> {
    nodes.iter().map(|node| Once::writer(node, id)).collect()
}

pub fn readers(nodes: &[Network], id: &str) -> Vec<OnceReader<u32>> {
    nodes
        .iter()
        .map(|node| OnceReader::reader(node, id))
        .collect()
}

/// Waits until the cell is online on all of these.
pub async fn all_online<const W: bool>(cells: &[Once<u32, W>]) {
    for (n, cell) in cells.iter().enumerate() {
        within(
            &format!("handle {n} is online"),
            STEP_TIMEOUT,
            cell.when().online(),
        )
        .await;
    }
}

/// Waits until all handles have the same decision, and returns its value.
pub async fn agreed_value<const W: bool>(cells: &[Once<u32, W>]) -> u32 {
    let mut values = Vec::new();
    for (n, cell) in cells.iter().enumerate() {
        let what = format!("handle {n} learns the value");
        values.push(
            within(&what, STEP_TIMEOUT, cell.await_value())
                .await
                .expect("a value"),
        );
    }
    assert!(
        values.iter().all(|value| *value == values[0]),
        "one value: {values:?}"
    );
    let decisions: Vec<_> = cells
        .iter()
        .map(|cell| cell.decision().expect("decided"))
        .collect();
    for decision in &decisions {
        assert_eq!(
            (decision.winner, decision.version),
            (decisions[0].winner, decisions[0].version),
            "one decision"
        );
    }
    values[0]
}

/// Waits until `check` succeeds, for at most [`STEP_TIMEOUT`] of simulated time.
pub async fn eventually(what: &str, check: impl FnMut() -> bool) {
    let polling = Polling {
        interval: ms(5),
        timeout: STEP_TIMEOUT,
    };
    polling.until_async(what, check).await;
}

/// Runs `test` once for each seed, as [`run_seeded`] does.
pub fn for_seeds<Fut>(seeds: impl IntoIterator<Item = u64>, test: impl Fn(u64) -> Fut)
where
    Fut: Future<Output = ()>,
{
    for seed in seeds {
        run_seeded(seed, test(seed));
    }
}

/// Runs `test` on a new runtime in paused time, and names the seed if it panics.
///
/// The seed fixes tokio's own random choices, such as the order in which `select!` polls its
/// branches. `#[tokio::test]` takes no seed, so a test that compares rates needs this instead.
pub fn run_seeded<T>(seed: u64, test: impl Future<Output = T>) -> T {
    struct SeedReporter(u64);
    impl Drop for SeedReporter {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("seed {} failed", self.0);
            }
        }
    }
    let _reporter = SeedReporter(seed);

    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true);
    #[cfg(tokio_unstable)]
    runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));

    runtime.build().expect("a runtime").block_on(test)
}

/// Exits the test process if a task of the library panics. No test awaits those tasks, so even a
/// violation of agreement would otherwise go unnoticed.
fn exit_on_library_panic() {
    static HOOK: Hook = Hook::new();
    HOOK.call_once(|| {
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic: &PanicHookInfo<'_>| {
            default_hook(panic);
            let is_in_test = panic
                .location()
                .is_some_and(|at| at.file().contains("tests/"));
            if !is_in_test {
                // The output of `eprintln!` is captured, and would be lost with the process.
                let test = test_name();
                let _ = writeln!(std::io::stderr(), "the library panicked in {test}: {panic}");
                std::process::exit(101);
            }
        }));
    });
}

/// Exits the test process if simulated time has not advanced for a real minute. A busy loop in the
/// library stops the paused clock, so that no timeout would end the test.
fn exit_if_time_stalls() {
    let ticks = Arc::new(AtomicU64::new(0));
    let (watched, test): (Weak<AtomicU64>, _) = (Arc::downgrade(&ticks), test_name());
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            ticks.fetch_add(1, Ordering::Relaxed);
        }
    });
    std::thread::spawn(move || {
        let (mut last, mut stalled_secs) = (0, 0);
        while let Some(ticks) = watched.upgrade() {
            let now = ticks.load(Ordering::Relaxed);
            drop(ticks);
            stalled_secs = if now == last { stalled_secs + 1 } else { 0 };
            last = now;
            if stalled_secs == 60 {
                let _ = writeln!(std::io::stderr(), "simulated time has stalled in {test}");
                std::process::exit(101);
            }
            std::thread::sleep(Duration::from_secs(1));
        }
    });
}

fn test_name() -> String {
    std::thread::current().name().unwrap_or("a test").to_owned()
}
