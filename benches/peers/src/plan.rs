//! The sizes of the workloads. Everything is bounded in count and in time.

use std::path::PathBuf;
use std::time::Duration;

/// The size of each value, unless a workload varies it.
pub const VALUE_BYTES: usize = 100;

/// More claims than any system completes in a turn.
pub const UNLIMITED: u64 = 10_000_000;

/// Returns random ASCII text, so that no system gains from compression.
pub fn value(bytes: usize) -> String {
    let mut text = vec![0_u8; bytes];
    rand::fill(&mut text[..]);
    for byte in &mut text {
        *byte = b'0' + *byte % 64;
    }
    String::from_utf8(text).expect("64 characters from '0' are ASCII")
}

/// Returns a key that counts up.
pub fn numbered_key(number: u64) -> String {
    format!("slot-{number}")
}

/// Returns 32 hex digits that are spread like an idempotency key and unique to `number`.
pub fn random_key(number: u64) -> String {
    // Multiplication by an odd number is a bijection.
    const ODD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
    format!("{:032x}", u128::from(number).wrapping_mul(ODD))
}

/// Returns a new random key with the form of a UUID.
pub fn uuid_key() -> String {
    let mut key = format!("{:032x}", rand::random::<u128>());
    [20, 16, 12, 8]
        .into_iter()
        .for_each(|at| key.insert(at, '-'));
    key
}

/// An open-loop load during a series of events.
#[derive(Debug, Clone)]
pub struct Tails {
    /// The sizes at which the rate of claims is measured, ascending. The events run at the last.
    pub entries: Vec<u64>,
    /// The entries that expire together.
    pub expiring: u64,
    pub writes_per_second: u32,
    /// How long a rate is measured, and the latency without an event.
    pub quiet: Duration,
    /// How long the load runs before and after each event.
    pub margin: Duration,
    /// How long a voter is down.
    pub downtime: Duration,
    /// The events to run, or none for all.
    pub events: Vec<String>,
    /// Where raft-once's cluster stays for the next run.
    pub keep: Option<PathBuf>,
}

impl Tails {
    pub fn has_event(&self, name: &str) -> bool {
        let cause = name.replace("voter-return", "voter-down");
        self.events.is_empty() || self.events.contains(&cause)
    }
}

/// Clients with one claim in flight each.
#[derive(Debug, Clone, Copy)]
pub struct ClientPool {
    pub clients: u64,
    pub value_bytes: usize,
}

const fn client_pool(clients: u64, value_bytes: usize) -> ClientPool {
    ClientPool {
        clients,
        value_bytes,
    }
}

#[derive(Debug, Clone)]
pub struct Plan {
    /// The number of turns per system. The report combines all of them.
    pub rounds: usize,
    /// A turn ends after `operations` or after `within`, whichever comes first.
    pub operations: u64,
    pub within: Duration,
    /// Replaces `operations` in the workloads that give each system the same time per turn.
    pub turn_operations: u64,
    /// The loads under which `claims` measures throughput.
    pub client_pools: [ClientPool; 3],
    /// The number of clients, unless a workload varies it.
    pub clients: u64,
    /// Operations before each measurement that are not counted.
    pub warm_up: u64,
    /// The wait before measuring an idle cluster, which takes a snapshot after 10 s without writes.
    pub settle: Duration,
    /// Leaders killed.
    pub kills: usize,
    /// The cell counts at which `footprint` measures, ascending.
    pub sizes: Vec<u64>,
    pub tails: Tails,
    /// How long each overload lasts.
    pub overload: Duration,
}

impl Plan {
    pub fn full() -> Self {
        Self {
            rounds: 5,
            operations: 5_000,
            within: Duration::from_millis(1_500),
            turn_operations: UNLIMITED,
            client_pools: [
                client_pool(64, VALUE_BYTES),
                client_pool(256, VALUE_BYTES),
                client_pool(64, 1024),
            ],
            clients: 64,
            warm_up: 50,
            settle: Duration::from_secs(15),
            kills: 5,
            sizes: vec![20_000, 100_000],
            overload: Duration::from_secs(30),
            tails: Tails {
                entries: vec![1_000_000],
                expiring: 1_000_000,
                writes_per_second: 1_000,
                quiet: Duration::from_secs(60),
                margin: Duration::from_secs(5),
                downtime: Duration::from_secs(600),
                events: Vec::new(),
                keep: None,
            },
        }
    }

    /// Returns the sizes of a smoke test, whose results mean little.
    pub fn quick() -> Self {
        Self {
            rounds: 2,
            operations: 200,
            within: Duration::from_millis(300),
            turn_operations: 500,
            warm_up: 5,
            settle: Duration::from_secs(1),
            kills: 1,
            sizes: vec![200, 500],
            overload: Duration::from_millis(500),
            tails: Tails {
                entries: vec![5_000],
                expiring: 2_000,
                writes_per_second: 50,
                quiet: Duration::from_millis(300),
                margin: Duration::from_millis(300),
                downtime: Duration::from_secs(1),
                ..Self::full().tails
            },
            ..Self::full()
        }
    }
}
