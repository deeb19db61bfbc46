//! One run of a cluster: rounds of faults while clients work, then the checks of their history.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::{Duration, Instant};

use raft_once::testing::{Checked, History};
use rustix::process::{Pid, Signal, kill_process};

use super::client::{UNEXPECTED, now_ns};
use super::fault::{Deck, Fault, Kind};
use super::lab::{Lab, NAMES};
use super::leases;
use super::linearizability::check_linearizable;
use crate::support::process::{Node, Reply};
use crate::support::wait::until;

/// Clients of all processes together.
const CLIENTS: usize = 12;

/// A value that nearly fills a segment.
const FILL_BYTES: usize = 100 * 1024;

/// Without a bound, a slow machine would queue these writes for minutes ahead of other commands.
const PENDING_FILLS_MAX: usize = 8;

/// A voter makes more disk changes than this during bootstrap, even if it is alone.
const BOOTSTRAP_CHANGES: u64 = 20;

/// The counts of a run that passed its checks.
pub struct Seen {
    pub checked: Checked,
    /// The number of cells that the second checker verified.
    pub cells: usize,
    /// How many holders of leases there were.
    pub holders: usize,
}

pub struct Run {
    // In this order: the processes end before their namespaces and directories go.
    nodes: Vec<Node>,
    lab: Lab,
    network: String,
    /// The nodes of an earlier release, if they take part.
    old: Option<PathBuf>,
    began_ns: u64,
    /// Processes that were started.
    pub processes: u32,
    /// Whether the process of each node is of the earlier release.
    is_old: Vec<bool>,
    /// Nodes that were started and are not ready yet.
    started: BTreeSet<usize>,
    /// How often all nodes were checked.
    checks: u32,
    /// Large values that were written.
    fills: u32,
    /// The writes of large values that have not ended yet.
    pending_fills: Vec<Receiver<Reply>>,
}

impl Run {
    /// Starts a cluster. Each voter aborts once during bootstrap.
    pub fn start(network: String, lab: Lab, old: Option<PathBuf>, deck: &mut Deck) -> Self {
        let mut run = Self {
            nodes: Vec::new(),
            is_old: vec![false; lab.nodes],
            lab,
            network,
            old,
            began_ns: now_ns(),
            processes: 0,
            started: BTreeSet::new(),
            checks: 0,
            fills: 0,
            pending_fills: Vec::new(),
        };
        for node in 0..run.lab.nodes {
            let changes = deck.bootstrap_changes(BOOTSTRAP_CHANGES);
            let process = run.spawn(node, (node < run.lab.voters).then_some(changes));
            run.nodes.push(process);
        }
        for node in 0..run.lab.voters {
            run.await_abort(node);
            run.restart(node);
        }
        run.check_progress();
        if run.old.is_some() {
            run.restart(0);
            run.check_progress();
        }
        run
    }

    /// Whether there are voters of both releases.
    pub fn is_mixed(&self) -> bool {
        let voters = &self.is_old[..self.lab.voters];
        voters.contains(&true) && voters.contains(&false)
    }

    /// `changes`: the process aborts after this many changes of the disk.
    fn spawn(&mut self, node: usize, changes: Option<u64>) -> Node {
        self.processes += 1;
        self.started.insert(node);
        let mut spec = self.lab.spec(&self.network, node);
        spec.abort_after_changes = changes;
        // The earlier release bootstraps the cluster, and each restart upgrades or rolls back.
        if self.old.is_some() {
            self.is_old[node] = self.checks == 0 || !self.is_old[node];
        }
        spec.program = self.old.clone().filter(|_| self.is_old[node]);
        let process = Node::spawn(&spec);
        // The node does this as soon as it has started.
        process.begin(&[
            "clients",
            &self.lab.history(self.processes).display().to_string(),
            &self.processes.to_string(),
            &self.began_ns.to_string(),
            &(CLIENTS / self.lab.nodes).to_string(),
            &self.lab.leases(self.processes).display().to_string(),
        ]);
        process
    }

    /// SIGKILL.
    fn kill(&self, node: usize) {
        self.nodes[node].kill();
        let log = self.nodes[node].log();
        // A process that has already exited would otherwise pass for the victim of this kill.
        assert!(!log.contains(UNEXPECTED), "{log}");
    }

    /// Starts a node again. If its process still runs, it is killed.
    fn restart(&mut self, node: usize) {
        self.kill(node);
        self.nodes[node] = self.spawn(node, None);
    }

