//! A decided value needs only one voter, whichever releases that voter and its client have.

use crate::support::once::Build::{Current, Released};
use crate::support::once::Cluster;

#[apply(test_case!)]
#[requires(LATEST_RELEASE)]
fn client_of_either_release_reads_from_the_last_voter_of_the_other() {
    for (voters, client) in [(Released, Current), (Current, Released)] {
        let mut cluster = Cluster::of([voters; 3]);
        cluster.lab.once("cell seed 7").expect(0);

        // The leader has applied every write that it has acknowledged.
        let survivor = cluster.leader();
        for other in (0..3).filter(|at| *at != survivor) {
            cluster.kill(other);
        }

        let read = cluster.lab.using(client).once("cell seed");
        assert_eq!(read.expect(0).trim(), "7");
    }
}
