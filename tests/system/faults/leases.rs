//! Clients that hold leases on all nodes, and their check: no holder relies on a lease after one
//! with a greater fencing token has. A paused process is the hard case, because it resumes as if no
//! time had passed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::time::Duration;

use raft_once::lease::{Lease, Leases};
use raft_once::{Network, OnceError};

use super::client::now_ns;

/// Short, so that dead and paused holders are replaced during a run.
const TTL: Duration = Duration::from_secs(1);

/// Fewer than there are nodes, so that nodes wait for each other.
const NAMES: u32 = 2;

/// The longest that a lease is kept.
const KEEP_MS_MAX: u64 = 3_000;

/// How often a holder checks its lease.
const CHECK_INTERVAL_MS: u64 = 5;

/// Holds one lease at a time, and records when it relied on which.
pub async fn hold(network: Network, file: File) {
    let leases = Leases::new(&network, "faults").ttl(TTL);
    loop {
        let name = rand::random_range(0..NAMES);
        match leases.acquire(name.to_string()).await {
            Ok(lease) => rely(&lease, name, &file).await,
            Err(OnceError::Offline(_) | OnceError::Overloaded) => {}
            Err(OnceError::NetworkDown) => return,
            Err(error) => panic!("no fault explains this: {error}"),
        }
    }
}

/// A line says that the lease was held at some moment between two times.
async fn rely(lease: &Lease, name: u32, mut file: &File) {
    let until = now_ns() + rand::random_range(0..KEEP_MS_MAX) * 1_000_000;
    let token = lease.token().as_u64();
    while now_ns() < until {
        let from = now_ns();
        if !lease.is_held() {
            return;
        }
        let line = format!("{name} {token} {from} {}\n", now_ns());
        let written = file.write_all(line.as_bytes());
        written.expect("there is space for the history");
        tokio::time::sleep(Duration::from_millis(CHECK_INTERVAL_MS)).await;
    }
}

/// When a holder relied on its lease for certain.
#[derive(Debug, Clone, Copy)]
struct Relied {
    process: usize,
    /// Not later than this for the first time.
    first_ns: u64,
    /// Not earlier than this for the last time.
    last_ns: u64,
}

/// Checks the lines of each process, and returns how many holders there were.
pub fn check(files: &[impl AsRef<str>]) -> Result<usize, String> {
    let mut holders: BTreeMap<(u64, u64), Relied> = BTreeMap::new();
    for (process, file) in files.iter().enumerate() {
        for line in file.as_ref().lines() {
            let numbers = line.split(' ').map(str::parse::<u64>);
            let numbers: Result<Vec<_>, _> = numbers.collect();
            let Ok(&[name, token, from, to]) = numbers.as_deref() else {
                return Err(format!("this is no line of a holder: {line}"));
            };
            let relied = holders.entry((name, token)).or_insert(Relied {
                process,
                first_ns: to,
                last_ns: from,
            });
            if relied.process != process {
                return Err(format!("lease {name}: two processes held token {token}"));
            }
            relied.first_ns = relied.first_ns.min(to);
            relied.last_ns = relied.last_ns.max(from);
        }
    }
    // Every later holder, because the times of the next one may be too vague to show an overlap.
    for (&(name, token), relied) in &holders {
        for ((_, later_token), later) in holders.range((name, token + 1)..(name + 1, 0)) {
            if relied.last_ns > later.first_ns {
                return Err(format!(
                    "lease {name}: the holder of token {token} relied on it {} ms after that of \
                     token {later_token}",
                    (relied.last_ns - later.first_ns) / 1_000_000,
                ));
            }
        }
    }
    Ok(holders.len())
}

#[apply(test_case!)]
fn holder_that_relies_on_a_lost_lease_is_found() {
    let one_after_another = "0 5 10 11\n0 5 20 21\n1 6 15 16\n0 7 22 23\n";
    assert_eq!(check(&[one_after_another]), Ok(3));
    assert!(check(&["0 5 10 11\n0 7 15 16\n0 5 20 21\n"]).is_err());
    // A token that does not grow.
    assert!(check(&["0 7 10 11\n0 5 15 16\n"]).is_err());
    assert!(check(&["0 7 10 11\n", "0 7 15 16\n"]).is_err());
    // It may have been before the other one began.
    assert_eq!(check(&["0 5 10 30\n0 7 20 21\n"]), Ok(2));
    // The holder between them overlaps with neither for certain.
    assert!(check(&["0 5 20 21\n0 6 10 30\n0 7 15 16\n"]).is_err());
}
