//! Voters are killed with SIGKILL while clients claim cells. Afterward, every node has every
//! acknowledged value at the acknowledged version.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::support::process::{Cluster, Node, Reply, seed};
use crate::support::wait::until;

/// The clients claim at least this many cells.
const CELLS_MIN: usize = 60;

/// A cell's decision as it was acknowledged to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Decision {
    value: String,
    version: u64,
}

/// All acknowledged decisions, by cell.
#[derive(Default)]
struct Ledger {
    cells: Mutex<BTreeMap<String, Decision>>,
    /// The claims that were acknowledged as winners.
    won: Mutex<BTreeMap<String, String>>,
}

impl Ledger {
    /// Records a response, which must not contradict an earlier one.
    fn record(&self, cell: &str, proposed: &str, reply: &Reply) {
        let version = reply[1].parse().expect("a version");
        let value = match reply[0].as_str() {
            "won" => {
                let before = self
                    .won
                    .lock()
                    .unwrap()
                    .insert(cell.into(), proposed.into());
                assert_eq!(before, None, "{cell}: two claims won");
                proposed.to_string()
            }
            "lost" => {
                assert_eq!(reply[3], proposed, "{cell}: a lost claim returns its value");
                assert_ne!(reply[2], proposed, "{cell}: lost to itself");
                reply[2].clone()
            }
            other => panic!("{cell}: {other} {reply:?}"),
        };
        let acknowledged = Decision { value, version };
        let mut cells = self.cells.lock().unwrap();
        let known = cells
            .entry(cell.into())
            .or_insert_with(|| acknowledged.clone());
        assert_eq!(
            *known, acknowledged,
            "{cell}: two clients received different decisions"
        );
    }

    fn len(&self) -> usize {
        self.cells.lock().unwrap().len()
    }

    /// Waits until `more` further cells are decided.
    fn wait_for_more(&self, more: usize) {
        let (before, started) = (self.len(), Instant::now());
        until(format!("{more} cells after the first {before}"), || {
            self.len() >= before + more
        });
        println!("{more} cells more after {:?}", started.elapsed());
    }

    /// Asserts that every node has the acknowledged decisions.
    fn check(&self, nodes: &[&Node]) {
        let cells = self.cells.lock().unwrap();
        println!("checking {} cells on {} nodes", cells.len(), nodes.len());
        for node in nodes {
            let requests = |command: &'static str| -> Vec<Vec<&str>> {
                cells
                    .keys()
                    .map(|cell| vec![command, cell.as_str()])
                    .collect()
            };
            let read = node.call_all(&requests("linear"));
            for ((cell, acknowledged), mut read) in cells.iter().zip(read) {
                if read[0] == "offline" {
                    read = node.linear(cell);
                }
                assert_eq!(
                    read,
                    ["some", &*acknowledged.value],
                    "{cell} on {}",
                    node.name
                );
            }
            for ((cell, acknowledged), decision) in
                cells.iter().zip(node.call_all(&requests("decision")))
            {
                let version = acknowledged.version.to_string();
                assert_eq!(
                    decision[..2],
                    ["some", &*version],
                    "{cell} on {}",
                    node.name
                );
            }
        }
    }
}

/// The terms that the voters have reported. A voter whose term regresses could vote twice in one
/// term.
#[derive(Default)]
struct Terms(BTreeMap<String, u64>);

impl Terms {
    fn record(&mut self, voter: &Node) {
        let (name, term) = (&voter.name, voter.status().term);
        let known = self.0.entry(name.clone()).or_default();
        assert!(
            term >= *known,
            "{name} was in term {known}, and is in {term} now"
        );
        *known = term;
    }
}

/// Claims the same cells through two clients until `stop` is set, and records every response.
fn claim_until_stopped(clients: [&Node; 2], ledger: &Ledger, stop: &AtomicBool, seed: u64) {
    let done = [const { AtomicUsize::new(0) }; 2];
    std::thread::scope(|scope| {
        for (at, client) in clients.into_iter().enumerate() {
            let done = &done;
            scope.spawn(move || {
                let mut rng = StdRng::seed_from_u64(seed ^ at as u64);
                let mut next = 0;
                while next < CELLS_MIN || !stop.load(Ordering::Relaxed) {
                    let (cell, value) = (format!("cell-{seed}-{next}"), format!("{at}:{next}"));
                    let reply = client.claim(&cell, &value);
                    ledger.record(&cell, &value, &reply);
                    done[at].fetch_add(1, Ordering::Relaxed);
                    next += 1;
                    // Spreads the claims over the crashes.
                    std::thread::sleep(Duration::from_millis(rng.random_range(0..40)));
                }
            });
        }
    });
    println!("the clients claimed {done:?} cells");
}

