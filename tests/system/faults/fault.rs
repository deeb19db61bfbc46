//! What a round does to which nodes, drawn from the seed.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// SIGKILL of one node.
    Kill,
    /// SIGKILL of every voter.
    KillAll,
    /// A graceful shutdown and a restart.
    Restart,
    /// A voter that restarts and aborts at one of its changes of the disk.
    Abort,
    /// SIGSTOP, and later SIGCONT.
    Pause,
    /// A partition between two nodes.
    Partition,
    /// Packets from the first node to the second are dropped.
    PartitionOneWay,
    /// A partition between one node and all others.
    Isolate,
    /// A partition into two sides, one of which has no quorum.
    Split,
    /// A voter that is killed and restarts at another address.
    Move,
    /// A running node that gets another address.
    Renumber,
    /// A voter without space on its disk.
    FillDisk,
}

use Kind::*;

/// One deck: the faults of the ordinary run.
pub const DECK: [Kind; 16] = [
    Kill,
    Kill,
    KillAll,
    Restart,
    Abort,
    Abort,
    Abort,
    Abort,
    Pause,
    Partition,
    PartitionOneWay,
    Isolate,
    Split,
    Move,
    Renumber,
    FillDisk,
];

/// A round lasts about so long before it is healed.
const HOLD_MS: (f64, f64) = (50.0, 4_000.0);

/// A process aborts after this many changes of the disk, at most.
const CHANGES_MAX: f64 = 1_000.0;

#[derive(Debug, Clone)]
pub struct Fault {
    pub kind: Kind,
    /// The nodes that it changes. Nothing else is done to them meanwhile.
    pub nodes: Vec<usize>,
    /// For [`Kind::Abort`]: the changes of the disk before that.
    pub changes: u64,
}

impl Fault {
    /// Whether it takes effect only while another voter's writes commit.
    fn is_exclusive(&self) -> bool {
        matches!(self.kind, Abort | FillDisk)
    }

    fn clashes(&self, other: &Self) -> bool {
        let shared = self.nodes.iter().any(|node| other.nodes.contains(node));
        self.is_exclusive() || other.is_exclusive() || shared
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.kind, self.nodes)?;
        match self.kind {
            Abort => write!(f, " after {} changes", self.changes),
            _ => Ok(()),
        }
    }
}

/// Deals faults; the same ones for the same seed.
pub struct Deck {
    random: StdRng,
    kinds: Vec<Kind>,
    left: Vec<Kind>,
    /// How often each fault was dealt.
    pub dealt: BTreeMap<Kind, usize>,
}

impl Deck {
    pub fn new(seed: u64, kinds: &[Kind]) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            kinds: kinds.to_vec(),
            left: Vec::new(),
            dealt: BTreeMap::new(),
        }
    }

    /// The faults of one round, and how long they last.
    pub fn round(&mut self, voters: usize, nodes: usize) -> (Vec<Fault>, Duration) {
        if self.left.is_empty() {
            self.left = self.kinds.clone();
            self.left.shuffle(&mut self.random);
        }
        let kind = self.left.pop().expect("a deck has faults");
        let mut faults = vec![self.fault(kind, voters, nodes)];
        let kind = [Kill, Pause, Partition][self.random.random_range(0..3)];
        let second = self.fault(kind, voters, nodes);
        if self.random.random_bool(0.3) && !faults[0].clashes(&second) {
            faults.push(second);
        }
        for fault in &faults {
            *self.dealt.entry(fault.kind).or_default() += 1;
        }
        // Mostly short.
        let long = self.random.random::<f64>().powi(2);
        let ms = HOLD_MS.0 * (HOLD_MS.1 / HOLD_MS.0).powf(long);
        (faults, Duration::from_millis(ms as u64))
    }

    fn fault(&mut self, kind: Kind, voters: usize, nodes: usize) -> Fault {
        let any = self.random.random_range(0..nodes);
        let voter = self.random.random_range(0..voters);
        let nodes = match kind {
            Kill | Restart | Pause | Isolate | Renumber => vec![any],
            Abort | Move | FillDisk => vec![voter],
            KillAll => (0..voters).collect(),
            Partition | PartitionOneWay => {
                let mut pair = [voter, (voter + self.random.random_range(1..nodes)) % nodes];
                pair.shuffle(&mut self.random);
                pair.into()
            }
            Split => {
                let mut side: Vec<_> = (0..voters).collect();
                side.shuffle(&mut self.random);
                side.truncate(self.random.random_range(1..=voters / 2));
                side.extend((voters..nodes).filter(|_| self.random.random()));
                side
            }
        };
        let changes = CHANGES_MAX.powf(self.random.random()) as u64;
        Fault {
            kind,
            nodes,
            changes,
        }
    }

    /// Draws the number of disk changes, up to `most`, after which a process aborts during
    /// bootstrap.
    pub fn bootstrap_changes(&mut self, most: u64) -> u64 {
        self.random.random_range(0..=most)
    }
}