    pub fn round(&mut self, round: usize, deck: &mut Deck) {
        let (faults, hold) = deck.round(self.lab.voters, self.lab.nodes);
        let names: Vec<_> = faults.iter().map(ToString::to_string).collect();
        print!("round {round}: {}", names.join(", "));
        let began = Instant::now();
        for fault in &faults {
            self.begin(fault);
        }
        std::thread::sleep(hold);
        for fault in &faults {
            self.await_effect(fault);
        }
        // The last one first: a process that is paused cannot open its connections again.
        for fault in faults.iter().rev() {
            self.heal(fault);
        }
        let healed = Instant::now();
        self.check_progress();
        let (all, healed) = (began.elapsed().as_millis(), healed.elapsed().as_millis());
        println!(": {all} ms, {healed} ms of them until all nodes worked again");
    }

    /// Checks that all nodes are connected, that each one can write a new cell, and that all nodes
    /// learn the values by waiting.
    fn check_progress(&mut self) {
        for node in std::mem::take(&mut self.started) {
            self.nodes[node].ready();
        }
        for node in &self.nodes {
            node.linked_to(&NAMES[..self.lab.voters]);
        }
        self.checks += 1;
        let cell_of = |writer: usize| format!("check-{}-{writer}", self.checks);
        let mut waits = Vec::new();
        for writer in 0..self.nodes.len() {
            let words = ["wait", &cell_of(writer)];
            let all = self.nodes.iter();
            waits.extend(all.map(|node| (writer, node, node.begin(&words))));
        }
        for (writer, node) in self.nodes.iter().enumerate() {
            let words = ["write", &cell_of(writer), &writer.to_string()];
            assert_eq!(node.call_until_confirmed(&words)[0], "ok");
        }
        for (writer, node, wait) in waits {
            let reply = node.receive("wait", &wait).expect("no process dies now");
            assert_eq!(reply, ["some", &writer.to_string()]);
        }
    }

    fn begin(&mut self, fault: &Fault) {
        let node = fault.nodes[0];
        match fault.kind {
            Kind::Kill | Kind::KillAll | Kind::Move => {
                fault.nodes.iter().for_each(|node| self.kill(*node));
            }
            Kind::Restart => drop(self.nodes[node].begin(&["shutdown"])),
            Kind::Abort => {
                self.kill(node);
                self.nodes[node] = self.spawn(node, Some(fault.changes));
            }
            Kind::Pause => self.signal(node, Signal::STOP),
            Kind::Partition | Kind::PartitionOneWay | Kind::Isolate | Kind::Split => {
                self.set_partitioned(fault, true);
            }
            Kind::Renumber => self.lab.renumber(node),
            Kind::FillDisk => self.lab.fill_disk(node),
        }
    }

    fn await_effect(&mut self, fault: &Fault) {
        let node = fault.nodes[0];
        match fault.kind {
            Kind::Kill | Kind::KillAll | Kind::Move | Kind::Renumber => {}
            // The second shutdown returns when the first one is done.
            Kind::Restart => assert_eq!(self.nodes[node].call(&["shutdown"]), ["done"]),
            Kind::Abort => self.await_abort(node),
            Kind::Pause => {
                let pid = self.nodes[node].pid();
                until(format!("process {pid} stops"), || state(pid) == Some('T'));
            }
            Kind::Partition | Kind::PartitionOneWay | Kind::Isolate | Kind::Split => {
                for (from, to) in self.blocked_pairs(fault) {
                    // A node reports only its connections to voters.
                    let (node, voter) = if from < self.lab.voters {
                        (to, from)
                    } else {
                        (from, to)
                    };
                    if voter < self.lab.voters && fault.nodes.contains(&node) {
                        self.await_loss(node, voter);
                    }
                }
            }
            Kind::FillDisk => {
                let mut failure = String::new();
                until(format!("{} has no space", self.lab.name(node)), || {
                    self.write_large_value(node);
                    failure = self.nodes[node].status().failure;
                    !failure.is_empty()
                });
                assert!(failure.contains("No space left"), "{failure}");
            }
        }
    }

    fn heal(&mut self, fault: &Fault) {
        let node = fault.nodes[0];
        match fault.kind {
            Kind::Kill | Kind::KillAll | Kind::Restart | Kind::Abort => {
                for node in &fault.nodes {
                    self.restart(*node);
                }
            }
            Kind::Pause => self.signal(node, Signal::CONT),
            Kind::Partition | Kind::PartitionOneWay | Kind::Isolate | Kind::Split => {
                self.set_partitioned(fault, false);
            }
            Kind::Move => {
                self.lab.renumber(node);
                self.restart(node);
            }
            Kind::Renumber => {}
            Kind::FillDisk => {
                self.restart(node);
                if let Err(error) = self.nodes[node].try_ready() {
                    assert!(error.contains("No space left"), "{error}");
                }
                self.kill(node);
                self.lab.empty_disk(node);
                self.restart(node);
            }
        }
    }

