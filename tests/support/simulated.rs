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

use raft_once::testing::{self, SimNet};
use raft_once::{
    Network, NetworkBuilder, NodeId, Once, OnceReader, OnceWriter, TicketScope, VoterStatus,
};

use super::wait::Polling;
pub use super::wait::within;

pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The secret of every [`testing::Cluster`].
pub const SECRET: &str = "the secret of every simulated cluster";
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// A cut link is noticed after 1.5 s.
pub const SILENCE: Duration = Duration::from_millis(1_500);

/// What any single thing may take when nothing stands in its way, in simulated time.
pub const PATIENCE: Duration = Duration::from_secs(30);

pub fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Returns the address at which [`testing::Cluster`] starts voter `n`.
pub fn addr(n: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7400 + n as u16))
}

/// The names and addresses of `count` voters.
pub fn voter_list(count: usize) -> Vec<(&'static str, String)> {
    (0..count)
        .map(|n| (NAMES[n], addr(n).to_string()))
        .collect()
}

/// Voter `name` on `net`, to be finished by the test: the list of voters is missing.
pub fn voter(net: &SimNet, name: &str) -> NetworkBuilder {
    fail_on_panics_of_the_library();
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
    /// `count` voters that are all linked and may vote.
    pub async fn start(seed: u64, count: usize) -> Self {
        fail_on_panics_of_the_library();
        end_if_time_stands_still();
        let net = SimNet::new(seed);
        let started = testing::Cluster::start_on(net.clone(), count);
        let started = within("the voters are ready", PATIENCE, started).await;
        let voters = started.expect("the voters start").voters().to_vec();
        let this = Self { net, voters };
        this.all_linked().await;
        this
    }

    /// An observer that joined by a ticket of voter `n`, may do everything, and is linked to all
    /// voters.
    pub async fn observer(&self, n: usize) -> Network {
        let ticket = self.voters[n].ticket_for(TicketScope::admin()).unwrap();
        let joined = Network::join_simulated(ticket, &self.net).await;
        let observer = joined.expect("a simulated observer joins");
        eventually("the observer is linked to all voters", || {
            observer.status().voters.iter().all(|voter| voter.linked)
        })
        .await;
        observer
    }

    /// All voters and a new observer, the last one.
    pub async fn and_observer(&self) -> Vec<Network> {
        let mut nodes = self.voters.clone();
        nodes.push(self.observer(0).await);
        nodes
    }

    /// All voters are linked with each other, and may vote.
    pub async fn all_linked(&self) {
        eventually("all voters are linked and may vote", || {
            self.voters.iter().all(|node| {
                let status = node.status();
                status.waiting_for.is_empty() && status.voters.iter().all(|voter| voter.linked)
            })
        })
        .await;
    }

    /// Makes voter `leader` lead: another leader is cut off until the rest elects a new one.
    pub async fn led_by(&self, leader: usize) {
        let wanted = self.voters[leader].node_id();
        loop {
            let leads = self.one_leader().await;
            if leads == wanted {
                return;
            }
            let leads = |node: &&Network| node.node_id() == leads;
            let leads = self.voters.iter().find(leads).expect("a voter leads");
            self.net.isolate(leads.local_addr());
            let others = || {
                self.voters
                    .iter()
                    .filter(|node| node.node_id() != leads.node_id())
            };
            eventually("the others have another leader", || {
                others().all(|node| {
                    let leader = node.status().leader;
                    leader.is_some_and(|leader| leader != leads.node_id())
                })
            })
            .await;
            self.heal().await;
        }
    }

    /// The leader, as soon as all voters name the same one.
    pub async fn one_leader(&self) -> NodeId {
        let named = || -> BTreeSet<_> {
            self.voters
                .iter()
                .map(|node| node.status().leader)
                .collect()
        };
        eventually("all voters have one leader", || {
            named().len() == 1 && !named().contains(&None)
        })
        .await;
        named().pop_first().flatten().expect("a leader")
    }

    /// Mends everything and waits until all voters have noticed.
    pub async fn heal(&self) {
        self.net.heal_all();
        self.all_linked().await;
    }

    /// Cuts voters `a` and `b` from each other, both ways.
    pub fn cut(&self, a: usize, b: usize) {
        self.net.cut(addr(a), addr(b));
    }

    /// Cuts every node in `some` from every one in `others`.
    pub fn cut_between(&self, some: &[&Network], others: &[&Network]) {
        for one in some {
            for other in others {
                self.net.cut(one.local_addr(), other.local_addr());
            }
        }
    }

    /// What voter `a` says of voter `b`.
    pub fn seen(&self, a: usize, b: usize) -> VoterStatus {
        seen(&self.voters[a], NAMES[b])
    }

    /// Voters `a` and `b` have both noticed that they are cut from each other.
    pub async fn noticed(&self, a: usize, b: usize) {
        eventually("both ends noticed the cut", || {
            !self.seen(a, b).linked && !self.seen(b, a).linked
        })
        .await;
    }

    pub async fn shutdown(&self) {
        for node in &self.voters {
            node.shutdown().await;
        }
    }
}

