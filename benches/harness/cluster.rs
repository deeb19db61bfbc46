//! Three voters with disks and an observer in this process, connected over QUIC on loopback.

use raft_once::Network;
use tempfile::TempDir;

use super::{temp_dir, voter_addresses};

pub struct Cluster {
    pub voters: Vec<Network>,
    pub observer: Network,
    config: Config,
}

struct Config {
    addresses: Vec<(&'static str, String)>,
    directory: TempDir,
}

impl Config {
    async fn start_voter(&self, index: usize) -> Network {
        let (name, _) = self.addresses[index];
        let builder = Network::builder("bench")
            .voters(self.addresses.clone())
            .name(name)
            .data_dir(self.directory.path().join(name));
        builder.start().await.expect("the voter starts")
    }
}

impl Cluster {
    /// Starts the nodes, and waits until all are ready.
    pub async fn start() -> Self {
        let config = Config {
            addresses: voter_addresses(),
            directory: temp_dir(),
        };
        let mut voters = Vec::new();
        for index in 0..config.addresses.len() {
            voters.push(config.start_voter(index).await);
        }
        for voter in &voters {
            assert!(voter.ready().await);
        }
        let observer = Network::join(voters[0].ticket())
            .await
            .expect("the observer joins");
        assert!(observer.ready().await);
        Self {
            voters,
            observer,
            config,
        }
    }

    /// Shuts a voter down, starts it on its data, and waits until it is ready.
    pub async fn restart(&mut self, index: usize) {
        self.voters[index].shutdown().await;
        self.voters[index] = self.config.start_voter(index).await;
        assert!(self.voters[index].ready().await);
    }

    pub async fn stop(self) {
        self.observer.shutdown().await;
        for voter in &self.voters {
            voter.shutdown().await;
        }
    }
}