    fn signal(&self, node: usize, signal: Signal) {
        let pid = Pid::from_raw(self.nodes[node].pid() as i32).expect("no process is 0");
        kill_process(pid, signal).expect("the process is our child");
    }

    fn await_abort(&mut self, node: usize) {
        let mut ended = None;
        until(format!("{} aborts", self.lab.name(node)), || {
            self.write_large_value(node);
            ended = self.nodes[node].ended();
            ended.is_some()
        });
        let signal = ended.and_then(|ended| ended.signal());
        let log = self.nodes[node].log();
        assert_eq!(signal, Some(Signal::ABORT.as_raw()), "{ended:?}: {log}");
    }

    /// Waits until a node has no connection to a voter.
    fn await_loss(&self, node: usize, voter: usize) {
        let (name, voter) = (self.lab.name(node), NAMES[voter]);
        until(format!("{name} loses {voter}"), || {
            !self.nodes[node].status().voters[voter].0
        });
    }

    /// Another voter than `node` writes a large value, whatever comes of it.
    fn write_large_value(&mut self, node: usize) {
        let is_pending = |reply: &Receiver<Reply>| reply.try_recv() == Err(TryRecvError::Empty);
        self.pending_fills.retain(is_pending);
        if self.pending_fills.len() >= PENDING_FILLS_MAX {
            return;
        }

        self.fills += 1;
        let cell = format!("fill-{}", self.fills);
        let writer = &self.nodes[(node + 1) % self.lab.voters];
        let written = writer.begin(&["fill", &cell, &FILL_BYTES.to_string()]);
        if written.recv_timeout(Duration::from_millis(50)).is_err() {
            self.pending_fills.push(written);
        }
    }

    /// Returns the pairs of a sender and a receiver between which packets are dropped.
    fn blocked_pairs(&self, fault: &Fault) -> Vec<(usize, usize)> {
        if fault.kind == Kind::PartitionOneWay {
            return vec![(fault.nodes[0], fault.nodes[1])];
        }
        let others: Vec<usize> = match fault.kind {
            Kind::Partition => vec![fault.nodes[1]],
            _ => (0..self.lab.nodes)
                .filter(|node| !fault.nodes.contains(node))
                .collect(),
        };
        let side = match fault.kind {
            Kind::Partition => &fault.nodes[..1],
            _ => &fault.nodes[..],
        };
        let pairs = side
            .iter()
            .flat_map(|one| others.iter().map(|two| (*one, *two)));
        pairs
            .flat_map(|(one, two)| [(one, two), (two, one)])
            .collect()
    }

    fn set_partitioned(&self, fault: &Fault, is_partitioned: bool) {
        for (from, to) in self.blocked_pairs(fault) {
            if self.lab.has_namespaces() {
                self.lab.set_partitioned(from, to, is_partitioned);
                continue;
            }
            // Nodes know voters by name alone.
            let (node, voter) = if from < self.lab.voters {
                (to, from)
            } else {
                (from, to)
            };
            if voter < self.lab.voters {
                let reply =
                    self.nodes[node].call(&["refuse", NAMES[voter], &is_partitioned.to_string()]);
                assert_eq!(reply, ["ok"]);
            }
        }
    }

    /// Reads every cell on every node once more, and then checks the whole history.
    pub fn end(self) -> Seen {
        let reads: Vec<Receiver<Reply>> = self
            .nodes
            .iter()
            .map(|node| node.begin(&["look"]))
            .collect();
        for (node, read) in self.nodes.iter().zip(&reads) {
            let reply = node.receive("look", read).expect("no process dies now");
            assert_eq!(reply, ["ok"]);
        }
        (0..self.lab.nodes).for_each(|node| self.kill(node));
        let lines = self.lab.files_in("history").concat();
        let history = History::from_lines(&lines).expect("clients write good lines");
        let checked = history.check();
        let checked =
            checked.unwrap_or_else(|violation| fail_with_history(&lines, &violation.to_string()));
        let cells = check_linearizable(&history)
            .unwrap_or_else(|violation| fail_with_history(&lines, &violation));
        let files = self.lab.files_in("leases");
        let holders = leases::check(&files)
            .unwrap_or_else(|violation| fail_with_history(&files.join("\n"), &violation));
        Seen {
            checked,
            cells,
            holders,
        }
    }
}

/// Saves the history that shows a violated guarantee, and fails the test.
fn fail_with_history(lines: &str, violation: &str) -> ! {
    let name = format!("raft-once-history-{}.txt", std::process::id());
    let kept = std::env::temp_dir().join(name);
    std::fs::write(&kept, lines).expect("there is space for a history");
    panic!("{violation}\nthe history is in {}", kept.display())
}

/// Returns the state of a process from `/proc`, where `T` means stopped.
fn state(pid: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit(") ").next()?.chars().next()
}
