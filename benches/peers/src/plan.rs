//! The sizes of the workloads. Everything is bounded in count and in time.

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

/// An open-loop load that runs for a number of reporting intervals.
#[derive(Debug, Clone, Copy)]
pub struct Steady {
    pub intervals: u32,
    pub interval: Duration,
    pub claims_per_second: u32,
    pub ttl: Duration,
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
    /// Cells opened sequentially in a round.
    pub opened_singly: u64,
    /// Cells opened concurrently in a round.
    pub opened_concurrently: u64,
    /// These are smaller, because a mosaik cell takes seconds to open and more than a MiB.
    pub mosaik_rounds: usize,
    pub mosaik_cells: u64,
    /// The number of cells or keys in `idle`.
    pub stored: u64,
    /// The number of cells in `many`, and of map entries in `slots` and `burst`.
    pub many_cells: u64,
    pub many_slots: u64,
    /// The wait before measuring an idle cluster, which takes a snapshot after 10 s without writes.
    pub settle: Duration,
    /// The window over which idle CPU use is measured.
    pub watch: Duration,
    /// Leaders killed.
    pub kills: usize,
    /// Reads in a measurement.
    pub reads: u64,
    /// The cell counts at which `footprint` measures, ascending.
    pub sizes: Vec<u64>,
    pub steady: Steady,
    /// How long each overload lasts.
    pub overload: Duration,
    /// The calls that one node starts together.
    pub concurrent_calls: u64,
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
            opened_singly: 50,
            opened_concurrently: 1_000,
            mosaik_rounds: 3,
            mosaik_cells: 100,
            stored: 20_000,
            many_cells: 100_000,
            many_slots: 100_000,
            settle: Duration::from_secs(15),
            watch: Duration::from_secs(10),
            kills: 5,
            reads: 20_000_000,
            sizes: vec![20_000, 100_000],
            overload: Duration::from_secs(30),
            concurrent_calls: 10_000,
            steady: Steady {
                intervals: 20,
                interval: Duration::from_secs(60),
                claims_per_second: 2_000,
                ttl: Duration::from_secs(60),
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
            opened_singly: 5,
            opened_concurrently: 50,
            mosaik_rounds: 1,
            mosaik_cells: 5,
            stored: 500,
            many_cells: 2_000,
            many_slots: 2_000,
            settle: Duration::from_secs(1),
            watch: Duration::from_secs(1),
            kills: 1,
            reads: 1_000_000,
            sizes: vec![200, 500],
            overload: Duration::from_millis(500),
            concurrent_calls: 100,
            steady: Steady {
                intervals: 7,
                interval: Duration::from_secs(1),
                claims_per_second: 50,
                ttl: Duration::from_secs(2),
            },
            ..Self::full()
        }
    }
}
