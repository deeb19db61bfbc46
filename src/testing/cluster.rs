//! A cluster for users' tests: unmodified nodes on a simulated network and simulated disks.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::sim_cluster::{SimCluster, clock_from};
use crate::clock::Clock;
use crate::engine::protocol::RequestBody;
use crate::engine::transport::sim::SimNet;
use crate::node::{Network, NetworkBuilder, NetworkError};

/// The names of the voters. There is one more than the largest valid cluster has, so that a huge
/// count is refused without a huge allocation.
const NAMES: [char; 6] = ['a', 'b', 'c', 'd', 'e', 'f'];
const FIRST_PORT: u16 = 7400;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long [`Cluster::leader`] waits for one candidate to confirm its quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Voters in this process that a test can kill, restart and partition.
///
/// They use no sockets, files or threads, so tests can run in parallel. All timers and the
/// cluster's clock follow tokio's, so `#[tokio::test(start_paused = true)]` skips all waits. Every
/// heartbeat still runs, so a debug build simulates only about 100 seconds per real second: test
/// with TTLs of seconds, not days. (Paused time stands still during `spawn_blocking`, so call the
/// cluster from `thread::spawn` instead.) Voters are numbered from 0 and named `a`, `b`, `c` and so
/// on.
///
/// ```
/// use raft_once::Once;
/// use raft_once::testing::Cluster;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut cluster = Cluster::start(3).await?;
/// Once::<u64>::writer(cluster.voter(0), "seed").write(42).await?;
///
/// // The value survives the death of the Raft leader.
/// let leader = cluster.leader().await;
/// cluster.kill(leader);
/// let seed = Once::<u64>::reader(cluster.voter((leader + 1) % 3), "seed");
/// assert_eq!(seed.wait().await?, &42);
/// cluster.restart(leader).await?;
///
/// // A minority cannot write.
/// cluster.partition(&[0]);
/// let other = Once::<u64>::writer(cluster.voter(0), "other");
/// assert!(other.write(1).await.is_err());
/// cluster.heal();
/// other.write(1).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Panics
///
/// Every method must be called within a tokio runtime, which should be single-threaded, as that of
/// `#[tokio::test]` is. A voter's number must be in range, as for a slice.
#[derive(Debug)]
pub struct Cluster {
    sim: SimCluster,
    /// The settings that all voters share.
    builder: NetworkBuilder,
    voters: Vec<Network>,
}

fn addr_of(voter: usize) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, FIRST_PORT + voter as u16).into()
}

impl Cluster {
    /// Starts 1, 3 or 5 voters, and returns when all of them can write.
    ///
    /// # Errors
    ///
    /// [`NetworkError::VoterList`] for any other number.
    pub async fn start(voters: usize) -> Result<Self, NetworkError> {
        Self::start_on(SimNet::new(0), voters).await
    }

    /// Starts voters as [`start`](Self::start) does, on a network with your own seed or delays.
    ///
    /// # Errors
    ///
    /// Fails like `start`, and with [`NetworkError::Bind`] if `net` already has a cluster.
    pub async fn start_on(net: SimNet, voters: usize) -> Result<Self, NetworkError> {
        let clock = clock_from(Clock::default().now_ms());
        let names = NAMES.into_iter().take(voters).enumerate();
        let list = names.map(|(voter, name)| (name, addr_of(voter).to_string()));
        let builder = Network::builder("test")
            .voters(list)
            .secret("the secret of every simulated cluster")
            .clock(clock.clone());

        // Creating a ticket validates the voter list, which the loop below would not do if it is
        // empty.
        builder.ticket()?;

        let mut cluster = Self {
            sim: SimCluster::on(net, clock, 0),
            builder,
            voters: Vec::new(),
        };
        for voter in 0..voters {
            let node = cluster.start_voter(voter).await?;
            cluster.voters.push(node);
        }

        for voter in &cluster.voters {
            // Nothing can shut a voter down before the test has the cluster.
            let _ = voter.ready().await;
        }

        Ok(cluster)
    }

    async fn start_voter(&mut self, voter: usize) -> Result<Network, NetworkError> {
        self.sim
            .start_with(NAMES[voter], self.builder.clone())
            .await
    }

    /// Returns a voter's node. After a [`restart`](Self::restart), get it and open its handles
    /// again.
    pub fn voter(&self, voter: usize) -> &Network {
        &self.voters[voter]
    }

    /// Returns all voters' nodes, including those that were killed.
    pub fn voters(&self) -> &[Network] {
        &self.voters
    }

    /// Starts an observer with an application's ticket. [`partition`](Self::partition) does not
    /// affect it: pass its [`local_addr`](Network::local_addr) to [`net`](Self::net) instead.
    ///
    /// # Errors
    ///
    /// See [`NetworkBuilder::start`].
    pub async fn observer(&self) -> Result<Network, NetworkError> {
        let builder = NetworkBuilder::from_ticket(self.builder.ticket()?);
        let builder = builder.clock(self.sim.clock.clone());
        builder.simulated(&self.sim.net).start().await
    }

    /// Waits until a quorum confirms a Raft leader, and returns its number. Without a quorum this
    /// waits indefinitely. Cancel safe.
    pub async fn leader(&self) -> usize {
        let is_leader = |node: &Network| {
            !node.stop_token().is_cancelled() && node.status().leader == Some(node.node_id())
        };

        loop {
            for (voter, node) in self.voters.iter().enumerate() {
                // A partitioned leader does not know yet that it has been replaced, so request a
                // read index, which a quorum must confirm.
                let confirm = node
                    .client()
                    .request(RequestBody::ReadIndex, Instant::now() + CONFIRM_TIMEOUT);
                if is_leader(node) && confirm.await.is_ok() && is_leader(node) {
                    return voter;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Crashes a voter, which releases no lease and notifies no peer. Calls on its handles end with
    /// `NetworkDown`, but your own tasks keep running: abort them to complete the crash.
    pub fn kill(&mut self, voter: usize) {
        self.sim.kill(NAMES[voter]);
    }

    /// Starts a voter again from its disk, after killing it if it still runs. Does not wait for a
    /// quorum.
    ///
    /// # Errors
    ///
    /// See [`NetworkBuilder::start`].
    pub async fn restart(&mut self, voter: usize) -> Result<&Network, NetworkError> {
        self.kill(voter);
        self.voters[voter] = self.start_voter(voter).await?;
        Ok(&self.voters[voter])
    }

    /// Cuts the connections between these voters and all other voters, until [`heal`](Self::heal).
    pub fn partition(&self, side: &[usize]) {
        for inside in side.iter().map(|voter| self.voters[*voter].local_addr()) {
            for outside in (0..self.voters.len()).filter(|voter| !side.contains(voter)) {
                self.sim.net.cut(inside, addr_of(outside));
            }
        }
    }

    /// Ends all partitions.
    pub fn heal(&self) {
        self.sim.net.heal_all();
    }

    /// Returns the network, for delays, message loss and one-way cuts.
    pub fn net(&self) -> &SimNet {
        &self.sim.net
    }
}
