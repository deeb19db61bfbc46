//! Three voters with disks and an observer in this process, connected over QUIC on loopback.

use raft_once::Network;
use tempfile::TempDir;

use super::{temp_dir, voter_addresses};

pub struct Cluster {
    pub voters: Vec<Network>,
    pub observer: Network,
    _directory: TempDir,
}

impl Cluster {
    /// Starts the nodes, and waits until all are ready.
    pub async fn start() -> Self {
        let (addresses, directory) = (voter_addresses(), temp_dir());
        let mut voters = Vec::new();
        for (name, _) in &addresses {
            let builder = Network::builder("bench")
                .voters(addresses.clone())
                .name(*name)
                .data_dir(directory.path().join(name));
            voters.push(builder.start().await.expect("the voter starts"));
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
            _directory: directory,
        }
    }

    pub async fn stop(self) {
        self.observer.shutdown().await;
        for voter in &self.voters {
            voter.shutdown().await;
        }
    }
}