/// What `node` says of the voter called `name`.
pub fn seen(node: &Network, name: &str) -> VoterStatus {
    let voters = node.status().voters;
    let voter = voters.into_iter().find(|voter| voter.name == name);
    voter.expect("a voter of the voter_list")
}

/// A handle of the cell `id` on every node.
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
            PATIENCE,
            cell.when().online(),
        )
        .await;
    }
}

/// Waits until the cell is decided on all of these, and returns the value, which is one.
pub async fn agreed<const W: bool>(cells: &[Once<u32, W>]) -> u32 {
    let mut values = Vec::new();
    for (n, cell) in cells.iter().enumerate() {
        let what = format!("handle {n} learns the value");
        values.push(
            within(&what, PATIENCE, cell.await_value())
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

/// Waits until `check` succeeds, for at most [`PATIENCE`] of simulated time.
pub async fn eventually(what: &str, check: impl FnMut() -> bool) {
    let polling = Polling {
        interval: ms(5),
        timeout: PATIENCE,
    };
    polling.until_async(what, check).await;
}

/// Runs `test` once for each seed, each time on a new runtime in paused time, and names the seed
/// of a run that panics.
pub fn for_seeds<Fut>(seeds: impl IntoIterator<Item = u64>, test: impl Fn(u64) -> Fut)
where
    Fut: Future<Output = ()>,
{
    struct Named(u64);
    impl Drop for Named {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("seed {} failed", self.0);
            }
        }
    }
    for seed in seeds {
        let _named = Named(seed);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .expect("a runtime");
        runtime.block_on(test(seed));
    }
}

/// A panic in a task of the library is nobody's result and would pass unseen, above all the one
/// that says "agreement broken". It ends the test process instead.
fn fail_on_panics_of_the_library() {
    static HOOK: Hook = Hook::new();
    HOOK.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic: &PanicHookInfo<'_>| {
            usual(panic);
            let of_a_test = panic
                .location()
                .is_some_and(|at| at.file().contains("tests/"));
            if !of_a_test {
                // Not by `eprintln!`, whose output is held back and would be lost with the process.
                let test = test_name();
                let _ = writeln!(std::io::stderr(), "the library panicked in {test}: {panic}");
                std::process::exit(101);
            }
        }));
    });
}

/// A task of the library that spins without ever waiting stops the simulated clock, so that no
/// deadline comes. It ends the test process, instead of hanging it, when nothing else of this
/// test was run for a minute.
fn end_if_time_stands_still() {
    let beats = Arc::new(AtomicU64::new(0));
    let (watched, test): (Weak<AtomicU64>, _) = (Arc::downgrade(&beats), test_name());
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            beats.fetch_add(1, Ordering::Relaxed);
        }
    });
    std::thread::spawn(move || {
        let (mut last, mut still) = (0, 0);
        while let Some(beats) = watched.upgrade() {
            let now = beats.load(Ordering::Relaxed);
            drop(beats);
            still = if now == last { still + 1 } else { 0 };
            last = now;
            if still == 60 {
                let _ = writeln!(std::io::stderr(), "simulated time stands still in {test}");
                std::process::exit(101);
            }
            std::thread::sleep(Duration::from_secs(1));
        }
    });
}

fn test_name() -> String {
    std::thread::current().name().unwrap_or("a test").to_owned()
}