#[test]
fn any_one_voter_killed_at_any_moment_loses_nothing() {
    let seed = seed();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::new("one-by-one");
    cluster.start_all([0, 1, 2]);
    let clients = [cluster.observer(), cluster.observer()];
    let (ledger, stop) = (Ledger::default(), AtomicBool::new(false));
    let mut terms = Terms::default();
    std::thread::scope(|scope| {
        let claiming =
            scope.spawn(|| claim_until_stopped([&clients[0], &clients[1]], &ledger, &stop, seed));
        // Stops the clients even if an assertion below fails.
        let _stop = SetOnDrop(&stop);
        for _ in 0..6 {
            let victim = rng.random_range(0..3);
            ledger.wait_for_more(rng.random_range(3..12));
            std::thread::sleep(Duration::from_millis(rng.random_range(0..60)));
            terms.record(cluster.node(victim));
            println!("kill {victim} after {} cells", ledger.len());
            cluster.kill(victim);
            // The other two continue, whether or not they have noticed the crash.
            ledger.wait_for_more(rng.random_range(0..6));
            cluster.start_all([0, 1, 2]);
            terms.record(cluster.node(victim));
        }
        drop(_stop);
        claiming.join().expect("the clients contradict nothing");
    });
    for voter in cluster.up() {
        terms.record(voter);
    }
    let fresh = cluster.observer();
    ledger.check(&[cluster.node(0), cluster.node(1), cluster.node(2), &fresh]);
}

#[test]
fn voters_killed_together_lose_nothing_in_any_restart_order() {
    let seed = seed();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::new("all-at-once");
    cluster.start_all([0, 1, 2]);
    let clients = [cluster.observer(), cluster.observer()];
    let (ledger, stop) = (Ledger::default(), AtomicBool::new(false));
    let mut terms = Terms::default();
    std::thread::scope(|scope| {
        let claiming =
            scope.spawn(|| claim_until_stopped([&clients[0], &clients[1]], &ledger, &stop, seed));
        let _stop = SetOnDrop(&stop);
        for _ in 0..4 {
            ledger.wait_for_more(rng.random_range(3..12));
            std::thread::sleep(Duration::from_millis(rng.random_range(0..60)));
            for voter in cluster.up() {
                terms.record(voter);
            }
            println!("kill all after {} cells", ledger.len());
            for at in 0..3 {
                cluster.kill(at);
            }
            let mut order = [0, 1, 2];
            order.shuffle(&mut rng);
            for at in order {
                cluster.start(at);
                std::thread::sleep(Duration::from_millis(rng.random_range(0..400)));
            }
            cluster.start_all(order);
            for voter in cluster.up() {
                terms.record(voter);
            }
        }
        drop(_stop);
        claiming.join().expect("the clients contradict nothing");
    });
    let fresh = cluster.observer();
    ledger.check(&[cluster.node(0), cluster.node(1), cluster.node(2), &fresh]);

    // The clients have stopped, so after this crash all values come from the disks.
    for at in 0..3 {
        cluster.kill(at);
    }
    cluster.start_all([2, 0, 1]);
    ledger.check(&[cluster.node(0), cluster.node(1), cluster.node(2), &fresh]);

    // A write to a decided cell is still committed.
    let cells: Vec<String> = ledger.cells.lock().unwrap().keys().cloned().collect();
    for cell in &cells {
        let reply = clients[0].call_until_confirmed(&["write", cell, "too late"]);
        let acknowledged = ledger.cells.lock().unwrap()[cell].version;
        let version: u64 = reply[1].parse().expect("a version");
        assert!(
            version > acknowledged,
            "{cell}: version {version} after {acknowledged}"
        );
    }
    for voter in cluster.up() {
        terms.record(voter);
    }
    ledger.check(&[cluster.node(0), cluster.node(1), cluster.node(2), &fresh]);
}

/// With two of three voters killed, the survivor acknowledges nothing but still serves local reads.
#[test]
fn lone_survivor_acknowledges_nothing_and_reads_what_it_knows() {
    let mut cluster = Cluster::new("survivor");
    cluster.spec.write_timeout_ms = Some(1_000);
    cluster.start_all([0, 1, 2]);
    let survivor = 1;
    let won = cluster.node(survivor).claim("cell", "before");
    assert_eq!(won[0], "won", "{won:?}");
    cluster.kill(0);
    cluster.kill(2);
    let node = cluster.node(survivor);
    until("the survivor notices", || !node.status().is_connected);
    assert_eq!(node.call(&["read", "cell"]), ["some", "before"]);
    assert_eq!(node.call(&["write", "other", "mine"]), ["offline", "mine"]);
    assert_eq!(node.call(&["claim", "third", "mine"]), ["offline", "mine"]);
    cluster.start_all([2, 0, 1]);
    // The retry wins, because the claim has no rival.
    assert_eq!(cluster.node(survivor).claim("third", "mine")[0], "won");
    assert_eq!(cluster.node(0).linear("third"), ["some", "mine"]);
    assert_eq!(cluster.node(2).linear("cell"), ["some", "before"]);
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
